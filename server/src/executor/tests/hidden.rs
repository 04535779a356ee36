//! What a standby's copy and a backup make of a range in each phase of its restore.
//! The restore's own steps run here; its files are replaced by one write.

use nokv_backup::{Locations, MemoryTarget, Part, Run};
use nokv_engine::{Cf, KeyRange, WriteBatch};
use nokv_percolator::{WriteKind, WriteRecord};
use nokv_proto::nokvpb::restore_job::Phase;
use nokv_proto::nokvpb::restore_step_request::Step;
use nokv_proto::nokvpb::standby_step_request::Step::Export;
use nokv_proto::nokvpb::{ExportRangeRequest, RestoreMapping, RestoreRange, RestoreStepRequest};
use nokv_proto::version::Version;
use nokv_raftstore::marks::{self, Stage};
use prost::Message as _;

use super::standby::{Site, request};
use super::*;
use crate::backup::{ExportOptions, Exporter};
use crate::restore::RestoreSteps;

fn bound(key: &str) -> Bytes {
    Key::encode(key.as_bytes()).into_encoded()
}

/// A step of the restore of the prefix `c`.
pub(super) async fn restore(rig: &Rig, step: Step, phase: Phase) {
    let request = RestoreStepRequest {
        step: step.into(),
        phase: Some(phase.into()),
        restore: if phase == Phase::Checking { 7 } else { 8 },
        ranges: vec![RestoreRange { start: bound("c"), end: bound("d") }],
        mapping: Some(RestoreMapping { to: "c".into(), txn: true, ..Default::default() }),
        ..Default::default()
    };
    let response = RestoreSteps::new(rig.executor.clone(), Locations::default()).step(&request).await;
    assert_eq!(response.done, request.ranges, "{response:?}");
}

fn versions(keys: &[&str]) -> WriteBatch {
    let (mut batch, record) = (WriteBatch::new(), WriteRecord::commit(WriteKind::Put, Timestamp(10), Some(b"v")));
    for key in keys {
        batch.put(Cf::Write, &Key::encode(key.as_bytes()).append_ts(Timestamp(11)), &record.encode());
    }
    batch
}

/// The keys that a standby gets of the first region; `None` if it has to wait.
async fn copied(site: &Site, timestamp: u64) -> Option<Vec<Bytes>> {
    let (mut request, mut keys) = (request(Export, 0, timestamp), Vec::new());
    while request.start_key != "m" {
        let response = site.step(&request).await;
        keys.extend(response.changes.into_iter().map(|change| change.key));
        request.start_key = response.resume_key?;
    }
    Some(keys)
}

/// The same for a backup.
async fn backed_up(site: &Site, timestamp: u64) -> Option<Vec<Bytes>> {
    let locations = Locations::in_memory(MemoryTarget::default());
    let storage = locations.open("").unwrap();
    storage.begin(&Run { timestamp, ..Run::default() }).await.unwrap();
    let exporter = Exporter::new(site.rig.executor.clone(), ExportOptions { locations, ..Default::default() });
    let mut request = ExportRangeRequest { region_id: 1, timestamp, ..Default::default() };
    let mut keys = Vec::new();
    while request.start != bound("m") {
        let part = Part::decode(exporter.export(&request).await.ok()?.part).unwrap();
        if let Some(file) = &part.file {
            keys.extend(storage.read_data(file).await.unwrap().into_iter().map(|record| record.key));
        }
        (request.start, request.sequence) = (part.end.into(), request.sequence + 1);
    }
    Some(keys)
}

#[tokio::test]
async fn copies_have_all_of_a_restored_range_or_nothing() {
    let site = Site::start().await;
    let (rig, first, [start, end]) = (&site.rig, &context(1), ["c", "d"].map(bound));
    let range = KeyRange::new(&start, &end);
    let history = async || {
        let spans = rig.raftstore.view(first).await.unwrap().marks_record().unwrap().spans(KeyRange::ALL);
        spans.iter().map(|span| span.history).collect::<Vec<_>>()
    };
    site.resolve(100);
    rig.write_directly(&versions(&["a", "c0", "e"]));
    rig.executor.raw_write(first, RawSpace::Plain, &[raw(b"c-raw", b"v")]).await.unwrap();
    restore(rig, Step::Mark, Phase::Checking).await;
    assert_eq!(copied(&site, 100).await.unwrap(), ["a", "c0", "e"], "it has not been found empty");
    restore(rig, Step::Clear, Phase::Checking).await;
    assert_eq!(history().await, [0, 100, 0]);

    restore(rig, Step::Mark, Phase::Writing).await;
    rig.executor.restore_step(first, (marks::Step::Write, 8), range, &versions(&["c1"])).await.unwrap();
    site.resolve(150);
    rig.executor.invalidate_copies(first).await.unwrap();
    assert_eq!(copied(&site, 150).await.unwrap(), ["a", "e"]);
    assert_eq!(backed_up(&site, 150).await.unwrap(), ["a", "c-raw", "e"]);

    restore(rig, Step::Inspect, Phase::Opening).await;
    assert_eq!((copied(&site, 150).await, backed_up(&site, 150).await), (None, None));
    site.resolve(200);
    restore(rig, Step::Unmark, Phase::Opening).await;
    assert_eq!(history().await, [150, 200, 150]);
    assert_eq!(copied(&site, 199).await.unwrap(), ["a", "e"]);
    assert_eq!(copied(&site, 200).await.unwrap(), ["a", "c1", "e"]);
    assert_eq!(backed_up(&site, 200).await.unwrap(), ["a", "c-raw", "c1", "e"]);
}

#[tokio::test]
async fn a_range_is_hidden_only_once_the_upgrade_is_finished() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    for (version, format, stage) in [(Version::new(0, 3), 1, Stage::Blocked), (Version::CURRENT, 3, Stage::Hidden)] {
        rig.raftstore.cluster_version().assume(version);
        restore(&rig, Step::Mark, Phase::Writing).await;
        restore(&rig, Step::Clear, Phase::Removing).await;
        let record = rig.raftstore.view(&context(1)).await.unwrap().marks_record().unwrap();
        assert_eq!((record.encode()[0], record.spans(KeyRange::ALL)[1].stage), (format, stage));
    }
}
