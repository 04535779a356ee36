//! etcd over its own gRPC: Put, and Range from the leader's state or from any member. The given members are used in
//! turn, as in etcd's own benchmark.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use nokv_proto::etcdserverpb::kv_client::KvClient;
use nokv_proto::etcdserverpb::{PutRequest, RangeRequest};
use nokv_transport::unary::{ConnectionTimes, UnaryChannel};

use super::{Outcome, Target, load_concurrency};
use crate::error::{BenchError, Result};
use crate::workload::{Operation, Workload};

/// An etcd cluster.
pub(super) struct Etcd {
    members: Vec<KvClient<UnaryChannel>>,
    turn: AtomicUsize,
}

impl Etcd {
    pub(super) fn connect(addresses: &str, connections: usize) -> Result<Self> {
        let mut members = Vec::new();
        for _ in 0..connections.max(1) {
            for address in addresses.split(',') {
                let channel = UnaryChannel::new(address, ConnectionTimes::default())
                    .map_err(|error| BenchError::Setting(format!("invalid etcd address {address:?}: {error}")))?;
                members.push(KvClient::new(channel));
            }
        }
        Ok(Self { members, turn: AtomicUsize::new(0) })
    }

    fn member(&self) -> KvClient<UnaryChannel> {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed) % self.members.len().max(1);
        self.members.get(turn).cloned().expect("connect makes at least one member")
    }

    async fn put(&self, key: Bytes, value: Bytes) -> std::result::Result<(), String> {
        let request = PutRequest { key, value, ..Default::default() };
        self.member().put(request).await.map(drop).map_err(|status| status.message().to_owned())
    }

    async fn range(&self, request: RangeRequest) -> std::result::Result<(), String> {
        self.member().range(request).await.map(drop).map_err(|status| status.message().to_owned())
    }
}

impl Target for Etcd {
    fn refuses(&self, workload: Workload) -> Option<String> {
        let reads_what_it_writes = matches!(
            workload,
            Workload::ReadModifyWrite
                | Workload::LockModifyWrite
                | Workload::Transfer
                | Workload::SerializableTransfer
                | Workload::CheckedTransfer
                | Workload::SerializableCheckedTransfer
                | Workload::YcsbF
        );
        let unfit = reads_what_it_writes || workload == Workload::Txn;
        unfit.then(|| "only put and range workloads are supported for etcd; choose one with --vs-workload".to_owned())
    }

    fn run(&self, operation: Operation) -> BoxFuture<'_, Outcome> {
        async move {
            let done = match operation {
                Operation::RawPut(key, value) => self.put(key, value).await,
                Operation::RawGet(key) | Operation::Get(key) | Operation::GetAt(key) => {
                    self.range(RangeRequest { key, ..Default::default() }).await
                }
                Operation::StaleGet(key) => {
                    self.range(RangeRequest { key, serializable: true, ..Default::default() }).await
                }
                Operation::Scan(key, rows) => {
                    let limit = i64::try_from(rows).unwrap_or(i64::MAX);
                    let range_end = Bytes::from_static(&[0]);
                    self.range(RangeRequest { key, range_end, limit, ..Default::default() }).await
                }
                Operation::Txn(mut pairs) if pairs.len() == 1 => match pairs.pop() {
                    Some((key, value)) => self.put(key, value).await,
                    None => Ok(()),
                },
                Operation::Txn(_)
                | Operation::ReadModifyWrite(..)
                | Operation::LockModifyWrite(..)
                | Operation::Transfer { .. } => Err("this operation is not supported for etcd".to_owned()),
            };
            done.map(|()| 0)
        }
        .boxed()
    }

    fn load(&self, pairs: Vec<(Bytes, Bytes)>, _raw: bool) -> BoxFuture<'_, std::result::Result<(), String>> {
        let at_once = load_concurrency(&pairs);
        let puts = stream::iter(pairs).map(|(key, value)| self.put(key, value));
        puts.buffer_unordered(at_once).try_collect().boxed()
    }
}
