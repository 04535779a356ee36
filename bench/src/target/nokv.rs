//! A NoKV cluster (or any TinyKv server) through our own client, as its users see it, region cache and all. Requests
//! are calls of their own or many on a stream; timestamps come from the configured server.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use nokv_client::{
    AbortReason, AskingDirectory, CertFiles, Client, Error, GrpcOptions, GrpcRpc, Isolation, Mutation, NetworkOracle,
    Options, PlacementDirectory, PlacementLink, PlacementOracle, Rpc, ScanRange, StreamOptions, StreamRpc, Timestamp,
    Tls, TlsError, Token, Topology, Transport, saved_text,
};
use nokv_percolator::Key;
use nokv_proto::pdpb::SplitAndScatterRegionsRequest;
use nokv_proto::values;

use super::{Outcome, RETRIES_MAX, Target, load_concurrency};
use crate::error::{BenchError, Result};
use crate::workload::{Operation, Workload, transferred};

/// A cluster behind our client.
pub(super) struct Nokv {
    pub(super) client: Client,
    run_ts: Timestamp,
}

/// Identity towards addresses that begin with `https://`.
fn identity() -> Result<Tls> {
    let files = CertFiles::of_environment().map_err(|error| BenchError::Setting(error.to_string()))?;
    let files = files.ok_or_else(|| {
        BenchError::Setting("https:// requires certificates; specify --certs-dir or NOKV_CERTS_DIR".to_owned())
    })?;
    let setting = |error: TlsError| BenchError::Setting(error.to_string());
    Ok(Tls::load(files).map_err(setting)?.with_token(Token::of_environment().map_err(setting)?))
}

fn rpc(connections: usize, transport: Transport, tls: Option<Tls>) -> Arc<dyn Rpc> {
    let grpc = GrpcOptions { connections_per_store: connections, ..GrpcOptions::default() };
    match transport {
        Transport::Unary => Arc::new(GrpcRpc::new(grpc).with_tls(tls)),
        Transport::Stream => {
            let streams_per_store = connections;
            let options = StreamOptions { grpc, streams_per_store, ..StreamOptions::default() };
            Arc::new(StreamRpc::new(options).with_tls(tls))
        }
    }
}

impl Nokv {
    /// Connects with `connections` connections to each store; on streams, one stream for each. `config` is a topology
    /// file, or the addresses of nodes.
    pub(super) fn connect(config: &str, connections: usize, transport: Transport, tls: Option<Tls>) -> Result<Self> {
        let secure = config.strip_prefix("https://");
        let tls = if secure.is_some() && tls.is_none() { Some(identity()?) } else { tls };
        let (config, rpc) = (secure.unwrap_or(config), rpc(connections, transport, tls.clone()));
        if !std::path::Path::new(config).exists() && values::list(config).all(|it| values::host_and_port(it).is_ok()) {
            let link = PlacementLink::new(values::list(config).map(str::to_owned)).with_tls(tls);
            let directory = PlacementDirectory::new(link.clone(), rpc.clone());
            let oracle = PlacementOracle::new(link);
            let client = Client::new(rpc, Arc::new(oracle), Arc::new(directory), Options::default());
            return Ok(Self { client, run_ts: Timestamp(0) });
        }
        let file = |reason: String| BenchError::File { path: config.to_owned(), reason };
        let bytes = std::fs::read(config).map_err(|error| file(error.to_string()))?;
        let json = saved_text(&bytes).map_err(|error| file(error.to_string()))?;
        let topology = Topology::from_config_json(&json).map_err(|error| file(error.to_string()))?;
        let value: serde_json::Value = serde_json::from_str(&json).map_err(|error| file(error.to_string()))?;
        let tso = value.pointer("/tso/advertise_url").and_then(|url| url.as_str());
        let tso = tso.ok_or_else(|| file("tso.advertise_url is missing".to_owned()))?;
        let oracle = NetworkOracle::new(tso).map_err(|error| file(error.to_string()))?.with_tls(tls);
        let directory = AskingDirectory::new(rpc.clone(), topology);
        let client = Client::new(rpc, Arc::new(oracle), Arc::new(directory), Options::default());
        Ok(Self { client, run_ts: Timestamp(0) })
    }

    async fn once(&self, operation: &Operation) -> nokv_client::Result<()> {
        let client = &self.client;
        match operation {
            Operation::RawPut(key, value) => self.raw_put(key, value).await,
            Operation::RawGet(key) => client.raw_get(key).await.map(drop),
            Operation::Get(key) => client.get(key).await.map(drop),
            Operation::GetAt(key) | Operation::StaleGet(key) => client.get_at(key, self.run_ts).await.map(drop),
            Operation::Scan(range, rows) => {
                client.scan(ScanRange::new(&range.start, &range.end), *rows).await.map(drop)
            }
            Operation::Txn(pairs) => self.write(pairs).await,
            Operation::ReadModifyWrite(key, value) => {
                let mut transaction = client.begin().await?;
                transaction.get(key).await?;
                transaction.put(key, value.clone())?;
                transaction.commit().await.map(drop)
            }
            Operation::LockModifyWrite(key, value) => {
                let mut transaction = client.begin_pessimistic().await?;
                transaction.get_for_update(key).await?;
                transaction.put(key, value.clone())?;
                transaction.commit().await.map(drop)
            }
            Operation::Transfer { from, to, checked, isolation } => {
                self.transfer(from, to, checked.as_ref(), *isolation).await
            }
        }
    }

    /// Repeats a put whose outcome is unknown, because no workload depends on which value stays.
    async fn raw_put(&self, key: &Bytes, value: &Bytes) -> nokv_client::Result<()> {
        let mut first_failure = None;
        loop {
            match self.client.raw_put(key, value.clone()).await {
                Err(Error::Undetermined { .. })
                    if first_failure.get_or_insert_with(Instant::now).elapsed() < self.client.deadline() => {}
                outcome => return outcome,
            }
        }
    }

    async fn write(&self, pairs: &[(Bytes, Bytes)]) -> nokv_client::Result<()> {
        let mutations: Vec<_> = pairs.iter().map(|(key, value)| Mutation::put(key, value.clone())).collect();
        if mutations.is_empty() { Ok(()) } else { self.client.write_together(mutations).await.map(drop) }
    }

    async fn transfer(
        &self,
        from: &Bytes,
        to: &Bytes,
        checked: Option<&Bytes>,
        isolation: Isolation,
    ) -> nokv_client::Result<()> {
        let mut transaction = self.client.with_isolation(isolation).begin().await?;
        let keys: Vec<&Bytes> = [from, to].into_iter().chain(checked).collect();
        let values = transaction.batch_get(keys).await?;
        for (key, value) in [from, to].into_iter().zip(transferred([values.get(from), values.get(to)])) {
            transaction.put(key, value)?;
        }
        transaction.commit().await.map(drop)
    }
}

impl Target for Nokv {
    fn run(&self, operation: Operation) -> BoxFuture<'_, Outcome> {
        async move {
            let mut retries = 0;
            loop {
                match self.once(&operation).await {
                    Ok(()) => return Ok(retries),
                    Err(Error::Aborted { .. }) if operation.reads_what_it_writes() && retries < RETRIES_MAX => {
                        retries += 1;
                    }
                    Err(error) => return Err(kind(error)),
                }
            }
        }
        .boxed()
    }

    fn rest(&self) -> BoxFuture<'_, ()> {
        self.client.drain().boxed()
    }

    fn split(&self, starts: Vec<Bytes>, raw: bool) -> BoxFuture<'_, std::result::Result<(), String>> {
        async move {
            let bound = |key: Bytes| if raw { key } else { Key::encode(&key).into_encoded() };
            let bounds: Vec<_> = starts.into_iter().map(bound).collect();
            let split = self.client.call_placement("split", |leader| {
                let (header, split_keys) = (Some(leader.header()), bounds.clone());
                let request = SplitAndScatterRegionsRequest { header, split_keys, ..Default::default() };
                async move { leader.client().split_and_scatter_regions(request).await }
            });
            match split.await.map_err(|error| error.to_string())?.split_finished_percentage {
                100 => Ok(()),
                percent => Err(format!("only {percent} % of the splits finished in time; run the command again")),
            }
        }
        .boxed()
    }

    fn load(&self, pairs: Vec<(Bytes, Bytes)>, raw: bool) -> BoxFuture<'_, std::result::Result<(), String>> {
        async move {
            if !raw {
                return self.write(&pairs).await.map_err(|error| error.to_string());
            }
            let at_once = load_concurrency(&pairs);
            let puts = stream::iter(pairs).map(|(key, value)| async move { self.raw_put(&key, &value).await });
            puts.buffer_unordered(at_once).try_collect().await.map_err(|error| error.to_string())
        }
        .boxed()
    }

    /// Secondaries of the loading transactions are committed, and a snapshot taken now sees all of them.
    fn loaded(&mut self, workload: Workload) -> BoxFuture<'_, std::result::Result<(), String>> {
        async move {
            self.client.drain().await;
            if !workload.is_raw() {
                self.run_ts = self.client.timestamp().await.map_err(|error| error.to_string())?;
            }
            Ok(())
        }
        .boxed()
    }
}

/// The error without the keys and timestamps that would make each one different.
pub(super) fn kind(error: Error) -> String {
    match error {
        Error::Aborted { reason: AbortReason::Conflict { .. }, .. } => "aborted: conflict".to_owned(),
        Error::Aborted { reason: AbortReason::Locked { .. }, .. } => "aborted: locked".to_owned(),
        Error::Aborted { reason: AbortReason::RolledBack(_), .. } => {
            "aborted: rolled back by another transaction".to_owned()
        }
        Error::Locked { .. } => "read timed out waiting for a lock".to_owned(),
        Error::Unavailable { last, .. } => format!("unavailable: {last}"),
        Error::Undetermined { last, .. } => format!("undetermined: {last}"),
        other => other.to_string(),
    }
}
