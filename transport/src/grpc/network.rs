//! `GrpcNetwork` owns the links to all stores, and creates each link on the first message to its store.
//! Any thread may send. Sending takes only a read lock and the lock of the link's queue.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use std::{fmt, io};

use nokv_proto::raft_serverpb::RaftMessage;
use parking_lot::{Mutex, RwLock};
use slog::{Logger, o};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::arrivals::Arrivals;
use super::counters::{NodeCounters, Sample};
use super::drive::Driver;
use super::link::{Link, LinkState};
use super::options::GrpcOptions;
use super::outages::Outages;
use super::receive::RaftTransportService;
use super::snapshot_transfers::Transfers;
use super::speakers::Speakers;
use crate::doorkeeper::OpenDoor;
use crate::tls::Tls;
use crate::{AddressBook, Doorkeeper, Inbox, Network, OutgoingSnapshot, Seldom, SendRefused, StoreId};

/// The network of one node: one task, one bounded queue and one connection for each store it has sent to.
pub struct GrpcNetwork {
    pub(super) store: StoreId,
    pub(super) options: GrpcOptions,
    pub(super) counters: NodeCounters,
    pub(super) logger: Logger,
    /// Set to true when the node shuts down, which ends the streams from other stores.
    pub(super) stopping: watch::Sender<bool>,
    pub(super) book: AddressBook,
    pub(super) runtime: Handle,
    /// Tracks which process is connected as each store.
    pub(super) speakers: Arc<Speakers>,
    /// Rate-limits the log lines about rejected nodes.
    pub(super) refusals: Seldom,
    doorkeeper: OnceLock<Arc<dyn Doorkeeper>>,
    tls: OnceLock<Tls>,
    /// One permit for each snapshot that may be sent at the same time.
    pub(super) snapshot_permits: Semaphore,
    /// One permit for each snapshot that may be received at the same time.
    pub(super) receive_permits: Semaphore,
    pub(super) transfers: Transfers,
    pub(super) outages: Outages,
    inbox: Arc<InboxSlot>,
    /// A weak reference to this network, for the tasks that send snapshots.
    this: Weak<GrpcNetwork>,
    links: RwLock<BTreeMap<StoreId, Driven>>,
}

/// A link and its task.
struct Driven {
    link: Arc<Link>,
    task: AbortHandle,
}

/// State of a link, for a status page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkStatus {
    /// The store at the other end.
    pub store: StoreId,
    /// The state of the connection.
    pub state: LinkState,
    /// The number of queued messages.
    pub queued_messages: usize,
    /// The encoded size of the queued messages.
    pub queued_bytes: usize,
}

impl GrpcNetwork {
    /// Creates the network of the node `store`. Its tasks run on `runtime`. No connection is opened yet.
    #[must_use]
    pub fn start(
        store: StoreId,
        book: AddressBook,
        options: GrpcOptions,
        runtime: Handle,
        logger: &Logger,
    ) -> Arc<GrpcNetwork> {
        Arc::new_cyclic(|this| GrpcNetwork {
            this: this.clone(),
            snapshot_permits: Semaphore::new(options.snapshots_sending_max),
            receive_permits: Semaphore::new(options.snapshots_sending_max),
            transfers: Transfers::default(),
            outages: Outages::default(),
            store,
            options,
            counters: NodeCounters::default(),
            logger: logger.new(o!("store" => store.0)),
            stopping: watch::Sender::new(false),
            book,
            speakers: Arc::default(),
            refusals: Seldom::default(),
            doorkeeper: OnceLock::new(),
            tls: OnceLock::new(),
            inbox: Arc::default(),
            runtime,
            links: RwLock::default(),
        })
    }

    /// Sets the `doorkeeper`, which admits other nodes and provides this node's identity. Call this before sending or
    /// serving. Without a doorkeeper, every node is admitted.
    pub fn guard(&self, doorkeeper: Arc<dyn Doorkeeper>) {
        // A second call is ignored, because the first doorkeeper may already have admitted connections.
        let _ = self.doorkeeper.set(doorkeeper);
    }

    /// Enables TLS. Call this before sending or serving.
    pub fn encrypt(&self, tls: Tls) {
        // A second call is ignored, because connections may already use the first configuration.
        let _ = self.tls.set(tls);
    }

    /// The TLS configuration, if there is one.
    pub fn tls(&self) -> Option<&Tls> {
        self.tls.get()
    }

    pub(super) fn doorkeeper(&self) -> Arc<dyn Doorkeeper> {
        self.doorkeeper.get_or_init(|| Arc::new(OpenDoor(self.store))).clone()
    }

    pub(super) fn recovery_number(&self) -> u64 {
        self.doorkeeper.get().map_or(0, |doorkeeper| doorkeeper.recovery_number())
    }

    /// Starts to deliver messages and reports of unreachable stores to `inbox`. The caller must add the returned
    /// service to a gRPC server, and poll the returned [`Arrivals`] to receive messages. The network holds the inbox
    /// until [`shutdown`](GrpcNetwork::shutdown).
    ///
    /// # Errors
    /// If the process has run out of file descriptors.
    pub fn attach(self: &Arc<GrpcNetwork>, inbox: Arc<dyn Inbox>) -> io::Result<(RaftTransportService, Arrivals)> {
        self.inbox.set(Some(Arc::clone(&inbox)));
        Arrivals::open(Arc::clone(self), inbox)
    }

    /// Closes all links and all incoming streams and connections, so that a server that waits for its streams can stop.
    /// Queued messages are dropped, and later messages are rejected.
    pub fn shutdown(&self) {
        self.stopping.send_replace(true);
        let links = std::mem::take(&mut *self.links.write());
        for Driven { link, task } in links.into_values() {
            task.abort();
            link.counters.dropped_disconnected.add(link.queue.close());
        }
        self.inbox.set(None);
    }

    /// Reports that `store` is up. If its link is backing off, the backoff ends immediately.
    pub fn store_is_up(&self, store: StoreId) {
        if let Some(driven) = self.links.read().get(&store) {
            driven.link.store_is_up.notify_waiters();
        }
    }

    /// State of each link, by store id.
    #[must_use]
    pub fn links(&self) -> Vec<LinkStatus> {
        let status = |(store, driven): (&StoreId, &Driven)| {
            let progress = driven.link.queue.progress();
            LinkStatus {
                store: *store,
                state: driven.link.state(),
                queued_messages: progress.messages,
                queued_bytes: progress.bytes,
            }
        };
        self.links.read().iter().map(status).collect()
    }

    /// All counters and gauges, for the metrics exporter.
    #[must_use]
    pub fn samples(&self) -> Vec<Sample> {
        let mut samples = self.counters.samples().to_vec();
        for (store, driven) in self.links.read().iter() {
            samples.extend(driven.link.counters.samples(*store));
        }
        for status in self.links() {
            let gauge =
                |name, value: usize| Sample { name, reason: None, store: Some(status.store), value: value as u64 };
            samples.push(gauge("transport_connected", usize::from(status.state == LinkState::Connected)));
            samples.push(gauge("transport_queued_messages", status.queued_messages));
            samples.push(gauge("transport_queued_bytes", status.queued_bytes));
        }
        samples
    }

    fn make_link(&self, to: StoreId) -> Result<Arc<Link>, SendRefused> {
        let mut links = self.links.write();
        if *self.stopping.borrow() {
            return Err(SendRefused::Disconnected);
        }
        match links.get(&to) {
            Some(driven) if driven.link.state() != LinkState::Retired => return Ok(Arc::clone(&driven.link)),
            _ => {}
        }
        links.remove(&to);
        if self.book.get(to).is_none() {
            return Err(SendRefused::UnknownStore);
        }
        let link = Arc::new(Link::new(to, &self.options));
        let logger = self.logger.new(o!("to" => to.0));
        let ways = (self.book.clone(), self.doorkeeper(), self.tls().cloned());
        let driver = Driver::new(Arc::clone(&link), ways, Arc::clone(&self.inbox), self.options, logger);
        let task = self.runtime.spawn(driver.run()).abort_handle();
        links.insert(to, Driven { link: Arc::clone(&link), task });
        Ok(link)
    }
}

impl Network for GrpcNetwork {
    fn send(&self, to: StoreId, message: RaftMessage) -> Result<(), SendRefused> {
        {
            let links = self.links.read();
            if let Some(driven) = links.get(&to).filter(|driven| driven.link.state() != LinkState::Retired) {
                return driven.link.send(message);
            }
        }
        let sent = self.make_link(to).and_then(|link| link.send(message));
        if sent == Err(SendRefused::UnknownStore) {
            self.counters.dropped_unknown_store.increment();
        }
        sent
    }

    fn flush(&self) {
        self.links.read().values().for_each(|driven| driven.link.flush());
    }

    fn send_snapshot(&self, to: StoreId, message: RaftMessage, snapshot: OutgoingSnapshot) {
        // If the upgrade fails, the network is being dropped, and the snapshot is dropped too.
        if let Some(this) = self.this.upgrade() {
            this.begin_snapshot(to, message, snapshot);
        }
    }

    fn snapshot_outage(&self, to: StoreId) -> Duration {
        self.outages.length(to, Instant::now())
    }
}

impl Drop for GrpcNetwork {
    fn drop(&mut self) {
        self.shutdown();
    }
}

impl fmt::Debug for GrpcNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrpcNetwork").field("store", &self.store).field("links", &self.links()).finish_non_exhaustive()
    }
}

/// Holds the inbox, which is set later because the raftstore needs the network before it can create the inbox.
#[derive(Debug, Default)]
pub(super) struct InboxSlot {
    inbox: Mutex<Option<Arc<dyn Inbox>>>,
}

impl InboxSlot {
    fn set(&self, inbox: Option<Arc<dyn Inbox>>) {
        let before = std::mem::replace(&mut *self.inbox.lock(), inbox);
        // Drop the old inbox outside the lock, because its destructor may run the store's code.
        drop(before);
    }

    pub(super) fn unreachable(&self, store: StoreId) {
        let inbox = self.inbox.lock().clone();
        if let Some(inbox) = inbox {
            inbox.unreachable(store);
        }
    }
}
