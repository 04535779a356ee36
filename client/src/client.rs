//! The client's shared state, constructors and small operations.
//! Each larger feature has an `impl Client` block in its own file.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use nokv_percolator::{Key, Timestamp};
use nokv_proto::errors::{ErrorCode, tag};
use nokv_proto::kvrpcpb::DiskFullOpt;
use nokv_spaces::{IN_USE_END, RESERVED};
use nokv_transport::tls::Token;
use tokio::sync::Semaphore;

use crate::error::{Error, InvalidInput, Result};
use crate::history_pin::HistoryPin;
use crate::options::{DEFAULT_DEADLINE, DURATION_MAX, Options, Transport};
use crate::oracle::TimestampOracle;
use crate::oracle::confirmations::Confirmations;
use crate::oracle::network::NetworkOracle;
use crate::placement::directory::PlacementDirectory;
use crate::placement::link::{ClusterChoice, Listed, PlacementLink};
use crate::placement::oracle::PlacementOracle;
use crate::read::read_limit::ReadLimit;
use crate::refusal::THIS_CLIENT;
use crate::routing::asking::AskingDirectory;
use crate::routing::budget::{Budget, Shared};
use crate::routing::directory::RegionDirectory;
use crate::routing::discover::DiscoveringDirectory;
use crate::routing::pause::Pause;
use crate::routing::router::Router;
use crate::routing::topology::Topology;
use crate::rpc::Rpc;
use crate::rpc::grpc::GrpcRpc;
use crate::rpc::near_store::{NearOracle, NearStore};
use crate::rpc::stream_rpc::StreamRpc;
use crate::txn::background::Background;
use crate::txn::isolation::Isolation;
use crate::txn::known_outcomes::KnownOutcomes;
use crate::txn::lock_keys::{NEWEST_LOCKS_PAUSE, WAITERS_MAX};
use crate::txn::mutate::ReadTags;
use crate::txn::own_timestamp::{NewestCommit, OWN_TIMESTAMP_PAUSE};

/// A client of one cluster. Cheap to clone; clones share connections and the region cache.
///
/// Needs a tokio runtime with time (and, for the network, I/O) enabled wherever its methods are called. Several
/// runtimes can use one client, in turn or concurrently; each runtime opens its own connections.
#[derive(Clone)]
pub struct Client {
    pub(crate) inner: Arc<Inner>,
    /// The deadline, if the application has set one. The default deadline grows with the size of a commit.
    deadline: Option<Duration>,
    /// The factor by which request timeouts are multiplied.
    pub(crate) patience: u32,
    isolation: Isolation,
    /// False if commits return without waiting for the standby's confirmation.
    pub(crate) awaits_standby: bool,
    /// True if the stores wait for the standby on this client's behalf.
    pub(crate) lets_stores_wait: bool,
    /// Whether writes may use the reserved disk space.
    pub(crate) on_full_disk: DiskFullOpt,
    /// The start of the export that this client reads for, or zero if there is no export.
    pub(crate) export_ts: Timestamp,
    /// True if the keys of spaces and gateways may be deleted directly.
    pub(crate) deletes_reserved: bool,
    pub(crate) read_limit: Option<&'static dyn ReadLimit>,
    pub(crate) pin: Option<HistoryPin>,
}

pub(crate) struct Inner {
    pub(crate) rpc: Arc<dyn Rpc>,
    pub(crate) oracle: Arc<dyn TimestampOracle>,
    /// `None` if the stores wait for a semi-synchronous standby on this client's behalf.
    pub(crate) confirmations: Option<Confirmations>,
    pub(crate) router: Router,
    pub(crate) options: Options,
    pub(crate) outcomes: Arc<KnownOutcomes>,
    pub(crate) own_timestamp_pause: Pause,
    pub(crate) newest_locks_pause: Pause,
    pub(crate) newest_commit: NewestCommit,
    pub(crate) read_tags: ReadTags,
    pub(crate) background: Background,
    pub(crate) lock_waiters: Semaphore,
    pub(crate) shared: Arc<Shared>,
    /// The counter that assigns ids to change feeds and job owners.
    pub(crate) feeds: AtomicU64,
}

impl Client {
    /// A client over the given implementations of the network, the region directory and the timestamp oracle.
    pub fn new(
        rpc: Arc<dyn Rpc>,
        oracle: Arc<dyn TimestampOracle>,
        directory: Arc<dyn RegionDirectory>,
        options: Options,
    ) -> Self {
        Client::with_fault(rpc, oracle, directory, options, None)
    }

    fn with_fault(
        rpc: Arc<dyn Rpc>,
        oracle: Arc<dyn TimestampOracle>,
        directory: Arc<dyn RegionDirectory>,
        options: Options,
        fault: Option<InvalidInput>,
    ) -> Self {
        let options = options.within_limits();
        let inner = Inner {
            rpc,
            confirmations: oracle.confirmation_source().map(Confirmations::new),
            oracle,
            router: Router::new(directory),
            outcomes: Arc::default(),
            own_timestamp_pause: Pause::of(OWN_TIMESTAMP_PAUSE),
            newest_locks_pause: Pause::of(NEWEST_LOCKS_PAUSE),
            newest_commit: NewestCommit::default(),
            read_tags: ReadTags::new(),
            background: Background::new(options.background_max),
            lock_waiters: Semaphore::new(WAITERS_MAX),
            shared: Shared::new(options.seed, fault),
            feeds: AtomicU64::new(0),
            options,
        };
        let deadline = Some(inner.options.deadline).filter(|deadline| *deadline != DEFAULT_DEADLINE);
        Client {
            deadline,
            isolation: Isolation::default(),
            awaits_standby: true,
            lets_stores_wait: inner.confirmations.is_none(),
            on_full_disk: DiskFullOpt::NotAllowedOnFull,
            patience: 1,
            export_ts: Timestamp::ZERO,
            deletes_reserved: false,
            read_limit: None,
            pin: None,
            inner: Arc::new(inner),
        }
    }

    /// The time limit of each operation.
    pub fn deadline(&self) -> Duration {
        self.deadline.unwrap_or(DEFAULT_DEADLINE)
    }

    /// Returns a clone with a different deadline for its operations and transactions.
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Client { deadline: Some(deadline.min(DURATION_MAX)), ..self.clone() }
    }

    /// Returns a clone whose deadline and request timeouts are `factor` times as long. Intended for bulk transfers over
    /// a slow network, where a request that times out only adds load.
    #[doc(hidden)]
    #[must_use]
    pub fn with_patience(&self, factor: u32) -> Self {
        Client { patience: factor, ..self.with_deadline(self.deadline().saturating_mul(factor)) }
    }

    /// Returns a clone whose writes may use the reserved disk space. Intended for small records that are needed to free
    /// space.
    #[doc(hidden)]
    #[must_use]
    pub fn with_disk_reserve(&self) -> Self {
        Client { on_full_disk: DiskFullOpt::AllowedOnAlmostFull, ..self.clone() }
    }

    /// Returns a clone that may delete the keys in which spaces and gateways store their data. Other clients reject
    /// such a deletion, because a scan without an end key returns these keys too.
    #[must_use]
    pub fn with_reserved_keys(&self) -> Self {
        Client { deletes_reserved: true, ..self.clone() }
    }

    /// Returns a clone for an export that begins at `now`. Its scans fail with `snapshot_too_old` where a range
    /// deletion has removed keys since their timestamp.
    #[doc(hidden)]
    #[must_use]
    pub fn for_export(&self, now: Timestamp) -> Self {
        Client { export_ts: now, ..self.clone() }
    }

    /// Returns a clone that can read a fenced cluster, as an export can.
    #[doc(hidden)]
    #[must_use]
    pub fn past_fence(&self) -> Self {
        self.for_export(Timestamp::MAX)
    }

    /// The isolation level of this client's transactions. The default is [`Isolation::Snapshot`].
    pub fn isolation(&self) -> Isolation {
        self.isolation
    }

    /// Returns a clone whose transactions, optimistic and pessimistic, have another isolation level.
    ///
    /// ```no_run
    /// # async fn example(client: nokv_client::Client) -> nokv_client::Result<()> {
    /// use nokv_client::{Isolation, ScanRange};
    ///
    /// let mut transaction = client.with_isolation(Isolation::Serializable).begin().await?;
    /// if transaction.scan(ScanRange::prefix("room/7/"), 1).await?.is_empty() {
    ///     transaction.put("room/7/alice", "booked")?;
    /// }
    /// // Fails if the room has been booked since the scan.
    /// transaction.commit().await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_isolation(&self, isolation: Isolation) -> Self {
        Client { isolation, ..self.clone() }
    }

    /// Creates a client of the stores in `topology`, which are queried for their regions. Timestamps come from `nokv
    /// tso` at `tso_url` (`http://host:port`). No connection is made before the first operation.
    ///
    /// # Errors
    /// [`crate::Error::InvalidInput`] if the URL is invalid.
    pub fn connect(topology: Topology, tso_url: &str, options: Options) -> Result<Self> {
        options.fault().map_or(Ok(()), Err)?;
        let oracle = NetworkOracle::new(tso_url)?.with_tls(options.identity());
        let link = PlacementLink::new(topology.stores().map(|(_, at)| at.to_owned())).with_tls(options.identity());
        let link = link.with_cluster_name(topology.cluster_name.as_deref());
        let rpc = over_network(&options, link.cluster());
        let directory = link.guard(Listed::AllStores, AskingDirectory::new(rpc.clone(), topology));
        Ok(Client::new(rpc, Arc::new(oracle), directory, options))
    }

    /// Creates a client from the addresses (host:port) of at least some of the cluster's stores. Regions are discovered
    /// from the stores: see [`DiscoveringDirectory`]. No connection is made before the first operation.
    ///
    /// # Errors
    /// [`crate::Error::InvalidInput`] if the URL is invalid.
    pub fn connect_to(addresses: impl IntoIterator<Item = String>, tso_url: &str, options: Options) -> Result<Self> {
        options.fault().map_or(Ok(()), Err)?;
        let oracle = NetworkOracle::new(tso_url)?.with_tls(options.identity());
        let addresses = Vec::from_iter(addresses);
        let link = PlacementLink::new(addresses.clone()).with_tls(options.identity());
        let rpc = over_network(&options, link.cluster());
        let directory = link.guard(Listed::Seeds, DiscoveringDirectory::new(rpc.clone(), addresses));
        Ok(Client::new(rpc, Arc::new(oracle), directory, options))
    }

    /// Creates a client of a cluster that hosts its own placement (the source of regions, stores and timestamps) and
    /// has a node at one of `addresses` (host:port). No connection is made before the first operation, which fails with
    /// [`InvalidInput::Address`] if none of `addresses` is valid.
    pub fn connect_to_cluster(addresses: impl IntoIterator<Item = String>, options: Options) -> Self {
        let link = PlacementLink::new(addresses).with_tls(options.identity());
        let none = || InvalidInput::Address {
            address: "of the cluster".to_owned(),
            reason: "no address was given".to_owned(),
        };
        let fault = link.addresses().is_empty().then(none).or_else(|| link.fault());
        Client::over_placement(link, options, fault)
    }

    /// Like [`Client::connect_to_cluster`], over an existing link. The link's TLS identity is also used for the stores,
    /// unless the options specify one.
    pub fn connect_to_placement(link: PlacementLink, options: Options) -> Self {
        let link = if link.tls().is_some() { link } else { link.with_tls(options.identity()) };
        let fault = link.fault();
        Client::over_placement(link, options, fault)
    }

    /// Creates a client of the same cluster that authenticates with `token`. It has its own connections.
    ///
    /// # Errors
    /// [`crate::Error::Refused`] without TLS, which would expose the token, or without placement.
    pub fn with_token(&self, token: Token) -> Result<Self> {
        let link = self.inner.router.placement();
        let Some((link, tls)) = link.and_then(|link| link.tls().map(|tls| (link, tls))) else {
            let reason = "a token requires a cluster with placement and TLS; omit the token".to_owned();
            return Err(Error::Refused { address: THIS_CLIENT.to_owned(), reason });
        };
        let link = PlacementLink::new(link.addresses()).with_cluster(link.cluster());
        let link = link.with_tls(Some(tls.with_token(Some(token))));
        let options = Options { tls: None, token: None, seed: rand::random(), ..self.inner.options.clone() };
        Ok(Client { inner: Client::connect_to_placement(link, options).inner, pin: None, ..*self })
    }

    /// Creates a client of the same cluster for a process that hosts one of its stores. Requests for the store at
    /// `address` bypass the network.
    ///
    /// # Errors
    /// [`crate::Error::Refused`] without placement.
    pub fn with_near_store(&self, address: String, store: Arc<dyn NearStore>) -> Result<Self> {
        let Some(link) = self.inner.router.placement() else {
            let reason = "an in-process store requires a cluster with placement".to_owned();
            return Err(Error::Refused { address: THIS_CLIENT.to_owned(), reason });
        };
        let mut options = self.inner.options.clone();
        options.tls = options.tls.or_else(|| link.tls());
        let rpc = Arc::new(StreamRpc::default().with_tls(options.identity()).with_near_store(address, store.clone()));
        let directory = PlacementDirectory::new(link.clone(), rpc.clone());
        let oracle = NearOracle { store, others: PlacementOracle::new(link) };
        let client = Client::new(rpc, Arc::new(oracle), Arc::new(directory), options);
        Ok(Client { inner: client.inner, pin: None, ..*self })
    }

    fn over_placement(link: PlacementLink, mut options: Options, fault: Option<InvalidInput>) -> Self {
        options.tls = options.tls.or_else(|| link.tls());
        let fault = fault.or_else(|| options.fault());
        let rpc = over_network(&options, link.cluster());
        let directory = PlacementDirectory::new(link.clone(), rpc.clone());
        Client::with_fault(rpc, Arc::new(PlacementOracle::new(link)), Arc::new(directory), options, fault)
    }

    /// The cached region that contains `key`; it may be stale. Useful for batching keys by region.
    pub fn known_region(&self, key: impl AsRef<[u8]>) -> Option<u64> {
        self.inner.router.known_region(Key::encode(key.as_ref()).as_encoded())
    }

    /// The options that the client was created with.
    pub fn options(&self) -> &Options {
        &self.inner.options
    }

    /// Allocates a timestamp greater than any that a client received before the call.
    ///
    /// # Errors
    /// [`crate::Error::Unavailable`] if the oracle does not respond by the deadline.
    pub async fn timestamp(&self) -> Result<Timestamp> {
        let tag = self.inner.read_tags.advance();
        let timestamp = self.allocate_ts(&mut self.budget("timestamp")).await?;
        self.inner.read_tags.remember(timestamp, tag);
        Ok(timestamp)
    }

    /// Waits until all background work (commits of secondary keys, rollbacks) is done. Call this before the process
    /// exits, so that no locks are left for other clients to resolve.
    ///
    /// Background work runs on the runtime of the operation that started the work. If that is an idle current-thread
    /// runtime, this method waits until that runtime runs again or is dropped. Drain before leaving such a runtime.
    pub async fn drain(&self) {
        self.inner.background.drained().await;
    }

    /// The number of failed background tasks. Such a failure loses no data: the next client that encounters a remaining
    /// lock resolves it.
    pub fn background_failures(&self) -> u64 {
        self.inner.background.failures()
    }

    pub(crate) fn budget(&self, operation: &'static str) -> Budget {
        Budget::new(operation, self.deadline(), &self.inner.shared)
    }

    /// True if the application has set a deadline.
    pub(crate) fn has_own_deadline(&self) -> bool {
        self.deadline.is_some()
    }

    /// Returns the retry budget for a commit with `bytes` of keys and values.
    pub(crate) fn commit_budget(&self, bytes: usize) -> Budget {
        let mib = u32::try_from(bytes >> 20).unwrap_or(u32::MAX);
        let by_size = self.inner.options.request_timeout_per_mib.saturating_mul(mib).min(DURATION_MAX);
        Budget::new("commit", self.deadline.unwrap_or(DEFAULT_DEADLINE + by_size), &self.inner.shared)
    }

    /// # Errors
    /// [`InvalidInput`] if the key is empty or too long.
    pub(crate) fn check_key(&self, key: &[u8]) -> Result<()> {
        let bytes_max = self.inner.options.key_bytes_max;
        if key.is_empty() {
            return Err(InvalidInput::EmptyKey.into());
        }
        if key.len() > bytes_max {
            return Err(InvalidInput::KeyTooLong { bytes: key.len(), bytes_max }.into());
        }
        Ok(())
    }

    /// # Errors
    /// [`Error::Refused`] if a space or a gateway may be using the key: see [`Client::with_reserved_keys`].
    pub(crate) fn check_deletion(&self, key: &[u8]) -> Result<()> {
        if self.deletes_reserved || !(RESERVED..IN_USE_END).contains(&key) {
            return Ok(());
        }
        let text = "cannot delete a key that begins with the bytes ff 4e 4b, which are reserved for spaces and \
                    gateways; limit the scan with ScanRange::without_reserved, or use Client::with_reserved_keys";
        Err(Error::Refused { address: THIS_CLIENT.to_owned(), reason: tag(ErrorCode::InvalidInput, text) })
    }

    /// # Errors
    /// [`InvalidInput`] if the key is empty or too long, or the value too large.
    pub(crate) fn check_pair(&self, key: &Bytes, value: &Bytes) -> Result<()> {
        self.check_key(key)?;
        let bytes_max = self.inner.options.value_bytes_max;
        if value.len() > bytes_max {
            return Err(InvalidInput::ValueTooLarge { key: key.clone(), bytes: value.len(), bytes_max }.into());
        }
        Ok(())
    }
}

fn over_network(options: &Options, cluster: ClusterChoice) -> Arc<dyn Rpc> {
    match options.transport {
        Transport::Unary => Arc::new(GrpcRpc::default().with_tls(options.identity()).with_cluster(cluster)),
        Transport::Stream => Arc::new(StreamRpc::default().with_tls(options.identity()).with_cluster(cluster)),
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("options", &self.inner.options).finish_non_exhaustive()
    }
}
