//! The flags with which a command finds the cluster, and the client made from them.
//!
//! Everything comes from the topology file or from the cluster itself; `--tso` overrides where timestamps come from.
//! Raw keys need no timestamps, so they can be read and written without a timestamp server.

use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use futures_util::future::BoxFuture;
use nokv_client::{
    AskingDirectory, Client, GrpcRpc, Listed, Located, NetworkOracle, Options, OracleError, PlacementDirectory,
    Timestamp, TimestampOracle,
};
use nokv_topology::{AddressScope, Topology};
use tokio::runtime::Runtime;
use tokio::time::Instant;

use super::args::OutputArgs;
use super::conventions::parse_timeout;
use super::exit::{Answer, Failure};
use super::find_args::FindArgs;
use super::runtime::runtime;
use super::shell::Connection;
use crate::scope_arg::ScopeArg;

#[derive(Clone, Debug, Args)]
pub(super) struct ConnectArgs {
    #[command(flatten)]
    pub(super) find: FindArgs,
    #[command(flatten)]
    pub(super) stores: StoreArgs,
    /// URL of the timestamp server, as http://HOST:PORT [default: from the topology file, else the placement service]
    #[arg(long, value_name = "URL")]
    tso: Option<String>,
    #[command(flatten)]
    pub(super) output: OutputArgs,
    /// Set if the command is a statement of `nokv shell`, which then provides the client.
    #[arg(skip)]
    pub(super) shared: Option<Arc<Connection>>,
}

/// How stores are reached.
#[derive(Clone, Copy, Debug, Args)]
pub(super) struct StoreArgs {
    /// Set of addresses to use from the topology file
    #[arg(long, value_enum, default_value_t, value_name = "SCOPE")]
    pub(super) scope: ScopeArg,
    /// Timeout for each operation, including retries, up to 1h; a number without a unit is in seconds
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = parse_timeout)]
    pub(super) timeout: Duration,
}

/// Whether a command can do without a timestamp server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timestamps {
    Needed,
    NotNeeded,
}

impl ConnectArgs {
    /// Runs `command` with a client, then lets its background work end, within what is left of the time given.
    pub(super) fn with_client<F>(
        &self,
        timestamps: Timestamps,
        command: impl FnOnce(Client) -> F,
    ) -> Result<Answer, Failure>
    where
        F: Future<Output = Result<Answer, Failure>>,
    {
        match &self.shared {
            Some(connection) => connection.run(command),
            None => self.with_client_on(&runtime(1)?, timestamps, command),
        }
    }

    /// The same on a given runtime.
    pub(super) fn with_client_on<F>(
        &self,
        runtime: &Runtime,
        timestamps: Timestamps,
        command: impl FnOnce(Client) -> F,
    ) -> Result<Answer, Failure>
    where
        F: Future<Output = Result<Answer, Failure>>,
    {
        let client = self.client(timestamps)?;
        let timeout = self.stores.timeout;
        runtime.block_on(async {
            let began = Instant::now();
            let outcome = command(client.clone()).await;
            // Secondary commits and clean-ups: what is not done in time is done by whoever meets it.
            // An operation that failed for want of a quorum has used its time up; its clean-up would fail for the same
            // reason, and must not hold the answer back.
            let _ = tokio::time::timeout(timeout.saturating_sub(began.elapsed()), client.drain()).await;
            outcome
        })
    }

    pub(super) fn client(&self, timestamps: Timestamps) -> Result<Client, Failure> {
        let options = Options { deadline: self.stores.timeout, ..Options::default() };
        let Some(file) = &self.find.nodes.config else { return self.client_of_placement(options) };
        let tls = self.find.tls()?;
        let topology = Topology::load(file)?;
        let url = self.tso.as_deref().or(topology.tso.as_ref().map(|tso| tso.advertise_url.as_str()));
        let oracle: Arc<dyn TimestampOracle> = match (url, timestamps) {
            (Some(url), _) => Arc::new(NetworkOracle::new(url)?.with_tls(tls.clone())),
            (None, Timestamps::NotNeeded) => Arc::new(NoOracle),
            (None, Timestamps::Needed) => {
                return Err(Failure::usage("the topology file has no timestamp server; specify one with --tso URL"));
            }
        };
        let rpc = Arc::new(GrpcRpc::default().with_tls(tls.clone()).with_cluster(self.find.cluster.clone()));
        let scope: AddressScope = self.stores.scope.into();
        let directory = AskingDirectory::new(rpc.clone(), client_topology(&topology, scope)?);
        let link = self.find.link_to_stores(&topology, scope, tls);
        Ok(Client::new(rpc, oracle, link.guard(Listed::AllStores, directory), options))
    }

    /// A client of the cluster's placement, whatever else is said of regions and timestamps.
    pub(super) fn client_of_cluster(&self) -> Result<Client, Failure> {
        let options = Options { deadline: self.stores.timeout, ..Options::default() };
        Ok(Client::connect_to_placement(self.find.link(self.stores.scope.into())?, options))
    }

    fn client_of_placement(&self, options: Options) -> Result<Client, Failure> {
        let link = self.find.link(self.stores.scope.into())?;
        let Some(url) = &self.tso else { return Ok(Client::connect_to_placement(link, options)) };
        let rpc = Arc::new(GrpcRpc::default().with_tls(link.tls()).with_cluster(link.cluster()));
        let oracle = NetworkOracle::new(url)?.with_tls(link.tls());
        let directory = PlacementDirectory::new(link, rpc.clone());
        Ok(Client::new(rpc, Arc::new(oracle), Arc::new(directory), options))
    }
}

/// Runs a future to its end on this thread.
pub(super) fn block_on<T>(future: impl Future<Output = T>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::error(format!("failed to start the network runtime: {error}")))?;
    Ok(runtime.block_on(future))
}

fn client_topology(topology: &Topology, scope: AddressScope) -> Result<nokv_client::Topology, Failure> {
    let stores = topology.stores.iter().map(|store| (store.store_id.0, store.advertised(scope).to_string()));
    let regions =
        topology.regions.iter().map(|region| Located { region: region.to_metapb(), leader: region.leader_peer() });
    Ok(nokv_client::Topology::new(stores, regions)?)
}

/// Stands where a timestamp server is not needed.
#[derive(Debug)]
struct NoOracle;

impl TimestampOracle for NoOracle {
    fn timestamps(&self, _count: u32) -> BoxFuture<'_, Result<Timestamp, OracleError>> {
        let error =
            OracleError::Protocol("no timestamp server is configured, and raw operations should not need one".into());
        Box::pin(std::future::ready(Err(error)))
    }
}
