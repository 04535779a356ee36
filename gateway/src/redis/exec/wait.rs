//! Waiting for an element: the connection runs the command again whenever there may be one. An element is taken only
//! while the other side is there to get it, so it is watched meanwhile. A write cannot be called back, so each
//! attempt begins with a read, which is what waits for a cluster that is failing over.
//!
//! The login is checked again before each look, because a wait can outlast an account or the time without access
//! control.
//!
//! An unavailable cluster is waited out like an empty key, because workers such as Celery's exit after an error.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::call::Call;
use super::view::Key;
use super::waiters::Waiter;
use crate::limits::budget::Budget;
use crate::redis::commands::table::by_name;
use crate::redis::commands::wait_commands::waits_for;
use crate::redis::connection::bind::Group;
use crate::redis::connection::input::Input;
use crate::redis::connection::serve::Shared;
use crate::redis::connection::{Connection, Stream};
use crate::redis::protocol::reply::Reply;

/// Time between two looks for what other gateways have written: at first, and in the long run.
const PAUSE: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// The same for a connection behind others, which is woken when its turn comes. It looks only because those before it
/// may be unable to take an element, when another of their keys holds the wrong type.
const QUEUED_PAUSE: Duration = Duration::from_secs(2);
/// A client that closes its end within this time of a command still gets the element, as it would from Redis.
const AT_ONCE: Duration = Duration::from_millis(100);
/// What the other side may send ahead while it waits.
const AHEAD_BYTES_MAX: usize = 1 << 20;

impl Connection {
    /// The reply to a command that may wait; `None` if the other side is gone, or the gateway stops.
    pub(crate) async fn wait(
        &mut self,
        mut call: Call,
        socket: &mut Stream,
        input: &mut Input,
        stopped: &mut watch::Receiver<bool>,
    ) -> io::Result<Option<Reply>> {
        self.session.show(call.command.name);
        let (until, first) = (call.deadline(), self.bind_and_run(&mut call, socket, input).await);
        let Some(first) = first.as_ref().filter(|reply| is_nothing(reply)) else { return Ok(first) };
        // Whether the login is checked and `call` has its database, in the history of `self.shared`.
        let mut is_bound = !is_unserved(first);
        if !is_bound && until.is_some_and(|until| until <= Instant::now()) {
            return Ok(Some(Reply::NilArray));
        }
        let mut waiter = self.shared.enqueue(&call);
        let (mut pause, mut looked) = (PAUSE, Instant::now());
        loop {
            if waiter.is_first() || looked.elapsed() >= QUEUED_PAUSE {
                if let Err(refused) = self.admit(call.command).await {
                    return Ok(Some(refused));
                }
                let reply = if !is_bound || self.shared.pin.has_ended() {
                    let reply = self.bind_and_run(&mut call, socket, input).await;
                    is_bound = reply.as_ref().is_some_and(|reply| !is_unserved(reply));
                    if is_bound {
                        waiter = self.shared.enqueue(&call);
                    }
                    reply
                } else if let Err(refused) = self.shared.check_login().await {
                    Some(refused)
                } else if call.database == self.shared.databases.absent() {
                    match self.shared.databases.find(self.shared.gateway.client(), call.selected).await {
                        // One at a time, so that they keep their order.
                        Ok(database) if database != call.database && waiter.is_first() => {
                            call.database = database;
                            (waiter, looked) = (self.shared.enqueue(&call), Instant::now());
                            continue;
                        }
                        Ok(_) => Some(Reply::NilArray),
                        Err(error) => Some(self.shared.failed(&error)),
                    }
                } else {
                    self.shared.look(&call, || has_left(socket, input)).await
                };
                if !reply.as_ref().is_some_and(is_nothing) {
                    return Ok(reply);
                }
                looked = Instant::now();
            }
            let left = until.map(|until| until.saturating_duration_since(Instant::now()));
            if left.is_some_and(|left| left.is_zero()) {
                return Ok(Some(Reply::NilArray));
            }
            tokio::select! {
                biased;
                _ = stopped.wait_for(|stopped| *stopped) => return Ok(None),
                read = input.receive(socket), if input.unread_bytes() < AHEAD_BYTES_MAX => {
                    if read? == 0 {
                        return Ok(None);
                    }
                }
                () = waiter.news() => {}
                () = sleep(left.map_or(pause, |left| left.min(pause))) => pause = (pause * 2).min(PAUSE_MAX),
            }
        }
    }

    /// Finds the database of `call`, and runs the command once its keys can be read. `None` if the client has left.
    async fn bind_and_run(&mut self, call: &mut Call, socket: &mut Stream, input: &mut Input) -> Option<Reply> {
        let began = Instant::now();
        if let Some(mut look) = call.look() {
            let reply = self.run_single(&mut look, Group::Pipeline).await;
            let reply = self.shared.await_placement(reply).await;
            if is_unserved(&reply) {
                return Some(reply);
            }
        }
        if began.elapsed() >= AT_ONCE && has_left(socket, input) {
            return None;
        }
        Some(self.run_single(call, Group::Pipeline).await)
    }
}

/// True if the end of the stream has arrived.
fn has_left(socket: &mut Stream, input: &mut Input) -> bool {
    while input.unread_bytes() < AHEAD_BYTES_MAX {
        match tokio::task::unconstrained(input.receive(socket)).now_or_never() {
            Some(Ok(1..)) => {}
            received => return received.is_some(),
        }
    }
    false
}

/// True if the command has taken no element, and may find one later.
fn is_nothing(reply: &Reply) -> bool {
    matches!(reply, Reply::Nil | Reply::NilArray) || is_unserved(reply)
}

/// True if the cluster has not served the command, which had no effect.
fn is_unserved(reply: &Reply) -> bool {
    matches!(reply, Reply::HistoryEnded) || matches!(reply, Reply::Error(text) if text.starts_with("TRYAGAIN "))
}

impl Call {
    /// The entries that it takes elements from.
    fn sources(&self) -> BTreeSet<Key> {
        self.keys().take(if self.is_move() { 1 } else { usize::MAX }).collect()
    }

    /// When the wait times out. The command itself rejects an invalid timeout.
    fn deadline(&self) -> Option<Instant> {
        Instant::now().checked_add(waits_for(self.command.name, &self.args).unwrap_or_default()?)
    }

    /// The read that returns 0 if there is nothing at the sources. `None` if the arguments name no key.
    fn look(&self) -> Option<Call> {
        let (name, sources) = (if self.is_move() { "llen" } else { "exists" }, self.sources());
        let command = by_name(name).filter(|_| !sources.is_empty())?;
        let keys = sources.into_iter().map(|key| key.name);
        Some(Call {
            command,
            args: std::iter::once(Bytes::from_static(name.as_bytes())).chain(keys).collect(),
            ..*self
        })
    }

    fn is_move(&self) -> bool {
        matches!(self.command.name, "blmove" | "brpoplpush")
    }
}

impl Shared {
    /// Puts a connection behind those that wait for the same keys. All absent databases have one id, so their queues
    /// are named by their numbers.
    fn enqueue(self: &Arc<Self>, call: &Call) -> Waiter {
        let keys = if call.database == self.databases.absent() {
            [Key { database: call.database, name: call.selected.to_string().into() }].into()
        } else {
            call.sources()
        };
        Waiter::new(self, keys, call.command.name.starts_with("bz"))
    }

    /// Runs a command that waits, if there is anything at its keys: a look costs less than what may write. `None` if
    /// the client has left by then.
    async fn look(self: &Arc<Self>, call: &Call, has_left: impl FnOnce() -> bool) -> Option<Reply> {
        let Some(look) = call.look() else { return Some(Reply::NilArray) };
        let (reply, is_there) = match self.await_placement(self.run_one_call(look).await).await {
            Reply::Integer(0) => return Some(Reply::NilArray),
            Reply::Integer(_) => {
                if has_left() {
                    return None;
                }
                (self.run_one_call(call.clone()).await, true)
            }
            refused => (refused, false),
        };
        Some(match &reply {
            // What holds something else may hold elements later; but an element that has nowhere to go is an error.
            Reply::Error(text) if text.starts_with("WRONGTYPE") && !(is_there && call.is_move()) => Reply::NilArray,
            _ => reply,
        })
    }

    /// Returns the reply of a look. If there is an element, first waits for a timestamp, which the write will need too.
    async fn await_placement(&self, look: Reply) -> Reply {
        match look {
            Reply::Integer(1..) => self.gateway.client().timestamp().await.map_or_else(|it| self.failed(&it), |_| look),
            _ => look,
        }
    }

    async fn run_one_call(self: &Arc<Self>, call: Call) -> Reply {
        Budget::new().run(self.run(&[call])).await.pop().unwrap_or(Reply::NilArray)
    }
}
