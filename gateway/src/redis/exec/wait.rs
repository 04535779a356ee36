//! Waiting for an element: the connection runs the command again whenever there may be one. An element is taken only
//! while the other side is there to get it, so it is watched meanwhile.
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
        let (until, first) = (call.deadline(), self.run_single(&mut call, Group::Pipeline).await);
        if !is_nothing(&first) {
            return Ok(Some(first));
        }
        // Whether the login is checked and `call` has its database, in the history of `self.shared`.
        let mut is_bound = !is_unserved(&first);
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
                    let reply = self.run_single(&mut call, Group::Pipeline).await;
                    is_bound = !is_unserved(&reply);
                    if is_bound {
                        waiter = self.shared.enqueue(&call);
                    }
                    reply
                } else if let Err(refused) = self.shared.check_login().await {
                    refused
                } else if call.database == self.shared.databases.absent() {
                    match self.shared.databases.find(self.shared.gateway.client(), call.selected).await {
                        // One at a time, so that they keep their order.
                        Ok(database) if database != call.database && waiter.is_first() => {
                            call.database = database;
                            (waiter, looked) = (self.shared.enqueue(&call), Instant::now());
                            continue;
                        }
                        Ok(_) => Reply::NilArray,
                        Err(error) => self.shared.failed(&error),
                    }
                } else {
                    self.shared.look(&call).await
                };
                if !is_nothing(&reply) {
                    return Ok(Some(reply));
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

    /// Runs a command that waits, if there is anything at its keys: a look costs less than what may write.
    async fn look(self: &Arc<Self>, call: &Call) -> Reply {
        let look = if call.is_move() { "llen" } else { "exists" };
        let Some(command) = by_name(look) else { return Reply::NilArray };
        let keys = call.sources().into_iter().map(|key| key.name);
        let args = std::iter::once(Bytes::from_static(look.as_bytes())).chain(keys).collect();
        let (reply, is_there) = match self.run_one_call(Call { command, args, ..*call }).await {
            Reply::Integer(0) => return Reply::NilArray,
            Reply::Integer(_) => (self.run_one_call(call.clone()).await, true),
            refused => (refused, false),
        };
        match &reply {
            // What holds something else may hold elements later; but an element that has nowhere to go is an error.
            Reply::Error(text) if text.starts_with("WRONGTYPE") && !(is_there && call.is_move()) => Reply::NilArray,
            _ => reply,
        }
    }

    async fn run_one_call(self: &Arc<Self>, call: Call) -> Reply {
        Budget::new().run(self.run(&[call])).await.pop().unwrap_or(Reply::NilArray)
    }
}
