//! Exports that are damaged or cut short. They are larger than what an import loads at once, and still none of their
//! pairs is committed.

use nokv_embedded::{Db, Error};

use super::files::Files;

#[test]
fn a_damaged_export_changes_nothing() {
    let (source, mut export) = (Db::in_memory().unwrap(), Vec::new());
    for key in 0..36u8 {
        source.put([b'k', key], vec![key; 1 << 20]).unwrap();
    }
    source.snapshot().iter().export(&mut export).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let db = Db::open(folder.path()).unwrap();
    db.put(b"k\0", "before").unwrap();
    let is_refused = |export: &[u8]| {
        assert!(matches!(db.import(export), Err(Error::Stream(_))));
        assert_eq!(db.snapshot().iter().count(), 1);
        assert_eq!(db.get(b"k\0").unwrap().unwrap(), "before");
    };
    // In the first key, and in the first value.
    for at in [30, 5_000] {
        export[at] ^= 1;
        is_refused(&export);
        export[at] ^= 1;
    }
    is_refused(&export[..export.len() - 1]);
    assert!(Files::at_rest(folder.path()).0.keys().all(|name| !name.starts_with('.')), "a temporary file is left");
    assert_eq!(db.import(&export[..]).unwrap(), 36);
    assert!(db.snapshot().iter().eq(source.snapshot().iter()));
}
