//! etcd over its own gRPC: Put, Range from the leader's state or from any member, and transfers by Txn. The given
//! members are used in turn, as in etcd's own benchmark.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use nokv_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use nokv_proto::etcdserverpb::kv_client::KvClient;
use nokv_proto::etcdserverpb::request_op::Request;
use nokv_proto::etcdserverpb::response_op::Response;
use nokv_proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse};
use nokv_proto::mvccpb::KeyValue;
use nokv_transport::unary::{ConnectionTimes, UnaryChannel};

use super::{LOAD_BYTES_MAX, Outcome, RETRIES_MAX, Target, largest_pair_bytes};
use crate::error::{BenchError, Result};
use crate::workload::{Operation, Workload, transferred};

/// Puts in one Txn of the loading phase, and their bytes: within etcd's default limits of 128 and 1.5 MiB.
const TXN_PUTS_MAX: usize = 128;
const TXN_BYTES_MAX: usize = 1 << 20;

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

    async fn txn(&self, request: TxnRequest) -> std::result::Result<TxnResponse, String> {
        self.member().txn(request).await.map(tonic::Response::into_inner).map_err(|status| status.message().to_owned())
    }

    /// Two requests, as in the software transactional memory of etcd's client; a failed write returns the new values.
    async fn transfer(&self, accounts: [Bytes; 2]) -> Outcome {
        let mut read = self.txn(TxnRequest { success: gets(&accounts), ..Default::default() }).await?;
        for retries in 0..=RETRIES_MAX {
            read = self.txn(transfer_unless_changed(&accounts, &read)).await?;
            if read.succeeded {
                return Ok(retries);
            }
        }
        Err("aborted: conflict".to_owned())
    }
}

fn gets(keys: &[Bytes]) -> Vec<RequestOp> {
    let get = |key: &Bytes| Request::RequestRange(RangeRequest { key: key.clone(), ..Default::default() });
    keys.iter().map(|key| RequestOp { request: Some(get(key)) }).collect()
}

fn puts(pairs: impl IntoIterator<Item = (Bytes, Bytes)>) -> Vec<RequestOp> {
    let put = |(key, value)| Request::RequestPut(PutRequest { key, value, ..Default::default() });
    pairs.into_iter().map(|pair| RequestOp { request: Some(put(pair)) }).collect()
}

/// The write of a transfer, given the response to [`gets`] of its accounts. An absent key has revision 0.
fn transfer_unless_changed(accounts: &[Bytes; 2], read: &TxnResponse) -> TxnRequest {
    let found = [0, 1].map(|at| match read.responses.get(at)?.response.as_ref()? {
        Response::ResponseRange(range) => range.kvs.first(),
        _ => None,
    });
    let unchanged = |(key, found): (&Bytes, Option<&KeyValue>)| Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::ModRevision(found.map_or(0, |found| found.mod_revision))),
        ..Default::default()
    };
    let values = transferred(found.map(|found| found.map(|found| &found.value)));
    TxnRequest {
        compare: accounts.iter().zip(found).map(unchanged).collect(),
        success: puts(accounts.iter().cloned().zip(values)),
        failure: gets(accounts),
    }
}

impl Target for Etcd {
    fn refuses(&self, workload: Workload) -> Option<String> {
        let reads_what_it_writes = matches!(
            workload,
            Workload::ReadModifyWrite
                | Workload::LockModifyWrite
                | Workload::CheckedTransfer
                | Workload::SerializableCheckedTransfer
                | Workload::YcsbF
        );
        let unfit = reads_what_it_writes || workload == Workload::Txn;
        unfit.then(|| "etcd supports only puts, ranges and transfers; choose one with --vs-workload".to_owned())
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
                Operation::Scan(range, rows) => {
                    let limit = i64::try_from(rows).unwrap_or(i64::MAX);
                    let (key, range_end) = (range.start, range.end);
                    self.range(RangeRequest { key, range_end, limit, ..Default::default() }).await
                }
                Operation::Txn(mut pairs) if pairs.len() == 1 => match pairs.pop() {
                    Some((key, value)) => self.put(key, value).await,
                    None => Ok(()),
                },
                Operation::Transfer { from, to, checked: None, .. } => return self.transfer([from, to]).await,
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
        let largest = largest_pair_bytes(&pairs);
        let chunks = stream::iter(pairs).chunks((TXN_BYTES_MAX / largest).clamp(1, TXN_PUTS_MAX));
        let txns = chunks.map(|pairs| self.txn(TxnRequest { success: puts(pairs), ..Default::default() }));
        txns.buffer_unordered(LOAD_BYTES_MAX / TXN_BYTES_MAX).map_ok(drop).try_collect().boxed()
    }
}

#[cfg(test)]
mod tests {
    use nokv_proto::etcdserverpb::{RangeResponse, ResponseOp};

    use super::*;

    #[test]
    fn a_transfer_writes_both_accounts_only_if_neither_has_changed() {
        let balance = |amount: u64| Bytes::copy_from_slice(&amount.to_le_bytes());
        let range =
            |kvs| ResponseOp { response: Some(Response::ResponseRange(RangeResponse { kvs, ..Default::default() })) };
        let giver = KeyValue { value: balance(5), mod_revision: 9, version: 2, ..Default::default() };
        let read = TxnResponse { responses: vec![range(vec![giver]), range(vec![])], ..Default::default() };
        let accounts = [Bytes::from("a"), Bytes::from("z")];

        let write = transfer_unless_changed(&accounts, &read);
        let conditions: Vec<_> = write.compare.iter().map(|one| (&one.key[..], one.target_union.clone())).collect();
        let revision = |number| Some(TargetUnion::ModRevision(number));
        assert_eq!(conditions, [(&b"a"[..], revision(9)), (&b"z"[..], revision(0))]);
        assert_eq!(write.success, puts([("a".into(), balance(4)), ("z".into(), balance(1))]));
        assert_eq!(write.failure, gets(&accounts));
    }
}
