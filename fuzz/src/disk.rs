//! Decoders of data on disk: keys, transactions' records, values of spaces, write batches, replication's records, the
//! bound of the timestamp server, and users with their roles.

use std::path::Path;
use std::sync::OnceLock;

use bytes::Bytes;
use nokv_access::{Action, KeySpace, Rules};
use nokv_engine::{
    Cf, Engine as _, KeyRange, MemoryEngine, WriteBatch, WriteOps, decode_watermark, encode_watermark, raft_keys,
};
use nokv_percolator::{Holders, Key, Lock, LockKind, Timestamp, WriteKind, WriteRecord};
use nokv_placement::state::MetadataEntries;
use nokv_proto::accesspb::{AccessTable, Grant, Operation, Role, User};
use nokv_proto::metapb::{Peer, Region, RegionEpoch};
use nokv_proto::nokvpb::{Fence, FencedStore};
use nokv_proto::nokvpb::{Metadata, MetadataEntry};
use nokv_raftstore::marks::{Instruction, MarksRecord, RegionMarks, RestoreMark, StandbyMark, StandbyState, Step};
use nokv_raftstore::merge::{Prepared, Successor};
use nokv_raftstore::records::{
    ApplyRecord, Arrival, Liveness, RegionRecord, decode_hard_state, encode_hard_state, initial_hard_state,
};
use nokv_raftstore::recovery::{Retirement, Stage};
use nokv_raftstore::{PeerId, RegionId};
use nokv_server::access::{decode_table, encode_table};
use nokv_server::executor::RawValue;
use nokv_server::fence::StoreFence;
use nokv_server::tso::BoundFile;
use nokv_spaces::{Collection, Directory, Dropped, Layout, Sharding, Space, SpaceId, SpaceOptions, Value, two_way};
use prost::Message as _;

/// Keys as in bounds and records: a decoded key encodes to the same bytes.
pub fn keys(input: &[u8]) {
    if let Ok(key) = Key::decode_encoded(input) {
        assert_eq!(Key::encode(&key).as_encoded(), input, "one key has one encoding");
    }
    let _ = raft_keys::region_of_state_key(input);
    let _ = raft_keys::space_of_expiry_key(input);
}

/// Examples of [`keys`].
pub fn key_examples() -> Vec<Vec<u8>> {
    let keys: [&[u8]; 4] = [b"k", b"nokv-rust", b"12345678", &[0xff; 17]];
    let encoded = keys.iter().map(|key| Key::encode(key).as_encoded().to_vec());
    encoded.chain([raft_keys::region_state_key(7).to_vec(), raft_keys::apply_state_key(9).to_vec()]).collect()
}

/// Lock and write records, and raw values: a decoded one encodes to bytes that decode to the same.
pub fn records(input: &[u8]) {
    if let Ok(lock) = Lock::decode(&Bytes::copy_from_slice(input)) {
        assert_eq!(Lock::decode(&lock.encode().into()).ok().as_ref(), Some(&lock));
    }
    if let Ok(holders) = Holders::decode(&Bytes::copy_from_slice(input)) {
        assert_eq!(Lock::decode(&Bytes::copy_from_slice(input)).ok().as_ref(), holders.locks().first());
        assert_eq!(holders.encode().and_then(|record| Holders::decode(&record.into()).ok()), Some(holders));
    }
    if let Ok(record) = WriteRecord::decode(input) {
        assert_eq!(WriteRecord::decode(&record.encode()).ok().as_ref(), Some(&record));
    }
    if let Ok(value) = RawValue::decode(input) {
        assert_eq!(RawValue::decode(&value.encode()).ok(), Some(value));
    }
}

/// Examples of [`records`].
pub fn record_examples() -> Vec<Vec<u8>> {
    let lock = Lock {
        kind: LockKind::Put,
        primary: Bytes::from_static(b"primary"),
        start_ts: Timestamp(400 << 18),
        ttl_ms: 3_000,
        for_update_ts: Timestamp(0),
        txn_size: 3,
        min_commit_ts: Timestamp(401 << 18),
        short_value: Some(Bytes::from_static(b"value")),
        async_commit: None,
    };
    let plain = Lock { kind: LockKind::Delete, short_value: None, txn_size: 0, ..lock.clone() };
    let record = WriteRecord::commit(WriteKind::Put, Timestamp(400 << 18), Some(b"value"));
    let rollback = WriteRecord::commit(WriteKind::Rollback, Timestamp(7), None);
    let keys = vec![Bytes::from_static(b"one"), Bytes::from_static(b"two")];
    let primary = Lock { async_commit: Some(keys), ..lock.clone() };
    let raw = RawValue { value: b"value", expires_at_ms: 1 };
    let holder = |kind, start_ts| Lock { kind, start_ts: Timestamp(start_ts), ..plain.clone() }.encode();
    let younger = holder(LockKind::Pessimistic, 2);
    let length = u8::try_from(younger.len()).unwrap_or_default();
    let shared = [holder(LockKind::Lock, 1), vec![7, length + 1, length], younger, vec![8, 0]].concat();
    let long = WriteRecord { short_value: Some(&[7; 256]), ..record }.encode();
    vec![
        shared,
        lock.encode(),
        plain.encode(),
        primary.encode(),
        record.encode(),
        long,
        rollback.encode(),
        raw.encode(),
    ]
}

/// Values of spaces, and the records of their directory: a decoded one encodes to the same bytes.
pub fn spaces(input: &[u8]) {
    let input = Bytes::copy_from_slice(input);
    if let Ok(value) = Value::decode(&input) {
        assert_eq!(value.encode(), input, "one value has one encoding");
    }
    if let Ok(value) = Value::decode_entry(&input) {
        assert!([value.encode(), value.encode_kept()].contains(&input));
    }
    let two_way = [
        two_way::Stamp::decode(&input).map(|(stamp, peer)| stamp.encode(peer)),
        two_way::Pairing::decode(&input).map(|pairing| pairing.encode()),
        two_way::Progress::decode(&input).map(|progress| progress.encode()),
        two_way::Receipt::decode(&input).map(|receipt| receipt.encode()),
        two_way::decode_count(&input).map(two_way::encode_count),
    ];
    assert!(two_way.into_iter().flatten().all(|record| record == input));
    if let Ok(head) = Collection::decode(&input) {
        assert_eq!(head.encode(), input);
    }
    if let Ok(space) = Directory::SPACES.space(&input) {
        assert_eq!(Directory::record(space.id), input);
    }
    if let Ok((space, options)) = Directory::SPACES.space_with_options(&input) {
        assert_eq!(Directory::record_of(space.id, &options), input);
        let layout = Layout { space, sharding: options.sharding };
        if let Ok(key) = layout.key(&input) {
            assert_eq!(layout.strip(&key), Some(input.clone()));
            assert!(layout.ranges(&input, &[]).iter().any(|(start, end)| *start <= key && key < end));
        }
    }
    let dropped = Dropped { space: Space::new(SpaceId(1)), dropped_at_ms: 0 };
    if let Ok(dropped) = Dropped::decode(&dropped.key(), &input) {
        assert_eq!(dropped.record(), input);
    }
    if let Some(section) = nokv_spaces::Section::decode(dropped.space, &input) {
        assert_eq!(section.record(dropped.space), input);
    }
    if let Some(slices) = section().decode_slices(dropped.space, &input) {
        assert_eq!(nokv_spaces::Section::slices_record(dropped.space, &slices), input);
    }
    let _ = (nokv_spaces::Section::space_of(&input), Space::containing(&input));
    if let Ok(mut search) = nokv_spaces::IdSearch::after(None) {
        search.pass_record(&input, &input);
    }
    let _ = (Directory::next_id(Some(&input)), Dropped::decode(&input, &dropped.record()));
}

/// A section that covers space 1.
fn section() -> nokv_spaces::Section {
    let (start, end) = Space::new(SpaceId(1)).prefix_range(&[]);
    let whole = nokv_spaces::Slice { end, tally: Default::default() };
    nokv_spaces::Section { generation: 1, since: Default::default(), start, whole }
}

/// Examples of [`spaces`].
pub fn space_examples() -> Vec<Vec<u8>> {
    let value = Value::bytes("value".into(), Some(400));
    let typed = Value { media_type: Some("text/plain".to_owned()), ..value.clone() };
    let dropped = Dropped { space: Space::new(SpaceId(7)), dropped_at_ms: 400 };
    let sharded = [Sharding::prefix(2), Sharding::delimiter(0), Sharding::function("zero", |_| 0)].map(|sharding| {
        Directory::record_of(SpaceId(7), &SpaceOptions { sharding: Some(sharding), ..SpaceOptions::default() })
    });
    let records = [
        two_way::tombstone(),
        two_way::Receipt { histories: vec![Default::default()], ..Default::default() }.encode(),
        two_way::Stamp::default().encode(1),
        Directory::record(SpaceId(7)),
        section().record(Space::new(SpaceId(1))),
        nokv_spaces::Section::slices_record(Space::new(SpaceId(1)), &[section().whole]),
        dropped.key(),
        dropped.record(),
    ];
    let head = Collection { generation: 400, count: 2, first: 1 };
    [value.encode(), typed.encode(), head.encode()].into_iter().chain(records).chain(sharded).map(Into::into).collect()
}

/// Write batches, as log entries and snapshots carry them.
pub fn write_batch(input: &[u8]) {
    let whole = WriteOps::new(input).all(|op| op.is_ok());
    match WriteBatch::decode(input) {
        Ok(batch) => assert!(whole && batch.as_slice() == input),
        Err(_) => assert!(!whole),
    }
}

/// Examples of [`write_batch`].
pub fn write_batch_examples() -> Vec<Vec<u8>> {
    let mut batch = WriteBatch::new();
    batch.put(Cf::Write, b"key", b"value");
    batch.delete(Cf::Lock, b"key");
    batch.delete_range(Cf::Raw, b"a", b"m");
    vec![batch.as_slice().to_vec(), Vec::new()]
}

/// Records of replication beside the data.
pub fn store_records(input: &[u8]) {
    if let Some(again) = nokv_engine::recode_summaries(input, usize::MAX) {
        assert_eq!(again, input);
        assert!(nokv_engine::recode_summaries(input, 0).is_some());
    }
    if let Some(again) = nokv_server::auto_split::recode_size_record(input) {
        assert!(input.starts_with(&again));
    }
    if let Some(marks) = decode_watermark(input) {
        assert_eq!(encode_watermark(&marks), input);
    }
    if let Some(record) = RegionRecord::decode(Bytes::copy_from_slice(input)) {
        assert_eq!(RegionRecord::decode(record.encode().into()).as_ref(), Some(&record));
    }
    if let Some(record) = ApplyRecord::decode(input) {
        assert_eq!(record.encode(), input);
    }
    if let Some(record) = Retirement::decode(input) {
        assert_eq!(record.encode(), input);
    }
    if let Some(state) = decode_hard_state(input) {
        assert_eq!(encode_hard_state(&state), input);
    }
}

/// Examples of [`store_records`].
pub fn store_record_examples() -> Vec<Vec<u8>> {
    let apply = ApplyRecord::at(90, 7);
    let clear = vec![(Bytes::from_static(b"a"), Bytes::from_static(b"m")), (Bytes::new(), Bytes::new())];
    let arrival = Arrival { import: "snapshot-7-90-7-0".to_owned(), clear, apply };
    let prepared = Prepared { target: region(), min_index: 80, commit: 88 };
    let merged = Successor { region: RegionId(8), version: 12 };
    let records = [
        Liveness::Normal,
        Liveness::Tombstone,
        Liveness::Applying(arrival),
        Liveness::Removing,
        Liveness::Merging(prepared),
        Liveness::Merged(merged),
    ];
    let encoded = records.map(|liveness| RegionRecord { liveness, region: region() }.encode());
    let retirement = Retirement { stage: Stage::Released, peer_floor: PeerId(70) }.encode();
    let others = [apply.encode().to_vec(), retirement, encode_hard_state(&initial_hard_state()).to_vec()];
    let summaries = [[0; 4].as_slice(), &[1; 32], b"\0\0\0\x01k", &[2; 32]].concat();
    let size = [vec![1], [3u64, 50_000, 50, 51].map(u64::to_le_bytes).concat()].concat();
    encoded.into_iter().chain(others).chain([encode_watermark(&[900, 5, 629, 7]), summaries, size]).collect()
}

/// A region's marks, and the log entries that change them: whatever an entry makes of the marks can be stored.
pub fn marks(input: &[u8]) {
    if let Some(marks) = MarksRecord::decode(input) {
        assert_eq!(marks.encode(), input);
        assert!(marks.standby.readable_from(45) >= 45);
    }
    if let Some((instruction, ops)) = Instruction::of(input) {
        assert_eq!([instruction.batch().as_slice(), ops].concat(), input);
        for before in mark_states() {
            let Ok(Some(after)) = before.after(&instruction, KeyRange::ALL) else { continue };
            assert!(after.history >= before.history && after.standby.epoch >= before.standby.epoch);
            assert_eq!(MarksRecord::decode(&after.encode()), Some(after));
        }
    }
}

/// Examples of [`marks`].
pub fn mark_examples() -> Vec<Vec<u8>> {
    let restore = [Step::Begin, Step::Finish, Step::Erase, Step::Close, Step::Hide, Step::HideRaw, Step::Seal]
        .map(|step| Instruction::of_range(step, 7, 90, KeyRange::new(b"c", b"x")));
    let standby = [Step::MarkOpen, Step::MarkStandby, Step::Copy].map(|step| Instruction::of_standby(step, 2, 90));
    let sync = Instruction { after_ts: 60, ..Instruction::of_standby(Step::Sync, 2, 90) };
    let replace = Instruction { after_ts: 60, ..Instruction::of_range(Step::Replace, 7, 90, KeyRange::ALL) };
    let entries = restore.into_iter().chain(standby).chain([sync, replace]).map(|it| it.batch().as_slice().to_vec());
    entries.chain(mark_states().iter().map(MarksRecord::encode)).collect()
}

fn mark_states() -> [MarksRecord; 5] {
    let restoring = vec![RestoreMark { restore: 7, start: "a".into(), end: "m".into() }];
    let skipped = [(40, 50), (0, 0), (0, 0), (0, 0)];
    let standby = StandbyMark { epoch: 2, state: StandbyState::Standby, opened_at: 9, copied_at: 30, skipped };
    let closed = MarksRecord::from(RegionMarks { history: 20, finished: 3, restoring, ..RegionMarks::default() });
    let hide = Instruction::of_range(Step::Hide, 7, 0, KeyRange::new(b"a", b"f"));
    let hidden = closed.after(&hide, KeyRange::ALL).ok().flatten().expect("the range is marked by this restore");
    let erase = Instruction::of_range(Step::Erase, 0, 30, KeyRange::new(b"n", b"p"));
    let erased = hidden.after(&erase, KeyRange::ALL).ok().flatten().expect("the range is open");
    let standby = MarksRecord::from(RegionMarks { history: 50, standby, ..RegionMarks::default() });
    [MarksRecord::default(), closed, hidden, erased, standby]
}

/// A region with two members.
pub(crate) fn region() -> Region {
    Region {
        id: 7,
        start_key: Bytes::from_static(b"a"),
        end_key: Bytes::from_static(b"m"),
        region_epoch: Some(RegionEpoch { conf_ver: 3, version: 9 }),
        peers: (1..=3).map(|store_id| Peer { id: 70 + store_id, store_id, ..Peer::default() }).collect(),
        ..Region::default()
    }
}

/// The bound of the timestamp server, in its file.
pub fn tso_bound(input: &[u8]) {
    static DIRECTORY: OnceLock<tempfile::TempDir> = OnceLock::new();
    let directory = DIRECTORY.get_or_init(|| tempfile::tempdir().expect("a directory for temporary files"));
    if std::fs::write(directory.path().join("tso.bound"), input).is_err() {
        return;
    }
    if let Ok(file) = BoundFile::open(directory.path(), None) {
        let bound_ms = file.bound_ms();
        drop(file);
        assert_eq!(BoundFile::open(directory.path(), None).ok().map(|file| file.bound_ms()), Some(bound_ms));
    }
}

/// Examples of [`tso_bound`].
pub fn tso_bound_examples() -> Vec<Vec<u8>> {
    let record = |directory: &Path| {
        BoundFile::open(directory, None).ok()?.save(1_700_000_000_000).ok()?;
        std::fs::read(directory.join("tso.bound")).ok()
    };
    tempfile::tempdir().ok().and_then(|directory| record(directory.path())).into_iter().collect()
}

/// Users and roles, in their file and as placement sends them: whatever is in a table, it is compiled or refused.
pub fn access(input: &[u8]) {
    if let Some(table) = decode_table(input) {
        assert_eq!(decode_table(&encode_table(&table)), Some(table));
    }
    let Ok(table) = AccessTable::decode(input) else { return };
    let Ok(rules) = Rules::compile(&table) else { return };
    for rights in rules.users() {
        let ranges = rights.ranges(Action::Read, KeySpace::Txn);
        assert!(ranges.iter().all(|range| rights.covers(Action::Read, KeySpace::Txn, &range.start, &range.end)));
    }
}

/// Users and keyspaces, as a replicator sends them and the log backup stores them.
pub fn metadata(input: &[u8]) {
    let Ok(metadata) = Metadata::decode(input) else { return };
    let mut entries = MetadataEntries::from_wire(&metadata.snapshot.unwrap_or_default().entries);
    metadata.changes.iter().for_each(|change| drop(entries.apply(change)));
    if let Some((table, _)) = entries.decode() {
        assert!(table.users.is_sorted_by(|one, other| one.name < other.name));
        access(&table.encode_to_vec());
    }
}

/// Examples of [`metadata`].
pub fn metadata_examples() -> Vec<Vec<u8>> {
    let entries = [("\x0b\0\0\0\x01", "\x08\x01\x12\x01k"), ("\x0c", ""), ("\x0dr", "\n\x01r"), ("\x0eu", "\n\x01u")];
    let changes =
        entries.map(|(key, value)| MetadataEntry { key: key.into(), value: Some(value.into()), timestamp: 1 });
    vec![Metadata { changes: changes.to_vec(), ..Metadata::default() }.encode_to_vec()]
}

/// Examples of [`access`].
pub fn access_examples() -> Vec<Vec<u8>> {
    let grant = |start: &'static str, end: &'static str| Grant {
        operation: Operation::Read.into(),
        start: start.into(),
        end: end.into(),
        ..Grant::default()
    };
    let role = Role { name: "r".to_owned(), grants: vec![grant("a", "c"), grant("b", "")], ..Role::default() };
    let user = User { name: "u".to_owned(), roles: vec!["r".to_owned()], limits: None };
    let table = AccessTable { revision: 7, roles: vec![role], users: vec![user], ..AccessTable::default() };
    vec![encode_table(&table), table.encode_to_vec()]
}

/// A store's record of the last recovery: it is refused, or has a number and is written back as it was read.
pub fn fence(input: &[u8]) {
    let (engine, mut batch) = (MemoryEngine::new(), WriteBatch::new());
    batch.put(Cf::Raft, &raft_keys::fence_key(), input);
    assert!(engine.write(&batch, false).is_ok());
    let Ok(record) = StoreFence::load(engine.clone()) else { return };
    let fence = record.get();
    assert!(fence.number != 0 && record.note_placement_rewrite(&fence, true).is_ok());
    assert_eq!(StoreFence::load(engine).ok().map(|again| again.get()), Some(fence));
}

/// Examples of [`fence`].
pub fn fence_examples() -> Vec<Vec<u8>> {
    let lost = vec![FencedStore { store_id: 2, directory_id: 22, address: "two:1".to_owned() }];
    let fence = Fence { cluster_id: 7, number: 1, lost, surviving_store_ids: vec![1, 3] }.encode_to_vec();
    (0..3).map(|standing| [&[1, standing][..], &fence].concat()).collect()
}
