//! The task of a link: wait for a message, dial, send until the connection ends, pause, again.
//! Only this task dials, changes the link's state, reports the store as unreachable and logs about it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use slog::{Logger, debug, info, warn};
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::backoff::Backoff;
use super::link::{Link, LinkState};
use super::network::InboxSlot;
use super::options::GrpcOptions;
use super::wire::{NotWelcome, dial, dial_older};
use crate::tls::{Peer, Tls, is_bad_certificate};
use crate::{AddressBook, Doorkeeper, Seldom};

/// Number of checks of a connection within the stall timeout.
const LOOKS_PER_STALL: u32 = 4;
/// Number of hellos in a row that are closed instead of answered before the node is taken for one that knows no hello.
const CLOSED_HELLOS_MAX: u32 = 3;
/// Minimum interval of these checks, whatever the options say.
const SHORTEST_LOOK: Duration = Duration::from_millis(1);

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
    /// Hellos in a row that were closed instead of answered.
    closed_hellos: u32,
    /// True if the last line above debug was about a failure; further failures are logged at debug.
    failure_logged: bool,
}

/// Reason for the end of an attempt.
enum Ended {
    /// The connection did not come up.
    NotConnected(String),
    /// The node there rejects this one, or this one is not a member of the cluster any more.
    Refused(String),
    /// It was up and was lost, or the receiver ended it.
    Broken(String),
    /// It accepted no bytes for too long.
    Stalled,
    /// The address book has another address.
    Moved,
    /// The address book has the store no more.
    Removed,
    /// Its certificate is not valid any more, or TLS is spoken now where it was not.
    Outdated(String),
}

/// Returns when the connection to `peer` has to end, and why.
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

    /// Runs until the store leaves the address book, or the task is aborted.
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
            // Nodes that know no hello know no encryption either.
            let needs_tls = self.tls.as_ref().is_some_and(|tls| !tls.may_fall_back());
            // A proxy closes connections too, and the next node behind it may belong to another cluster.
            if self.closed_hellos < CLOSED_HELLOS_MAX || needs_tls || hello.cluster_id != 0 {
                dial(address, &hello, &self.options, self.tls.as_ref()).await
            } else {
                dial_older(address, &self.options).await
            }
        });
        let dialled = dialled.await;
        self.closed_hellos = match &dialled {
            Ok(Err(NotWelcome::Closed)) if self.closed_hellos < CLOSED_HELLOS_MAX => self.closed_hellos + 1,
            _ => 0,
        };
        let stream = match dialled {
            Ok(Ok(stream)) => stream,
            Ok(Err(NotWelcome::Closed)) => {
                return Ended::NotConnected("the connection was closed without a response".to_owned());
            }
            Ok(Err(NotWelcome::Unreachable(error))) => {
                // The store may reach all others meanwhile, and look well. The text has the time, so it is always new.
                if is_bad_certificate(&error) && self.refusals.is_due("certificate") {
                    warn!(self.logger, "rejected the store's certificate"; "address" => %address,
                          "why" => %error);
                }
                return Ended::NotConnected(error.to_string());
            }
            Ok(Err(NotWelcome::Refused(why))) => return Ended::Refused(format!("{address}: {why}")),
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
        // A connection that breaks at once, again and again, must not be dialled in a tight loop.
        if up_since.elapsed() >= self.options.backoff_max {
            self.backoff.reset();
        }
        ended
    }

    /// Returns when the connection has to end: it is stalled, or leads to an old address of the store.
    async fn watch(&self, address: &Arc<str>) -> Ended {
        let mut looks = interval((self.options.stall_timeout / LOOKS_PER_STALL).max(SHORTEST_LOOK));
        // After a pause of this whole process one look is due, not many: the connection needs time to go on, too.
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut seen = self.link.queue.progress().batches_taken;
        let mut stuck_looks = 0;
        // The first look is at once and says nothing.
        looks.tick().await;
        loop {
            looks.tick().await;
            match self.book.get(self.link.store) {
                None => return Ended::Removed,
                Some(now) if now != *address => return Ended::Moved,
                Some(_) => {}
            }
            let progress = self.link.queue.progress();
            let stuck = progress.messages > 0 && progress.batches_taken == seen;
            stuck_looks = if stuck { stuck_looks + 1 } else { 0 };
            if stuck_looks > LOOKS_PER_STALL {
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
