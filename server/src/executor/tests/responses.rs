//! The response to every command of every protocol, in every state of a region, compared with `responses.txt`.
//! `UPDATE_GOLDENFILES=1` rewrites that file. A changed line is a changed protocol, unless it corrects a wrong answer.
//!
//! The cells that differ from their neighbours have these reasons:
//! - A timestamp in the future and an ended history are rejected before routing, because no leader would accept them.
//! - Only Get, BatchGet, Scan and Prewrite check the history. Other calls finish transactions, or clients name none.
//! - A range deletion leaves no versions, so only an export notices it. It keeps a lock, which decides its transaction.
//! - A restore rejects earlier reads and new locks, but neither a retry nor a blind write, which has read nothing.
//! - A fence rejects what could return stale data. An export may read, and raw keys are not replicated at all.
//! - ScanLock, GC and ReadIndex ignore restores and roles, so that the safe point advances and followers can serve.
//! - Below the safe point, a transaction may still finish or take pessimistic locks. Its prewrite is rejected.
//! - UnsafeDestroyRange has no region, and TiKV's Coprocessor is not served.
//! - A commit and ReadIndex take a view first, so an old disk is reported before a routing error.
//! - A standby does not check a write's timestamp against its clock, because that clock lags.

use std::fmt::{Debug, Write as _};
use std::sync::atomic::AtomicU64;

use futures_util::future::BoxFuture;
use nokv_client::{OracleError, TimestampOracle};
use nokv_engine::{KeyRange, WriteBatch};
use nokv_percolator::PessimisticLock;
use nokv_proto::version::Version;
use nokv_raftstore::marks::{Instruction, Step};

use super::requests::{Row, Services, Target, rows};
use super::*;
use crate::executor::Hold;
use crate::executor::{DoomedRange, RangeKind};

const EXPECTED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/executor/tests/responses.txt");
/// The wall clock at timestamp t0.
const EPOCH_MS: u64 = 1_700_000_000_000;
const HISTORY: u64 = 7;

/// The calls that have no row, because they reach no key or are not served at all.
const WITHOUT_ROW: &str = "Raft BatchRaft Snapshot BatchCommands CheckLeader SplitRegion GetStoreSafeTS \
    GetLockWaitInfo GetHealthFeedback KvFlush KvBufferBatchGet BroadcastTxnStatus KvImport \
    KvPrepareFlashbackToVersion KvFlashbackToVersion RegisterLockObserver CheckLockObserver RemoveLockObserver \
    PhysicalScanLock CoprocessorStream RawCoprocessor MvccGetByKey MvccGetByStartTs GetLockWaitHistory";

/// What has happened to region 1 at t300. The requests belong to a transaction that began at t200.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Open,
    Counters,
    Restoring,
    Restored,
    RangeDeleted,
    Draining,
    Fenced,
    Standby,
    Promoted,
    OldDisk,
    OldPlacement,
    EndedHistory,
    BelowSafePoint,
}

const STATES: [State; 13] = {
    use State::*;
    [
        Open,
        Counters,
        Restoring,
        Restored,
        RangeDeleted,
        Draining,
        Fenced,
        Standby,
        Promoted,
        OldDisk,
        OldPlacement,
        EndedHistory,
        BelowSafePoint,
    ]
};

struct Oracle(AtomicU64);

impl TimestampOracle for Oracle {
    fn timestamps(&self, count: u32) -> BoxFuture<'_, Result<Timestamp, OracleError>> {
        Box::pin(std::future::ready(Ok(Timestamp(self.0.fetch_add(count.into(), Ordering::SeqCst)))))
    }

    fn history(&self) -> u64 {
        HISTORY
    }
}

fn allocated(ms: u64) -> u64 {
    Timestamp::compose(EPOCH_MS + ms, 0).0
}

impl State {
    fn target(self) -> Target {
        let ts = if self == State::Counters { |counter| counter } else { allocated };
        Target { region: 1, version: 1, history: HISTORY - u64::from(self == State::EndedHistory), ts }
    }

    /// A store in this state at t400. Key `a` was committed at t110; `b` is prewritten, `c` locked, and `d` free.
    async fn store(self) -> Rig {
        let options = ExecutorOptions { latch_slots: 64, destroy_wait_max: Duration::ZERO, ..Default::default() };
        let (mut rig, oracle) = (Rig::start(options).await, Arc::new(Oracle(allocated(90).into())));
        rig.executor = rig.executor.clone().with_oracle(oracle.clone()).with_histories(true);
        rig.executor.old_disk_check().conclude(None);
        rig.raftstore.cluster_version().assume(Version::CURRENT);
        let (executor, first, ts) = (&rig.executor, &context(1), self.target().ts);
        assert_eq!(rig.prewrite("a", ts(100)).await.unwrap(), 0);
        let commit =
            Commit { keys: vec![Key::encode(b"a")], start_ts: Timestamp(ts(100)), commit_ts: Timestamp(ts(110)) };
        executor.write(first, &commit).await.unwrap().unwrap();
        executor.raw_write(first, RawSpace::Plain, &[raw(b"a", b"raw")]).await.unwrap();
        assert_eq!(rig.prewrite("b", ts(200)).await.unwrap(), 0);
        let lock = PessimisticLock {
            keys: vec![(Key::encode(b"c"), false)],
            primary: "c".into(),
            start_ts: Timestamp(ts(200)),
            ttl_ms: 3_000,
            for_update_ts: Timestamp(ts(200)),
            min_commit_ts: Timestamp::ZERO,
            returns_values: false,
            only_if_exists: false,
        };
        executor.write(first, &lock).await.unwrap().unwrap();
        oracle.0.store(allocated(300), Ordering::SeqCst);
        self.enter(executor).await;
        oracle.0.store(allocated(400), Ordering::SeqCst);
        rig
    }

    async fn enter(self, executor: &Executor<MemoryEngine>) {
        let (first, end) = (&context(1), Key::encode(b"m"));
        let restore = async |step| {
            let range = KeyRange::new(b"", end.as_encoded());
            executor.restore_step(first, (step, 7), range, &WriteBatch::new()).await.unwrap();
        };
        let mark = async |step, epoch, ts| {
            let (view, step) = (executor.view_for_step(first).await.unwrap(), Instruction::of_standby(step, epoch, ts));
            executor.replicate_step(&view, step, |_| WriteBatch::new()).await.unwrap();
        };
        match self {
            State::Open | State::Counters | State::EndedHistory => {}
            State::Restoring => restore(Step::Replace).await,
            State::Restored => {
                restore(Step::Replace).await;
                restore(Step::Finish).await;
            }
            State::RangeDeleted => {
                let all = DoomedRange { lower: Bytes::new(), upper: Bytes::new(), kind: RangeKind::Transactional };
                executor.delete_range(first, &all).await.unwrap();
            }
            State::Draining | State::Fenced => {
                mark(Step::MarkDraining, 1, 0).await;
                executor.record_fence(1, self == State::Fenced);
            }
            State::Standby => mark(Step::MarkStandby, 1, 0).await,
            State::Promoted => {
                mark(Step::MarkStandby, 1, 0).await;
                mark(Step::MarkOpen, 2, allocated(300)).await;
            }
            State::OldDisk => _ = executor.old_disk_check().hold(Hold::OldDisk),
            State::OldPlacement => _ = executor.old_disk_check().hold(Hold::OldPlacement),
            State::BelowSafePoint => executor.raise_safe_point(first, Timestamp(allocated(250))).await.unwrap(),
        }
    }
}

/// The fields of `response` that are set, on one line. Texts are cut, and timestamps are relative to t0.
pub(super) fn summary(response: &impl Debug) -> String {
    let is_default = |line: &str| [": None,", ": 0,", ": [],", ": false,", "\"\","].iter().any(|it| line.ends_with(it));
    let text = format!("{response:#?}");
    let word = |word: &str| match word.trim_matches(|it: char| !it.is_ascii_digit()) {
        digits if digits.len() > 16 && digits.bytes().all(|it| it.is_ascii_digit()) => {
            word.replace(digits, &format!("t{}", Timestamp(digits.parse().unwrap()).physical_ms() - EPOCH_MS))
        }
        _ => word.to_owned(),
    };
    let line = |line: &str| {
        let line = line.split(' ').map(word).collect::<Vec<_>>().join(" ");
        let line = line.trim_end_matches([',', '{', '(', '[', '}', ')', ']', ' ']).trim_end_matches("Some");
        // What remains of a line without a field is the name of a type.
        let is_type = line.starts_with(|it: char| it.is_ascii_uppercase());
        if is_type { String::new() } else { line.trim_end().chars().take(70).collect() }
    };
    let lines = text.lines().map(str::trim).filter(|line| !is_default(line) && !line.starts_with("reason: \""));
    let lines: Vec<String> = lines.map(line).filter(|line| !line.is_empty()).collect();
    if lines.is_empty() { "ok".to_owned() } else { lines.join(" ") }
}

/// The responses to a request for region 1, and to the same request with an unknown region and with an old epoch.
async fn responses(row: &Row, state: State, rig: &Rig) -> [String; 3] {
    let (services, target) = (Services::of(rig), state.target());
    let unknown_region = (row.send)(&services, Target { region: 9, ..target }).await;
    let old_epoch = (row.send)(&services, Target { version: 0, ..target }).await;
    [(row.send)(&services, target).await, unknown_region, old_epoch]
}

/// A part of the response that most commands get in `state`, on a route that gives `route_error` in an open region.
fn usual(state: State, route_error: Option<&str>) -> Option<&str> {
    match (state, route_error) {
        (State::OldPlacement, _) => Some("server is busy: placement was started"),
        (_, Some(_)) => route_error,
        (State::OldDisk, None) => Some("server is busy: this store was started"),
        (State::Restoring, None) => Some("server is busy: the key range is being restored"),
        _ => None,
    }
}

/// Lists each response that is not the usual response, with the states in which it is given.
fn describe(table: &mut String, label: &str, responses: impl Iterator<Item = String>, route_error: Option<&str>) {
    let mut groups: Vec<(String, Vec<String>)> = Vec::new();
    let is_usual = |response: &str, state| usual(state, route_error).is_some_and(|it| response.contains(it));
    for (response, state) in responses.zip(STATES).filter(|(response, state)| !is_usual(response, *state)) {
        match groups.iter_mut().find(|(known, _)| *known == response) {
            Some((_, states)) => states.push(format!("{state:?}")),
            None => groups.push((response, vec![format!("{state:?}")])),
        }
    }
    for (response, states) in groups {
        writeln!(table, "  {label}{} => {response}", states.join(" ")).unwrap();
    }
}

#[tokio::test]
async fn every_command_has_its_response_in_every_state() {
    // These stores write nothing, and their first request waits for a second.
    let held = [State::OldDisk.store().await, State::OldPlacement.store().await];
    let mut table = String::new();
    for row in rows() {
        let mut cells = Vec::new();
        for state in STATES {
            cells.push(match state {
                State::OldDisk => responses(&row, state, &held[0]).await,
                State::OldPlacement => responses(&row, state, &held[1]).await,
                _ => responses(&row, state, &state.store().await).await,
            });
        }
        writeln!(table, "{} {}", row.protocol, row.name).unwrap();
        let routes =
            [("", None), ("unknown region: ", Some("region_not_found")), ("old epoch: ", Some("epoch_not_match"))];
        for (route, (label, route_error)) in routes.into_iter().enumerate() {
            describe(&mut table, label, cells.iter().map(|cell| cell[route].clone()), route_error);
        }
    }
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(EXPECTED, &table).unwrap();
    }
    let expected = std::fs::read_to_string(EXPECTED).unwrap();
    for (number, (found, expected)) in (1..).zip(table.lines().zip(expected.lines())) {
        assert_eq!(found, expected, "line {number} of responses.txt");
    }
    assert_eq!(table.lines().count(), expected.lines().count());
}

#[test]
fn every_call_of_every_protocol_has_a_row() {
    let protocols = [
        ("TiKV", include_str!("../../../../proto/proto/tikvpb.proto")),
        ("TinyKV", include_str!("../../../../proto/proto/tinykvpb.proto")),
        ("Go", include_str!("../../../../proto/proto/pb.proto")),
    ];
    let rows = rows();
    for (protocol, definition) in protocols {
        let calls = definition.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next());
        let calls: Vec<_> = calls.filter(|call| !WITHOUT_ROW.split(' ').any(|it| it == *call)).collect();
        assert!(calls.len() >= 8, "{protocol}: {calls:?}");
        for call in calls {
            let is_its = |row: &Row| row.protocol == protocol && row.name.split(',').next() == Some(call);
            assert!(rows.iter().any(is_its), "add {protocol}'s {call} to requests.rs");
        }
    }
}
