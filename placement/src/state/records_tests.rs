//! The bytes of every record: what is on disk somewhere must be readable by every later program.
//! A byte that changes here is another format, and needs another kind.

use nokv_access::Caller;
use nokv_engine::{Engine as _, MemoryEngine, WriteOp};
use nokv_proto::accesspb::access_change::Change;
use nokv_proto::accesspb::{AccessChange, NewToken};
use nokv_proto::metapb::{Peer, RegionEpoch};

use super::*;
use crate::state::{Command, LoadError};

/// A state with one record of each kind.
fn full() -> WriteBatch {
    let mut state = State::default();
    let peers = vec![Peer { id: 5, store_id: 3, ..Peer::default() }];
    let epoch = Some(RegionEpoch { conf_ver: 1, version: 1 });
    let region = Region { id: 4, region_epoch: epoch, peers, ..Region::default() };
    let store = Store { id: 3, address: "a:1".to_owned(), ..Store::default() };
    let mut batch = WriteBatch::new();
    for command in [
        Command::Initialize { cluster_id: 0x0102_0304_0506_0708 },
        Command::Bootstrap { store: store.clone(), region: Some(region) },
        Command::PutStore { store, directory: 9 },
        Command::RaiseTimestampBound { bound_ms: 7_000 },
        Command::AdvanceSafePoint { target: 300 },
        Command::HoldSafePoint { holder: "h".to_owned(), safe_point: 400, ttl_s: 2 },
        Command::CreateSnapshot { name: "s".to_owned(), timestamp: 500 },
        Command::ChangeValues { changes: vec![(Bytes::from("k"), Some(Bytes::from("v")))] },
        change_access(Change::PutRole(Role { name: "r".to_owned(), audits_data: true, ..Role::default() })),
        change_access(Change::PutUser(User { name: "u".to_owned(), roles: vec!["r".to_owned()], limits: None })),
        change_access(Change::NewToken(NewToken {
            name: "n".to_owned(),
            user: "u".to_owned(),
            hash: vec![7; 32].into(),
            ttl_ms: 5,
        })),
        Command::CreateKeyspace { name: "t".to_owned(), config: [("a".to_owned(), "b".to_owned())].into() },
    ] {
        state.decide(command, 1_000, &mut batch).unwrap();
    }
    state.records()
}

fn change_access(change: Change) -> Command {
    Command::ChangeAccess { change: AccessChange { revision: None, change: Some(change) }, caller: Caller::Unknown }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn every_byte_has_its_place() {
    let batch = full();
    let puts: Vec<(String, String)> = batch
        .ops()
        .map(|op| match op.unwrap() {
            WriteOp::Put { cf, key, value } if cf == RECORD_CF => (hex(key), hex(value)),
            other => panic!("{other:?}"),
        })
        .collect();
    let settings = hex(&Settings::initial().encode_to_vec());
    let expected = [
        ("01", "0908070605040302011001"),
        ("02", "00000000000003ec"),
        ("09", &settings),
        ("03", "0000000000001b58"),
        ("040000000000000003", "0a09080312036 13a316801110900000000000000"),
        ("050000000000000004", "0804220408011001 2a0408051003"),
        ("06", "000000000000012c"),
        ("0768", "08900310b817"),
        ("0873", "08f40310e807"),
        ("0a6b", "76"),
        ("0b00000001", "0801 120174 2001 2801 3a060a0161120162"),
        ("0c", "0803"),
        ("0d72", "0a0172 2001"),
        ("0e75", "0a0175 120172"),
        ("0f6e", &format!("0a016e 120175 1a20{} 20e807 28ed07", "07".repeat(32))),
    ];
    let expected: Vec<(String, String)> =
        expected.iter().map(|(key, value)| ((*key).to_owned(), value.replace(' ', ""))).collect();
    assert_eq!(puts, expected);
}

#[test]
fn what_is_unknown_or_damaged_stops_the_load() {
    let engine = MemoryEngine::new();
    engine.write(&full(), false).unwrap();
    assert!(State::load(&engine.view()).is_ok());
    for (key, value) in
        [(&[0xff_u8][..], &[][..]), (&[0], &[]), (&[], &[]), (&[2], &[1]), (&[1], &[0xff]), (&[7, 0xff], &[])]
    {
        let damaged = MemoryEngine::new();
        let mut batch = full();
        batch.put(RECORD_CF, key, value);
        damaged.write(&batch, false).unwrap();
        let error = State::load(&damaged.view()).unwrap_err();
        assert!(matches!(error, LoadError::Unreadable { key: named } if named == key), "{key:?}");
    }
}

#[test]
fn release_0_2_knows_exactly_these_kinds() {
    let is_base = |byte: &u8| Kind::of(*byte).is_some_and(|kind| kind.feature() == Feature::Base);
    assert!((0..=u8::MAX).filter(is_base).eq(1..=15), "a new kind needs a feature of its own");
}

#[test]
fn the_cluster_version_is_field_18_of_the_settings() {
    let mut batch = WriteBatch::new();
    State::default().begin_at(nokv_proto::version::Version::new(0, 3), false, &mut batch);
    let Some(Ok(WriteOp::Put { key, value, .. })) = batch.ops().next() else { panic!("nothing was written") };
    assert_eq!((hex(key), hex(value)), ("09".to_owned(), "900103".to_owned()));
}

#[test]
fn a_backup_schedule_is_recorded_only_after_the_upgrade() {
    let schedule = nokv_proto::nokvpb::BackupSchedule { every_s: 1, full_every_s: 1, keep_s: 1, ..Default::default() };
    let (mut state, mut batch) = (State::default(), WriteBatch::new());
    assert!(state.set_backup_schedule(Some(schedule.clone()), &mut batch).is_err() && batch.is_empty());
    state.begin_at(nokv_proto::version::Version::new(0, 3), false, &mut batch);
    for schedule in [Some(schedule), None] {
        state.set_backup_schedule(schedule.clone(), &mut batch).unwrap();
        let engine = MemoryEngine::new();
        engine.write(&batch, false).unwrap();
        assert_eq!(State::load(&engine.view()).unwrap().backup_schedule(), schedule.as_ref());
    }
}
