//! A space of a NoKV cluster, through the calls that programs use for one: gets, puts and scans.
//! The space must exist, so that whoever creates it chooses its sharding.

use std::ops::Range;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nokv_client::{Client, Space};
use tokio::sync::OnceCell;

use super::nokv::kind;
use super::{Outcome, Target};
use crate::workload::{Operation, Workload};

/// A space that is opened with the first operation.
pub(super) struct InSpace {
    client: Client,
    name: String,
    space: OnceCell<Space>,
}

impl InSpace {
    pub(super) fn new(client: Client, name: &str) -> Self {
        Self { client, name: name.to_owned(), space: OnceCell::new() }
    }

    async fn space(&self) -> Result<&Space, String> {
        let open = async || {
            let found = self.client.existing_space(&self.name).await.map_err(|error| error.to_string())?;
            found.ok_or_else(|| format!("space {:?} not found; create it with `nokv space create`", self.name))
        };
        self.space.get_or_try_init(open).await
    }

    async fn write(&self, space: &Space, pairs: &[(Bytes, Bytes)]) -> nokv_client::Result<()> {
        if let [(key, value)] = pairs {
            return space.put(key, value.clone()).await.map(drop);
        }
        let mut transaction = self.client.begin().await?;
        pairs.iter().try_for_each(|(key, value)| transaction.space(space).put(key, value.clone()))?;
        transaction.commit().await.map(drop)
    }

    async fn scan(&self, space: &Space, range: Range<Bytes>, rows: usize) -> nokv_client::Result<()> {
        self.client.begin().await?.space(space).scan(range, rows).await.map(drop)
    }
}

impl Target for InSpace {
    fn refuses(&self, workload: Workload) -> Option<String> {
        use Workload::{Get, Scan, Txn, TxnPut, YcsbA, YcsbB, YcsbC, YcsbD, YcsbE};
        let is_known = matches!(workload, Get | Scan | Txn | TxnPut | YcsbA | YcsbB | YcsbC | YcsbD | YcsbE);
        (!is_known).then(|| "a space takes the workloads get, scan, txn-put, txn, and ycsb-a to ycsb-e".to_owned())
    }

    fn run(&self, operation: Operation) -> BoxFuture<'_, Outcome> {
        async move {
            let space = self.space().await?;
            let done = match operation {
                Operation::Get(key) => space.get(key).await.map(drop),
                Operation::Txn(pairs) => self.write(space, &pairs).await,
                Operation::Scan(range, rows) => self.scan(space, range, rows).await,
                _ => return Err("not supported in a space".to_owned()),
            };
            done.map(|()| 0).map_err(kind)
        }
        .boxed()
    }

    fn rest(&self) -> BoxFuture<'_, ()> {
        self.client.drain().boxed()
    }

    fn split(&self, _: Vec<Bytes>, _: bool) -> BoxFuture<'_, std::result::Result<(), String>> {
        async { Err("--regions does not apply to a space; create the space with shards instead".to_owned()) }.boxed()
    }

    fn load(&self, pairs: Vec<(Bytes, Bytes)>, _raw: bool) -> BoxFuture<'_, Result<(), String>> {
        async move { self.write(self.space().await?, &pairs).await.map_err(|error| error.to_string()) }.boxed()
    }

    fn loaded(&mut self, _workload: Workload) -> BoxFuture<'_, Result<(), String>> {
        async move {
            self.client.drain().await;
            self.space().await.map(drop)
        }
        .boxed()
    }
}
