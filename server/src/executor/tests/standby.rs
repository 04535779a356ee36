//! The standby mark as clients and replicators see it, and the limits of steps.
//! The simulator's two clusters cover splits, merges, snapshots and crashes.

use std::sync::atomic::AtomicU64;

use futures_util::future::BoxFuture;
use nokv_backup::{Locations, MemoryTarget, Run};
use nokv_client::{OracleError, TimestampOracle};
use nokv_engine::{Cf, WriteBatch};
use nokv_percolator::{KeyError, Reply};
use nokv_proto::nokvpb::standby_step_request::{State, Step};
use nokv_proto::nokvpb::{
    ExportRangeRequest, ExportRangeResponse, StandbyChange, StandbyStepRequest, StandbyStepResponse,
};
use nokv_proto::version::Version;
use nokv_proto::{errorpb, kvrpcpb};
use nokv_raftstore::{Proposal, RegionError};

use super::*;
use crate::backup::{ExportOptions, Exporter};
use crate::executor::{DoomedRange, RangeKind, RawRange};
use crate::standby::StandbySteps;

const CLUSTER: u64 = 7;

/// A standby's oracle, which answers with its resolved timestamp.
#[derive(Debug, Default)]
pub(super) struct Resolved(AtomicU64);

impl TimestampOracle for Resolved {
    fn timestamps(&self, _count: u32) -> BoxFuture<'_, Result<Timestamp, OracleError>> {
        Box::pin(std::future::ready(Ok(Timestamp(self.0.load(Ordering::SeqCst)))))
    }
}

pub(super) struct Site {
    pub(super) rig: Rig,
    resolved: Arc<Resolved>,
}

pub(super) fn request(step: Step, epoch: u64, timestamp: u64) -> StandbyStepRequest {
    let context = Some(kvrpcpb::Context { region_id: 1, ..Default::default() });
    StandbyStepRequest { context, cluster_id: CLUSTER, step: step.into(), epoch, timestamp, ..Default::default() }
}

fn put(key: &'static str, value: &'static str, commit_ts: u64) -> StandbyChange {
    StandbyChange { key: key.into(), value: value.into(), delete: false, start_ts: commit_ts - 1, commit_ts }
}

fn is_read_only<T>(result: Result<T, ExecuteError>) -> bool {
    matches!(result, Err(ExecuteError::Region(error)) if error.is_read_only())
}

impl Site {
    pub(super) async fn start() -> Self {
        let (mut rig, resolved) = (Rig::start(ExecutorOptions::default()).await, Arc::new(Resolved::default()));
        rig.executor = rig.executor.clone().with_oracle(resolved.clone());
        rig.raftstore.cluster_version().assume(Version::CURRENT);
        Self { rig, resolved }
    }

    pub(super) fn resolve(&self, timestamp: u64) {
        self.resolved.0.store(timestamp, Ordering::SeqCst);
    }

    pub(super) async fn step(&self, request: &StandbyStepRequest) -> StandbyStepResponse {
        StandbySteps::new(self.rig.executor.clone(), CLUSTER).step(request).await
    }

    pub(super) async fn done(&self, request: &StandbyStepRequest) -> StandbyStepResponse {
        let response = self.step(request).await;
        assert!(!response.fenced && response.code.is_empty() && response.region_error.is_none(), "{response:?}");
        response
    }

    pub(super) async fn mark(&self, state: State, epoch: u64, timestamp: u64) {
        let response =
            self.done(&StandbyStepRequest { state: state.into(), ..request(Step::Mark, epoch, timestamp) }).await;
        assert_eq!((response.state(), response.epoch), (state, epoch));
    }

    pub(super) async fn get(&self, key: &[u8], version: u64) -> Reply<Option<Bytes>> {
        let get = Get { key: Key::encode(key), read: ReadPoint::snapshot(Timestamp(version)) };
        Ok(self.rig.executor.get(&context(1), &get).await.unwrap()?.map(|found| found.value))
    }

    async fn export(&self, timestamp: u64) -> ExportRangeResponse {
        let locations = Locations::in_memory(MemoryTarget::default());
        locations.open("").unwrap().begin(&Run { timestamp, ..Run::default() }).await.unwrap();
        let exporter = Exporter::new(self.rig.executor.clone(), ExportOptions { locations, ..Default::default() });
        exporter.export(&ExportRangeRequest { region_id: 1, timestamp, ..Default::default() }).await.unwrap()
    }
}

#[tokio::test]
async fn a_standby_reads_up_to_its_resolved_timestamp_and_refuses_all_else() {
    let site = Site::start().await;
    site.mark(State::Standby, 1, 0).await;
    site.done(&StandbyStepRequest { changes: vec![put("a", "old", 5)], ..request(Step::Sync, 1, 10) }).await;
    site.done(&StandbyStepRequest { changes: vec![put("a", "new", 21)], ..request(Step::Apply, 1, 0) }).await;
    site.resolve(20);
    assert_eq!([site.get(b"a", 10).await, site.get(b"a", u64::MAX).await], [(); 2].map(|()| Ok(Some("old".into()))));
    assert!(matches!(site.get(b"a", 21).await, Err(KeyError::NotGivenOut { .. })));
    assert!(matches!(site.get(b"a", 9).await, Err(KeyError::BelowSafePoint { .. })), "older versions were not copied");
    site.resolve(21);
    assert_eq!(site.get(b"a", u64::MAX).await, Ok(Some("new".into())));
    site.done(&StandbyStepRequest { after_ts: 21, ..request(Step::Sync, 2, 30) }).await;
    assert_eq!(site.done(&request(Step::Inspect, 0, 0)).await.history, 30, "a feed must not resume across a sync");
    site.resolve(30);
    assert_eq!([site.get(b"a", 21).await, site.get(b"a", 30).await], [Ok(Some("new".into())), Ok(None)]);
    let skipped = KeyError::BelowSafePoint { ts: Timestamp(22), safe_point: Timestamp(30) };
    assert_eq!(site.get(b"a", 22).await, Err(skipped));
    for (timestamp, missing_up_to) in [(9, 10), (21, 0), (22, 30), (30, 0)] {
        assert_eq!(site.export(timestamp).await.safe_point, missing_up_to, "a backup at {timestamp}");
    }

    let (executor, first) = (&site.rig.executor, &context(1));
    let all = DoomedRange { lower: Bytes::new(), upper: Bytes::new(), kind: RangeKind::Transactional };
    assert!(is_read_only(site.rig.prewrite("b", 21).await));
    assert!(is_read_only(executor.raw_write(first, RawSpace::Plain, &[raw(b"b", b"v")]).await));
    assert!(is_read_only(executor.raw_get(first, RawSpace::Plain, b"b").await));
    assert!(is_read_only(executor.raw_batch_get(first, RawSpace::Plain, &["b".into()]).await));
    assert!(is_read_only(
        executor.raw_scan(first, RawSpace::Plain, &RawRange { limit: 1, ..Default::default() }).await
    ));
    assert!(is_read_only(executor.delete_range(first, &all).await));
    let wire = errorpb::Error::from(RegionError::read_only("why"));
    assert!(wire.server_is_busy.is_none() && wire.raft_entry_too_large.is_some() && wire.message == "[read_only] why");
}

#[tokio::test]
async fn a_switchover_lets_transactions_finish_and_refuses_writes_that_were_under_way() {
    let site = Site::start().await;
    site.resolve(100);
    assert_eq!(site.rig.prewrite("a", 10).await.unwrap(), 0);
    let view = site.rig.raftstore.view(&context(1)).await.unwrap();
    site.mark(State::Draining, 1, 0).await;
    assert!(is_read_only(site.rig.prewrite("b", 11).await));
    assert_eq!(site.rig.prewrite("a", 10).await.unwrap(), 0, "a repeat gets the answer of its first attempt");

    let mut batch = WriteBatch::new();
    batch.put(Cf::Raw, b"b", b"late");
    let late = Proposal { region_id: RegionId(1), term: view.term, epoch: view.epoch(), batch, held: Box::new(()) };
    assert!(site.rig.raftstore.propose(late).await.is_err());
    assert_eq!(site.rig.raftstore.engine().get(Cf::Raw, b"b").unwrap(), None);

    let commit = Commit { keys: vec![Key::encode(b"a")], start_ts: Timestamp(10), commit_ts: Timestamp(12) };
    site.rig.executor.write(&context(1), &commit).await.unwrap().unwrap();
    assert_eq!(site.get(b"a", u64::MAX).await, Ok(Some("value".into())));
    assert!(site.step(&request(Step::Trim, 1, 0)).await.fenced, "only a standby is trimmed");

    site.mark(State::Standby, 2, 0).await;
    site.mark(State::Open, 3, 50).await;
    assert!(is_read_only(site.rig.prewrite("b", 50).await), "many readers of the standby have this timestamp");
    assert_eq!(site.rig.prewrite("b", 51).await.unwrap(), 0);
    for stale in [request(Step::Apply, 2, 0), request(Step::Apply, 4, 0), request(Step::Mark, 2, 0)] {
        assert!(site.step(&stale).await.fenced, "{stale:?}");
    }
}

#[tokio::test]
async fn a_former_primary_is_exported_inspected_and_trimmed() {
    let site = Site::start().await;
    site.resolve(100);
    let inspect = async || site.done(&request(Step::Inspect, 0, 0)).await;
    assert_eq!((inspect().await.found, inspect().await.resume_key), (None, Some("m".into())));
    for (key, start_ts) in [("a", 10), ("b", 20), ("c", 30)] {
        assert_eq!(site.rig.prewrite(key, start_ts).await.unwrap(), 0);
    }
    for (key, start) in [(b"a", 10), (b"b", 20)] {
        let commit =
            Commit { keys: vec![Key::encode(key)], start_ts: Timestamp(start), commit_ts: Timestamp(start + 1) };
        site.rig.executor.write(&context(1), &commit).await.unwrap().unwrap();
    }
    let first = site.done(&StandbyStepRequest { limit: 1, ..request(Step::Export, 0, 25) }).await;
    assert_eq!(first.changes, [StandbyChange { start_ts: 0, ..put("a", "value", 11) }]);
    let rest = StandbyStepRequest { start_key: first.resume_key.unwrap(), ..request(Step::Export, 0, 25) };
    let rest = site.done(&rest).await;
    assert_eq!((rest.changes.len(), rest.resume_key), (1, Some("m".into())));
    let locked = site.done(&request(Step::Export, 0, 35)).await;
    assert_eq!((locked.changes.len(), locked.locks.len()), (0, 1));

    site.mark(State::Standby, 1, 0).await;
    let trim = |highest_ts| StandbyStepRequest { highest_ts, history_ts: 99, ..request(Step::Trim, 1, 15) };
    let unknown = site.done(&trim(15)).await;
    assert_eq!((unknown.highest_ts, unknown.records, inspect().await.found), (21, 0, Some("c".into())));
    assert_eq!(site.done(&trim(21)).await.records, 2);
    assert_eq!((site.get(b"b", 100).await, site.get(b"c", 100).await), (Ok(None), Ok(None)));
    assert_eq!((inspect().await.found, inspect().await.history), (Some("a".into()), 99));
    assert_eq!(site.done(&StandbyStepRequest { history_ts: 120, ..trim(21) }).await.records, 0);
    assert_eq!(inspect().await.history, 120);
}

#[tokio::test]
async fn malformed_steps_are_refused_and_write_nothing() {
    let site = Site::start().await;
    site.mark(State::Standby, 1, 0).await;
    let with =
        |step, changes: &[StandbyChange]| StandbyStepRequest { changes: changes.to_vec(), ..request(step, 1, 10) };
    let last_index = site.rig.last_index(1);
    for malformed in [
        request(Step::Apply, 0, 0),
        request(Step::Sync, 1, 0),
        request(Step::Export, 0, u64::MAX),
        StandbyStepRequest { step: 99, ..request(Step::Mark, 2, 0) },
        StandbyStepRequest { context: None, ..request(Step::Mark, 2, 0) },
        StandbyStepRequest { cluster_id: 8, ..request(Step::Mark, 2, 0) },
        StandbyStepRequest { after_ts: 10, ..request(Step::Sync, 1, 10) },
        StandbyStepRequest { start_key: "b".into(), end_key: "a".into(), ..request(Step::Trim, 1, 0) },
        with(Step::Apply, &[put("a", "", 1)]),
        with(Step::Apply, &vec![put("a", "", 5); 4_097]),
        with(Step::Sync, &[put("b", "", 5), put("a", "", 5)]),
        with(Step::Sync, &[put("a", "", 11)]),
    ] {
        assert!(!site.step(&malformed).await.code.is_empty(), "{malformed:?}");
    }
    assert!(site.step(&with(Step::Apply, &[put("a", "", 5), put("z", "", 5)])).await.region_error.is_some());
    assert_eq!(site.rig.last_index(1), last_index);
}
