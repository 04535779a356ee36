//! One node as a standby, with the test as its replicator: what commands, gateways, TiKV's clients and monitoring see
//! of it, also after a kill, and after its promotion.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use nokv_client::Timestamp;
use nokv_proto::nokvpb::replication_client::ReplicationClient;
use nokv_proto::nokvpb::replication_record::{Phase, Role};
use nokv_proto::nokvpb::standby_client::StandbyClient;
use nokv_proto::nokvpb::standby_step_request::{State, Step};
use nokv_proto::nokvpb::{
    ChangeReplicationRequest, GetReplicationRequest, ReplicationRecord, StandbyChange, StandbyStepRequest,
};
use nokv_proto::tikvpb::tikv_client::TikvClient;
use nokv_proto::{kvrpcpb, pdpb};
use tempfile::TempDir;

use super::gateway::Gateway;
use crate::harness::{Node, get, until};

/// Changes the record, and returns the cluster's id and the result.
async fn change(node: &Node, edit: impl FnOnce(&mut ReplicationRecord)) -> (u64, ReplicationRecord) {
    let mut placement = ReplicationClient::connect(format!("http://{}", node.address)).await.unwrap();
    let mut found = placement.get_replication(GetReplicationRequest {}).await.unwrap().into_inner();
    edit(found.record.as_mut().unwrap());
    let request = ChangeReplicationRequest { cluster_id: found.cluster_id, record: found.record, history: 0 };
    let changed = placement.change_replication(request).await.unwrap().into_inner();
    assert!(!changed.stale && changed.code.is_empty(), "{changed:?}");
    (changed.cluster_id, changed.record.unwrap())
}

async fn only_region(node: &Node) -> kvrpcpb::Context {
    let lookup = pdpb::GetRegionRequest::default();
    let region_id = node.pd().await.get_region(lookup).await.unwrap().into_inner().region.unwrap().id;
    kvrpcpb::Context { region_id, ..Default::default() }
}

/// Runs a step in the only region. Returns false if it is fenced.
async fn try_step(node: &Node, request: StandbyStepRequest) -> bool {
    let request = StandbyStepRequest { context: Some(only_region(node).await), ..request };
    let mut store = StandbyClient::connect(format!("http://{}", node.address)).await.unwrap();
    let response = store.step(request).await.unwrap().into_inner();
    assert!(response.code.is_empty() && response.region_error.is_none(), "{response:?}");
    !response.fenced
}

async fn step(node: &Node, request: StandbyStepRequest) {
    assert!(try_step(node, request).await);
}

/// A timestamp as TiKV's clients ask for it.
async fn distinct_timestamp(node: &Node) -> u64 {
    let request = tokio_stream::once(pdpb::TsoRequest { count: 1, ..Default::default() });
    let response = node.pd().await.tso(request).await.unwrap().into_inner().message().await.unwrap().unwrap();
    let pdpb::Timestamp { physical, logical, .. } = response.timestamp.unwrap();
    Timestamp::compose(physical.unsigned_abs(), logical.unsigned_abs()).0
}

fn value(node: &Node, key: &str) -> String {
    let (code, out, error) = node.run(&["get", key]);
    assert_eq!(code, 0, "{error}");
    out.trim_end().to_owned()
}

fn check_read_only(node: &Node) {
    assert_eq!(value(node, "key"), "resolved");
    for refused in [&["put", "key", "mine"][..], &["put", "--raw", "key", "mine"], &["get", "--raw", "key"]] {
        let (code, out, error) = node.run(&[refused, &["--json"]].concat());
        assert!(code != 0 && format!("{out}{error}").contains("read_only"), "{refused:?}: {out}{error}");
    }
    let status = node.json(&["cluster", "status"]);
    assert_eq!(status["replication"]["role"], "standby", "{status}");
    assert!(get(&node.status, "/metrics").1.contains("nokv_placement_replication_lag_seconds{role=\"standby\"}"));

    let gateway = Gateway::start(node);
    let mut redis = gateway.connect();
    assert!(redis.ask("INFO replication").contains("role:slave"));
    redis.send("SET a new\r\nGET a");
    assert!(redis.reply().starts_with("-READONLY "));
    assert_eq!(redis.reply(), "old");
    // go-redis leaves a standby only after this code.
    redis.send(&format!("SET a new\r\nSET a {}", "x".repeat(600)));
    assert!(redis.reply().starts_with("-READONLY "));
    assert!(redis.reply().starts_with("-READONLY "));
    redis.expect(&[("SELECT 5", "+OK"), ("GET a", "$-1"), ("DBSIZE", ":0")]);
    assert!(redis.ask("SET a new").starts_with("-READONLY "));
}

/// A standby may restart from disks that precede its role, while its replicator still retries a step that closes
/// regions.
#[tokio::test]
async fn a_mark_that_the_record_does_not_call_for_is_fenced() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &[]);
    assert_eq!(node.run(&["put", "key", "before"]).0, 0);
    let (cluster_id, _) = change(&node, |it| it.epoch = 2).await;
    for (state, epoch) in [(State::Standby, 3), (State::Standby, 2), (State::Draining, 1), (State::Open, 3)] {
        let (step, state) = (Step::Mark.into(), state.into());
        let request = StandbyStepRequest { cluster_id, step, state, epoch, ..Default::default() };
        assert!(!try_step(&node, request).await, "state {state} at epoch {epoch}");
    }
    assert_eq!((node.run(&["put", "key", "after"]).0, value(&node, "key").as_str()), (0, "after"));
}

#[tokio::test]
async fn reads_go_on_during_a_switchover_until_it_becomes_a_fence() {
    let dir = TempDir::new().unwrap();
    let node = Node::start(dir.path(), &[]);
    assert_eq!(node.run(&["put", "key", "before"]).0, 0);
    for (epoch, fenced) in [(1, false), (2, true)] {
        let (role, phase) = (Role::Primary.into(), Phase::Draining.into());
        let edit = |it: &mut ReplicationRecord| (it.role, it.phase, it.epoch, it.fenced) = (role, phase, epoch, fenced);
        let (cluster_id, state) = (change(&node, edit).await.0, State::Draining.into());
        step(&node, StandbyStepRequest { cluster_id, step: Step::Mark.into(), state, epoch, ..Default::default() })
            .await;
        let (_, out, error) = node.run(&["get", "key"]);
        assert_eq!((out == "before\n", error.contains("is fenced")), (!fenced, fenced), "{out}{error}");

        // It locks nothing, but would say that the key is missing.
        let (now, op) = (distinct_timestamp(&node).await, kvrpcpb::Op::PessimisticLock.into());
        let request = kvrpcpb::PessimisticLockRequest {
            context: Some(only_region(&node).await),
            mutations: vec![kvrpcpb::Mutation { op, key: "missing".into(), ..Default::default() }],
            primary_lock: "missing".into(),
            start_version: now,
            for_update_ts: now,
            lock_ttl: 3_000,
            return_values: true,
            lock_only_if_exists: true,
            ..Default::default()
        };
        let mut store = TikvClient::connect(format!("http://{}", node.address)).await.unwrap();
        let response = store.kv_pessimistic_lock(request).await.unwrap().into_inner();
        assert_eq!((response.region_error.is_some(), response.errors.len()), (fenced, 0), "{response:?}");
    }
}

#[tokio::test]
async fn a_standby_serves_reads_at_its_resolved_timestamp_until_it_is_promoted() {
    let (dir, flags) = (TempDir::new().unwrap(), ["--status-addr", "127.0.0.1:0"]);
    let node = Node::start(dir.path(), &flags);
    assert_eq!(Gateway::start(&node).connect().ask("SET a old"), "+OK");
    let (cluster_id, record) = change(&node, |it| (it.role, it.epoch) = (Role::Standby.into(), 1)).await;
    let request = |step: Step, epoch| StandbyStepRequest { cluster_id, step: step.into(), epoch, ..Default::default() };
    step(&node, StandbyStepRequest { state: State::Standby.into(), ..request(Step::Mark, 1) }).await;

    // The primary's clock is an hour ahead.
    let resolved_ts = Timestamp(record.allocated_ts).later(3_600_000).0;
    let put = |value: &'static str, commit_ts| StandbyChange {
        key: "key".into(),
        value: value.into(),
        delete: false,
        start_ts: commit_ts - 1,
        commit_ts,
    };
    let changes = vec![put("unresolved", resolved_ts + 2), put("resolved", resolved_ts)];
    step(&node, StandbyStepRequest { changes, ..request(Step::Apply, 1) }).await;
    change(&node, |it| (it.resolved_ts, it.readable_from_ts) = (resolved_ts, record.allocated_ts)).await;
    let before = [distinct_timestamp(&node).await, distinct_timestamp(&node).await];

    drop(node);
    let node = Node::start(dir.path(), &flags);
    check_read_only(&node);
    let after = distinct_timestamp(&node).await;
    assert!(before[0] < before[1] && before[1] < after && after <= resolved_ts, "{before:?}, {after}");
    // It resends a pipeline that begins with that code, so the rest must not be applied after a promotion.
    let gateway = Gateway::start(&node);
    let mut pipeline = BufReader::new(TcpStream::connect(&gateway.0.redis).unwrap());
    let mut is_read_only = |part: &str| {
        pipeline.get_mut().write_all(part.as_bytes()).unwrap();
        pipeline.by_ref().lines().next().unwrap().unwrap().starts_with("-READONLY ")
    };
    assert!(is_read_only("SET a new\r\nINCR"));

    change(&node, |it| it.epoch = 2).await;
    step(&node, StandbyStepRequest { timestamp: resolved_ts, ..request(Step::Trim, 2) }).await;
    change(&node, |it| (it.role, it.epoch, it.highest_ts) = (Role::None.into(), 3, resolved_ts + 2)).await;
    step(&node, StandbyStepRequest { timestamp: resolved_ts + 2, ..request(Step::Mark, 3) }).await;
    assert!(distinct_timestamp(&node).await > resolved_ts + 2);
    assert_eq!(value(&node, "key"), "resolved");
    assert_eq!((node.run(&["put", "key", "mine"]).0, value(&node, "key").as_str()), (0, "mine"));
    assert!(gateway.connect().ask("INFO replication").contains("role:master"));
    // A writer with a buffer never stops between two commands.
    assert!(is_read_only(" count\r\nINCR"));
    until("the connection may write", || !is_read_only(" count\r\nINCR"));
    assert_eq!(gateway.connect().ask("GET count"), "1");
    assert!(node.run(&["cluster", "events", "--kind", "replication"]).1.contains("standby of cluster"));
}
