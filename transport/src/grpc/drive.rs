//! The task of a link repeats four steps: wait for a message, connect, send until the connection ends, and back off.
//! Only this task connects, changes the link's state, and reports and logs that the store is unreachable.

use std::sync::Arc;
use std::time::{Duration, Instant};

use slog::{Logger, debug, info, warn};
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::backoff::Backoff;
use super::link::{Link, LinkState};
use super::network::InboxSlot;
use super::options::GrpcOptions;
use super::wire::{DialError, dial, dial_older};
use crate::tls::{Peer, Tls, is_bad_certificate};
use crate::{AddressBook, Doorkeeper, Seldom};

/// The number of times that a connection is checked within the stall timeout.
const CHECKS_PER_STALL: u32 = 4;
/// After this many consecutive connections are closed without a response to the hello, the remote node is assumed to
/// run an older version that does not support hellos.
const CLOSED_HELLOS_MAX: u32 = 3;
/// The minimum interval between stall checks, regardless of the options.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// The driver of one link.
#[derive(Debug)]
pub(super) struct Driver {
    link: Arc<Link>,
    book: AddressBook,
    doorkeeper: Arc<dyn Doorkeeper>,
    tls: Option<Tls>,
    inbox: Arc<InboxSlot>,
    options: GrpcOptions,
    logger: Logger,
    backoff: Backoff,
    refusals: Seldom,
    /// The number of consecutive connections that were closed without a response to the hello.
    closed_hellos: u32,
    /// Whether a failure has been logged since the last successful connection. Further failures are logged at debug
    /// level.
    failure_logged: bool,
}

/// The reason why a connection or a connection attempt ended.
enum Ended {
    /// The connection could not be established.
    NotConnected(String),
    /// The remote node rejected this node, or this node is no longer a member of the cluster.
    Refused(String),
    /// The established connection was lost, or the receiver closed it.
    Broken(String),
    /// The connection accepted no bytes within the stall timeout.
    Stalled,
    /// The store's address has changed.
    Moved,
    /// The store was removed from the address book.
    Removed,
    /// The connection's certificate is no longer valid, or the connection is unencrypted and TLS is now in use.
    Outdated(String),
}

/// Waits until the TLS layer requires the connection to `peer` to be closed, and returns the reason.
async fn until_ended(peer: Option<&Peer>) -> String {
    match peer {
        Some(peer) => peer.ended().await.unwrap_or_default(),
        None => std::future::pending().await,
    }
}

impl Driver {
    pub(super) fn new(
        link: Arc<Link>,
        (book, doorkeeper, tls): (AddressBook, Arc<dyn Doorkeeper>, Option<Tls>),
        inbox: Arc<InboxSlot>,
        options: GrpcOptions,
        logger: Logger,
    ) -> Driver {
        let backoff = Backoff::new(options.backoff_min, options.backoff_max);
        let refusals = Seldom::default();
        let (closed_hellos, failure_logged) = (0, false);
        Driver { link, book, doorkeeper, tls, inbox, options, logger, backoff, refusals, closed_hellos, failure_logged }
    }

    /// Runs until the store is removed from the address book, or the task is aborted.
    pub(super) async fn run(mut self) {
        loop {
            self.link.queue.wait_for_message().await;
            let ended = match self.book.get(self.link.store) {
                Some(address) => self.attempt(&address).await,
                None => Ended::Removed,
            };
            let why = match ended {
                Ended::Moved => {
                    info!(self.logger, "the store's address has changed; connecting to the new one");
                    self.link.set_state(LinkState::Idle);
                    continue;
                }
                Ended::Outdated(why) => {
                    info!(self.logger, "reconnecting to the store"; "why" => why);
                    self.link.set_state(LinkState::Idle);
                    continue;
                }
                Ended::Removed => return self.retire(),
                Ended::Refused(why) => {
                    self.link.counters.connect_failures.increment();
                    if self.refusals.is_due(&why) {
                        warn!(self.logger, "the store rejected this node's raft connection"; "why" => &why);
                    }
                    self.failure_logged = true;
                    why
                }
                Ended::NotConnected(why) => {
                    self.link.counters.connect_failures.increment();
                    why
                }
                Ended::Broken(why) => {
                    self.link.counters.streams_broken.increment();
                    why
                }
                Ended::Stalled => {
                    self.link.counters.streams_broken.increment();
                    self.link.counters.streams_stalled.increment();
                    format!("the connection stalled: no bytes accepted for {:?}", self.options.stall_timeout)
                }
            };
            self.lost(&why);
            self.pause().await;
        }
    }

    async fn attempt(&mut self, address: &Arc<str>) -> Ended {
        self.link.set_state(LinkState::Connecting);
        let limit = self.options.connect_timeout;
        let hello = match self.doorkeeper.introduce(self.link.store) {
            Ok(hello) => hello,
            Err(why) => return Ended::Refused(why),
        };
        let dialled = tokio::time::timeout(limit, async {
            // Nodes that do not support hellos do not support TLS either.
            let needs_tls = self.tls.as_ref().is_some_and(|tls| !tls.may_fall_back());
            // Never omit the hello once this node has a cluster id. A proxy also closes connections, and the next node
            // behind the proxy may belong to another cluster.
            if self.closed_hellos < CLOSED_HELLOS_MAX || needs_tls || hello.cluster_id != 0 {
                dial(address, &hello, &self.options, self.tls.as_ref()).await
            } else {
                dial_older(address, &self.options).await
            }
        });
        let dialled = dialled.await;
        self.closed_hellos = match &dialled {
            Ok(Err(DialError::Closed)) if self.closed_hellos < CLOSED_HELLOS_MAX => self.closed_hellos + 1,
            _ => 0,
        };
        let stream = match dialled {
            Ok(Ok(stream)) => stream,
            Ok(Err(DialError::Closed)) => {
                return Ended::NotConnected("the connection was closed without a response".to_owned());
            }
            Ok(Err(DialError::Unreachable(error))) => {
                // Warn, because the store may otherwise appear healthy. The error text contains the time, so the rate
                // limit uses a fixed key.
                if is_bad_certificate(&error) && self.refusals.is_due("certificate") {
                    warn!(self.logger, "rejected the store's certificate"; "address" => %address,
                          "why" => %error);
                }
                return Ended::NotConnected(error.to_string());
            }
            Ok(Err(DialError::Refused(why))) => return Ended::Refused(format!("{address}: {why}")),
            Err(_) => return Ended::NotConnected(format!("connection timed out after {limit:?}")),
        };
        self.link.counters.connects.increment();
        self.link.set_state(LinkState::Connected);
        info!(self.logger, "connected to the store"; "address" => %address, "tls" => stream.is_encrypted());
        self.failure_logged = false;
        self.refusals.forget();
        let up_since = Instant::now();
        let peer = stream.peer().cloned();
        let ended = tokio::select! {
            why = self.link.use_connection(stream) => Ended::Broken(why),
            ended = self.watch(address) => ended,
            why = until_ended(peer.as_deref()) => Ended::Outdated(why),
        };
        // Reset the backoff only after a long-lived connection, to avoid reconnecting in a tight loop.
        if up_since.elapsed() >= self.options.backoff_max {
            self.backoff.reset();
        }
        ended
    }

    /// Returns when the connection must be closed because it has stalled, or the store's address was changed or
    /// removed.
    async fn watch(&self, address: &Arc<str>) -> Ended {
        let mut checks = interval((self.options.stall_timeout / CHECKS_PER_STALL).max(CHECK_INTERVAL_MIN));
        // After the process was paused, run one check instead of all missed ones, so the connection has time to resume.
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut seen = self.link.queue.progress().batches_taken;
        let mut stalled_checks = 0;
        // The first tick completes immediately, so skip it.
        checks.tick().await;
        loop {
            checks.tick().await;
            match self.book.get(self.link.store) {
                None => return Ended::Removed,
                Some(now) if now != *address => return Ended::Moved,
                Some(_) => {}
            }
            let progress = self.link.queue.progress();
            let stuck = progress.messages > 0 && progress.batches_taken == seen;
            stalled_checks = if stuck { stalled_checks + 1 } else { 0 };
            if stalled_checks > CHECKS_PER_STALL {
                return Ended::Stalled;
            }
            seen = progress.batches_taken;
        }
    }

    fn lost(&mut self, why: &str) {
        let dropped = self.link.queue.close();
        self.link.counters.dropped_disconnected.add(dropped);
        self.link.set_state(LinkState::Pausing);
        if self.failure_logged {
            debug!(self.logger, "the store is still unreachable"; "why" => why);
        } else {
            warn!(self.logger, "the store is unreachable; messages to it are dropped"; "why" => why);
            self.failure_logged = true;
        }
        self.inbox.unreachable(self.link.store);
    }

    async fn pause(&mut self) {
        let pause = self.backoff.pause(rand::random());
        let up = tokio::select! {
            () = sleep(pause) => false,
            () = self.link.store_is_up.notified() => true,
        };
        if up {
            self.backoff.reset();
        }
        self.link.set_state(LinkState::Idle);
        self.link.queue.open();
    }

    fn retire(&self) {
        self.link.set_state(LinkState::Retired);
        let dropped = self.link.queue.close();
        self.link.counters.dropped_disconnected.add(dropped);
        info!(self.logger, "the store was removed from the address book; its connection is closed");
    }
}
