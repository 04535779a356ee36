//! The files of backups. A checksum rejects nearly every changed file, so the payloads are also decoded directly.
//! What decodes must encode to the same records.

use nokv_backup::{Chain, DataFile, EncryptionKey, Manifest, Record, seal, unseal};

/// A whole file, the payload of a data file, or that of a manifest.
pub fn files(input: &[u8]) {
    let _ = unseal("file", input, key().as_ref());
    if let Some(records) = DataFile::records(input.to_vec().into()) {
        let mut again = DataFile::default();
        records.iter().for_each(|record| again.push(record));
        assert_eq!(DataFile::records(again.payload().to_vec().into()), Some(records));
    }
    if let Ok(manifest) = Manifest::from_payload("manifest", input) {
        assert!(nokv_backup::gaps(&manifest.parts).is_empty());
        let files = manifest.summary().files;
        assert_eq!(Chain { manifests: vec![manifest] }.pieces().len() as u64, files);
    }
}

fn key() -> Option<EncryptionKey> {
    EncryptionKey::parse(&"a".repeat(64)).ok()
}

/// Examples of [`files`].
pub fn examples() -> Vec<Vec<u8>> {
    let mut data = DataFile::default();
    for record in
        [Record::put("a", "1", 1, 2), Record::delete("b", 3, 4), Record::raw("c", ""), Record::raw_v2("d", "4", 5)]
    {
        data.push(&record);
    }
    let manifest = include_bytes!("../../server/backup/testdata/0.3-encrypted/backups/10/manifest");
    let encoded = [unseal("backups/10/manifest", manifest, key().as_ref()), seal("file", data.payload(), None)];
    encoded.into_iter().flatten().chain([data.payload().to_vec(), manifest.to_vec()]).collect()
}
