//! `Mutate` as NoKV's Go client sends it, on a node with two regions: a prewrite for each region, then a commit for
//! each region. The client stops at the first error, and never rolls back.

use nokv_client::{Mutation, Timestamp};
use nokv_proto::pb::pd_client::PdClient;
use nokv_proto::pb::tiny_kv_client::TinyKvClient;
use nokv_proto::pb::{self, mutation::Op};
use tempfile::TempDir;
use tonic::transport::Channel;

use super::rig::key;
use crate::harness::{Node, until_async};

/// A key and its new value; `None` deletes the key.
type Write = (&'static str, Option<&'static str>);

struct Program {
    node: Node,
    channel: Channel,
}

impl Program {
    /// The regions are split at `m`.
    async fn start(dir: &TempDir) -> Self {
        let node = Node::start(dir.path(), &["--status-addr", "off", "--region-min-mib", "0", "--gc-life", "0"]);
        node.does(&["region", "split", "1", "m"]);
        let endpoint = Channel::from_shared(format!("http://{}", node.address)).unwrap();
        let program = Self { node, channel: endpoint.user_agent("grpc-go/1.63.2").unwrap().connect().await.unwrap() };
        until_async("placement knows both regions", async || {
            let (left, right) = (program.context("a").await, program.context("z").await);
            (left != right).then_some(()).ok_or("one region")
        })
        .await;
        for name in ["a", "z"] {
            until_async("the region has a leader", async || program.get(name, 1).await).await;
        }
        program
    }

    fn store(&self) -> TinyKvClient<Channel> {
        TinyKvClient::new(self.channel.clone())
    }

    async fn context(&self, name: &str) -> Option<pb::Context> {
        let region = until_async("placement knows the region", async || {
            let request = pb::GetRegionByKeyRequest { key: key(name) };
            let response = PdClient::new(self.channel.clone()).get_region_by_key(request).await.unwrap();
            response.into_inner().region.ok_or("no region")
        });
        Some(pb::Context { region_id: region.await.id, ..Default::default() })
    }

    /// The first of two timestamps.
    async fn timestamps(&self) -> u64 {
        PdClient::new(self.channel.clone()).tso(pb::TsoRequest { count: 2 }).await.unwrap().into_inner().timestamp
    }

    async fn get(&self, name: &str, version: u64) -> Result<String, &'static str> {
        let (context, request) = (self.context(name).await, Some(pb::GetRequest { key: key(name), version }));
        let response = self.store().kv_get(pb::KvGetRequest { context, request }).await.unwrap().into_inner().response;
        let found = response.ok_or("region error")?;
        found.error.map_or(Ok(String::from_utf8(found.value.into()).unwrap()), |_| Err("locked"))
    }

    /// Each write must be in another region. The locks live for an hour.
    async fn prewrite(&self, start_version: u64, writes: &[Write]) -> Result<(), Box<pb::KeyError>> {
        for (name, value) in writes {
            let op = if value.is_some() { Op::Put } else { Op::Delete }.into();
            let mutation = pb::Mutation { op, key: key(name), value: key(value.unwrap_or("")), ..Default::default() };
            let (mutations, primary_lock, lock_ttl) = (vec![mutation], key(writes[0].0), 3_600_000);
            let request =
                pb::PrewriteRequest { mutations, primary_lock, start_version, lock_ttl, ..Default::default() };
            let request = pb::KvPrewriteRequest { context: self.context(name).await, request: Some(request) };
            let response = self.store().kv_prewrite(request).await.unwrap().into_inner().response.unwrap();
            response.errors.into_iter().next().map_or(Ok(()), Err)?;
        }
        Ok(())
    }

    async fn mutate(&self, start_version: u64, writes: &[Write]) -> Result<(), Box<pb::KeyError>> {
        self.prewrite(start_version, writes).await?;
        for (name, _) in writes {
            let request = pb::CommitRequest { keys: vec![key(name)], start_version, commit_version: start_version + 1 };
            let request = pb::KvCommitRequest { context: self.context(name).await, request: Some(request) };
            self.store().kv_commit(request).await.unwrap().into_inner().response.unwrap().error.map_or(Ok(()), Err)?;
        }
        Ok(())
    }

    async fn status(&self, primary: &str, lock_ts: u64) -> pb::CheckTxnStatusResponse {
        let now = self.timestamps().await;
        let request = Some(pb::CheckTxnStatusRequest {
            primary_key: key(primary),
            lock_ts,
            current_ts: now,
            caller_start_ts: now,
            rollback_if_not_exist: true,
            ..Default::default()
        });
        let request = pb::KvCheckTxnStatusRequest { context: self.context(primary).await, request };
        self.store().kv_check_txn_status(request).await.unwrap().into_inner().response.unwrap()
    }
}

#[tokio::test]
async fn two_increments_with_counters_as_timestamps_lose_no_update() {
    let dir = TempDir::new().unwrap();
    let program = Program::start(&dir).await;
    // The key that both read is the primary, and then a secondary in another region.
    let cases: [(u64, &[Write]); 2] = [(100, &[("a", Some("1"))]), (200, &[("b", Some("1")), ("z", Some("1"))])];
    for (first, writes) in cases {
        let (read, second) = (writes[writes.len() - 1].0, first + 2);
        for start in [first, second] {
            assert_eq!(program.get(read, start).await.unwrap(), "");
        }
        program.mutate(first, writes).await.expect_err("the commit would be below the second read");
        assert_eq!(program.mutate(second, writes).await, Ok(()), "the rejected transaction leaves no lock");
        assert_eq!(program.get(read, second + 2).await.unwrap(), "1");
    }
}

#[tokio::test]
async fn a_conflict_in_the_second_region_does_not_block_the_retry() {
    let dir = TempDir::new().unwrap();
    let program = Program::start(&dir).await;
    let (early, writes) = (program.timestamps().await, [("a", Some("1")), ("z", Some("1"))]);
    program.mutate(program.timestamps().await, &[("z", Some("other"))]).await.unwrap();
    assert!(program.mutate(early, &writes).await.unwrap_err().write_conflict.is_some());
    assert_eq!(program.mutate(program.timestamps().await, &writes).await, Ok(()));
}

#[tokio::test]
async fn a_commit_that_garbage_collection_has_removed_is_not_reported_as_a_rollback() {
    let dir = TempDir::new().unwrap();
    let program = Program::start(&dir).await;
    let start = program.timestamps().await;
    program.mutate(start, &[("a", None), ("z", Some("1"))]).await.unwrap();
    assert_ne!(program.status("a", start).await.commit_version, 0);
    let status = until_async("the commit record is removed", async || {
        program.node.does(&["gc", "--safe-point", &program.timestamps().await.to_string()]);
        Some(program.status("a", start).await).filter(|it| it.commit_version == 0).ok_or("still there")
    });
    let status = status.await;
    assert!(status.error.as_ref().is_some_and(|error| error.abort.contains("safe point")), "{status:?}");
}

#[tokio::test]
async fn a_lock_with_a_counter_is_not_resolved_while_its_transaction_is_undecided() {
    let dir = TempDir::new().unwrap();
    let program = Program::start(&dir).await;
    program.prewrite(100, &[("a", Some("1")), ("z", Some("1"))]).await.unwrap();
    assert!(program.mutate(102, &[("z", Some("2"))]).await.unwrap_err().locked.is_some());
    assert_eq!(program.mutate(100, &[("a", Some("1")), ("z", Some("1"))]).await, Ok(()));
}

#[tokio::test]
async fn the_rust_client_loses_no_update_of_a_secondary_with_counters() {
    let dir = TempDir::new().unwrap();
    let program = Program::start(&dir).await;
    let client = program.node.client();
    let increment = async |primary, start| {
        let mutations = vec![Mutation::put(primary, "1"), Mutation::put("z", "1")];
        client.mutate(primary, mutations, Timestamp(start), Timestamp(start + 1), 3_000).await
    };
    for start in [100, 102] {
        assert_eq!(client.get_at("z", Timestamp(start)).await.unwrap(), None);
    }
    // The client finds the conflict itself, because the primary's store may not have served the read.
    let rejected = increment("a", 100).await.unwrap_err();
    assert!(rejected.to_string().contains("was read at 102"), "{rejected}");
    for _repeated in [false, true] {
        increment("b", 102).await.unwrap();
        assert_eq!(client.get_at("z", Timestamp(200)).await.unwrap(), Some(key("1")));
    }
}
