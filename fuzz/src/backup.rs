//! The files of backups. A checksum rejects nearly every changed file, so the payloads are also decoded directly.
//! What decodes must encode to the same records.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use nokv_backup::{
    Chain, Claimant, DataFile, EncryptionKey, Manifest, MemoryTarget, Record, StoppedLog, Storage, seal, unseal,
};

const SEGMENT: &str = "log/7/segments/00000000000000000040-00000000000000000050-19-breaks";
const MARKER: &str = "log/7/markers/task-18";
const CLAIM: &str = "owners/0-7-1-7-0-0-1";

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

/// The payload of a log's segment and marker, the content of a claim, and the names of other such files.
pub fn log(input: &[u8]) {
    let target = MemoryTarget::default();
    target.set_file(SEGMENT, seal(SEGMENT, input, None).ok().map(Into::into));
    target.set_file(MARKER, seal(MARKER, input, None).ok().map(Into::into));
    for folder in ["segments", "markers"] {
        target.set_file(&format!("log/7/{folder}/{}", String::from_utf8_lossy(input)), Some(input.to_vec().into()));
    }
    for claim in [CLAIM.to_owned(), format!("owners/{}", String::from_utf8_lossy(input))] {
        target.set_file(&claim, Some(input.to_vec().into()));
    }
    let storage = Storage::new(Arc::new(target.clone()), None);
    let read = pin!(async {
        if let Ok(owners) = storage.owners().await {
            let _ = storage.claim_for(&owners, &Claimant { cluster_id: 7, ..Claimant::default() }).await;
        }
        let _ = storage.log_plan(7, 40, 50).await;
        let _ = storage.log_end(7, 0).await;
        let _ = storage.advance_log(7, 18, 50).await;
        let _ = storage.windows(&[]).await;
        let _ = storage.verify_all(&[], true, &mut |_| {}).await;
        storage.prune_logs(&[StoppedLog { cluster_id: 7, at: u64::MAX }]).await.is_ok()
    });
    let Poll::Ready(is_pruned) = read.poll(&mut Context::from_waker(Waker::noop())) else {
        unreachable!("a target in memory never waits");
    };
    assert!(!is_pruned || target.file(SEGMENT).is_none());
}

/// Examples of [`log`].
pub fn log_examples() -> Vec<Vec<u8>> {
    let segment = include_bytes!(
        "../../server/backup/testdata/0.3/log/7/segments/00000000000000000040-00000000000000000050-19-breaks"
    );
    let marker = include_bytes!("../../server/backup/testdata/0.3/log/7/markers/task-18");
    let payloads = [unseal(SEGMENT, segment, None), unseal(MARKER, marker, None)];
    let names = ["55-60-19-breaks", "task-20", "floor-45", "0-8-2-8-0-0-1-7"].map(Vec::from);
    payloads.into_iter().map(|payload| payload.expect("the sample is intact")).chain(names).collect()
}
