//! TiKV's Rust client cannot decide an async commit, so the store does that when it asks about an expired one.
//! The Python binding asks with `KvCleanup`; `gc` and `cleanup_locks` ask as of the end of time.

use bytes::Bytes;
use nokv_proto::kvrpcpb::{CheckTxnStatusRequest, CleanupRequest, Context, Mutation, Op, PrewriteRequest};
use nokv_proto::tikvpb::tikv_client::TikvClient;
use tempfile::TempDir;
use tonic::transport::Channel;

use crate::harness::{Node, until_async};

const TTL_MS: u64 = 3_600_000;

/// A program that uses `tikv-client`, on a node with one region.
struct Program {
    node: Node,
    store: TikvClient<Channel>,
}

fn context() -> Context {
    Context { region_id: 1, ..Context::default() }
}

impl Program {
    async fn start(dir: &TempDir) -> Self {
        let node = Node::start(dir.path(), &["--status-addr", "off"]);
        node.does(&["put", "ready", "yes"]);
        let endpoint = Channel::from_shared(format!("http://{}", node.address)).unwrap();
        let channel = endpoint.user_agent("tonic/0.10.2").unwrap().connect().await.unwrap();
        Self { node, store: TikvClient::new(channel) }
    }

    async fn now(&self) -> u64 {
        self.node.client().timestamp().await.unwrap().0
    }

    /// Prewrites the first `locked` keys of an async commit, its primary last. Returns its start and its highest bound.
    async fn abandon(&self, keys: &[Bytes], locked: usize) -> (u64, u64) {
        let (start_version, mut bound) = (self.now().await, 0);
        for key in keys[..locked].iter().rev() {
            let request = PrewriteRequest {
                context: Some(context()),
                mutations: vec![Mutation { key: key.clone(), value: "new".into(), ..Default::default() }],
                primary_lock: keys[0].clone(),
                secondaries: if *key == keys[0] { keys[1..].to_vec() } else { Vec::new() },
                start_version,
                min_commit_ts: self.now().await,
                lock_ttl: TTL_MS,
                use_async_commit: true,
                ..Default::default()
            };
            let locking = until_async("the key is locked", async || {
                let response = self.store.clone().kv_prewrite(request.clone()).await.unwrap().into_inner();
                response.region_error.map_or(Ok(response.min_commit_ts), |error| Err(error.message))
            });
            bound = bound.max(locking.await);
        }
        assert!(bound > start_version);
        (start_version, bound)
    }

    /// The time to live and the commit timestamp.
    async fn status(&self, primary: &Bytes, lock_ts: u64, current_ts: u64) -> (u64, u64) {
        let request = CheckTxnStatusRequest {
            context: Some(context()),
            primary_key: primary.clone(),
            lock_ts,
            current_ts,
            rollback_if_not_exist: true,
            verify_is_primary: true,
            ..Default::default()
        };
        let response = self.store.clone().kv_check_txn_status(request).await.unwrap().into_inner();
        assert!(response.region_error.is_none() && response.error.is_none(), "{response:?}");
        (response.lock_ttl, response.commit_version)
    }
}

#[tokio::test]
async fn the_store_decides_an_expired_async_commit() {
    let dir = TempDir::new().unwrap();
    let program = Program::start(&dir).await;
    for (count, locked) in [(1, 1), (3, 3), (3, 2), (3, 1)] {
        for cleans_up in [false, true] {
            let keys: Vec<Bytes> =
                (0..count).map(|at| Bytes::from(format!("{count} {locked} {cleans_up} {at}"))).collect();
            let (start_version, bound) = program.abandon(&keys, locked).await;
            let commit_ts = if locked == count { bound } else { 0 };
            assert_eq!(program.status(&keys[0], start_version, program.now().await).await, (TTL_MS, 0));
            if cleans_up {
                let request =
                    CleanupRequest { context: Some(context()), key: keys[0].clone(), start_version, current_ts: 0 };
                let response = program.store.clone().kv_cleanup(request).await.unwrap().into_inner();
                assert!(response.region_error.is_none() && response.error.is_none(), "{response:?}");
                assert_eq!(response.commit_version, commit_ts, "{keys:?}");
            } else {
                assert_eq!(program.status(&keys[0], start_version, u64::MAX).await, (0, commit_ts), "{keys:?}");
            }
        }
    }
}

/// The client would name the checked key as its primary or a secondary, and that key gets no lock.
#[tokio::test]
async fn an_async_commit_with_a_check_for_absence_is_refused() {
    let dir = TempDir::new().unwrap();
    let program = Program::start(&dir).await;
    let mutation = |op: Op, key: &'static str| Mutation { op: op.into(), key: key.into(), ..Default::default() };
    for try_one_pc in [false, true] {
        let request = PrewriteRequest {
            context: Some(context()),
            mutations: vec![mutation(Op::Put, "kept"), mutation(Op::CheckNotExists, "temporary")],
            primary_lock: "kept".into(),
            secondaries: vec!["temporary".into()],
            start_version: program.now().await,
            lock_ttl: TTL_MS,
            use_async_commit: true,
            try_one_pc,
            ..Default::default()
        };
        let answered = until_async("the store answers", async || {
            let response = program.store.clone().kv_prewrite(request.clone()).await.unwrap().into_inner();
            response.region_error.map_or(Ok(response.errors), |error| Err(error.message))
        });
        let errors = answered.await;
        let refusals: Vec<_> = errors.iter().map(|error| error.abort.contains("async commit")).collect();
        assert_eq!(refusals, if try_one_pc { Vec::new() } else { vec![true] }, "{errors:?}");
    }
}
