//! Salvage of damaged tables, against a model with overwritten and deleted keys: every key outside the findings is as
//! it was, and the findings are narrow. The damage suite runs a salvage in each of its cases too.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use nokv_embedded::{Affected, Db, Error, Salvage, SalvageReport, salvage};
use nokv_engine::{Cf, Cursor as _, EmbeddedRecord, Engine as _, KeyRange, ReadView as _, WriteBatch};
use nokv_percolator::{Key, Timestamp, WriteRecord};

use super::files::Files;

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// True if the report says that `key` may be missing or stale.
pub fn is_reported(report: &SalvageReport, key: &[u8]) -> bool {
    report.findings.iter().any(|finding| match &finding.affected {
        Affected::Key(affected) => affected == key,
        Affected::Range { first, last, .. } => &first[..] <= key && (last.is_empty() || key <= &last[..]),
        Affected::Metadata(_) => false,
        _ => true,
    })
}

/// The pairs of a salvaged directory, which must pass the check and take commits.
pub fn contents(directory: &Path) -> Result<Pairs, Error> {
    let db = Db::open(directory)?;
    db.verify()?;
    db.delete("it takes commits")?;
    db.snapshot().iter().map(|pair| pair.map(|(key, value)| (key.to_vec(), value.to_vec()))).collect()
}

#[test]
fn only_reported_keys_differ_and_no_value_is_invented() {
    let (folder, mut random) = (tempfile::tempdir().unwrap(), fastrand::Rng::with_seed(7));
    let (source, mut model, mut written) = (folder.path().join("source"), Pairs::new(), BTreeSet::new());
    for _ in 0..3 {
        let db = Db::open(&source).unwrap();
        let mut transaction = db.begin();
        for _ in 0..700 {
            let key = format!("key {:03}", random.usize(..1_000)).into_bytes();
            let bytes = [5_000, 400, 400, 100, 100, 100, 100, 100, 0, 0][random.usize(..10)];
            let value: Vec<u8> = (0..bytes).map(|_| random.u8(..)).collect();
            if value.is_empty() {
                transaction.delete(&key).unwrap();
                model.remove(&key);
            } else {
                transaction.put(&key, value.clone()).unwrap();
                written.insert((key.clone(), value.clone()));
                model.insert(key, value);
            }
        }
        transaction.commit().unwrap();
        db.close().unwrap();
    }
    let (intact, mut changed) = (Files::read(&source), 0);
    let large = intact.of_kind("*.sst").chain(intact.of_kind("*.blob")).filter(|name| intact.0[*name].size > 30_000);
    for name in large {
        let (mut damaged, [from, to]) =
            (intact.clone(), ["from", "to"].map(|it| folder.path().join(format!("{it}-{name}"))));
        let bytes = &mut damaged.0.get_mut(name).unwrap().used;
        let at = random.usize(100..bytes.len() / 2);
        bytes[at] ^= 1;
        damaged.write(&from);
        let report = salvage(&from, &to).unwrap();
        let found = contents(&to).unwrap();
        assert!(found.clone().into_iter().all(|pair| written.contains(&pair)), "{name}");
        let keys = (0..1_000).map(|number| format!("key {number:03}").into_bytes());
        let (reported, others): (Vec<_>, Vec<_>) = keys.partition(|key| is_reported(&report, key));
        assert!(others.iter().all(|key| found.get(key) == model.get(key)), "{name}: {report:?}");
        assert!(reported.len() < 200 && report.keys == found.len() as u64, "{name}: {report:?}");
        changed += usize::from(found != model);
    }
    assert!(changed >= 2, "only {changed} files cost data");
}

#[test]
fn a_dropped_range_and_a_lost_old_version_are_reported_and_the_directory_is_private() {
    let folder = tempfile::tempdir().unwrap();
    let [from, to] = ["from", "to"].map(|name| folder.path().join(name));
    let db = Db::open(&from).unwrap();
    for (key, value) in [("a", vec![1; 1_000]), ("a", vec![2]), ("n", vec![3]), ("z", vec![4])] {
        db.put(key, value).unwrap();
    }
    db.close().unwrap();
    let mut salvage = Salvage::begin(&from, &to).unwrap();
    {
        // A commit record of "a" that is older than the others, and whose large value is nowhere.
        let (view, mut batch) = (salvage.engine.view(), WriteBatch::new());
        let mut cursor = view.walk(Cf::Write, KeyRange::ALL).unwrap();
        cursor.seek_to_first().unwrap();
        cursor.next().unwrap();
        let mut record = WriteRecord::decode(cursor.value().unwrap()).unwrap();
        record.start_ts = Timestamp(1);
        batch.put(Cf::Write, &Key::encode(b"a").append_ts(Timestamp(2)), &record.encode());
        salvage.engine.write(&batch, false).unwrap();
    }
    salvage.drop_range(KeyRange::new(b"m", b""), "half restored").unwrap();
    salvage.repair(EmbeddedRecord::default()).unwrap();
    let report = salvage.finish().unwrap();
    assert!(is_reported(&report, b"n") && is_reported(&report, b"z") && !is_reported(&report, b"a"), "{report:?}");
    assert!(report.findings.iter().any(|it| it.cause == "unreadable values of old versions: 1"), "{report:?}");
    assert_eq!(to.metadata().unwrap().permissions().mode() & 0o777, 0o700);
    assert_eq!(contents(&to).unwrap(), Pairs::from([(b"a".to_vec(), vec![2])]));
}

#[test]
fn a_salvage_needs_a_closed_database_and_a_new_directory_outside_of_it() {
    let folder = tempfile::tempdir().unwrap();
    let [from, to] = ["from", "to"].map(|name| folder.path().join(name));
    let db = Db::open(&from).unwrap();
    assert!(matches!(salvage(&from, &to), Err(Error::InUse { .. })));
    db.close().unwrap();
    let before = Files::read(folder.path());
    for (from, to) in [(&*from, &*from), (&from, &from.join("new")), (&from, folder.path()), (folder.path(), &to)] {
        assert!(matches!(salvage(from, to), Err(Error::Open { .. })), "{from:?} {to:?}");
    }
    assert_eq!(before.differences(&Files::read(folder.path())), [] as [&str; 0]);
}
