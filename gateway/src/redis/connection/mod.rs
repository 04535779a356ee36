//! One connection: reads what has come, runs it, and sends the replies together.
//! It ends when the other side does, or when the gateway stops and nothing is left to reply to.
//!
//! | file | what |
//! | --- | --- |
//! | `serve.rs` | accepts connections, and shuts them down gracefully |
//! | `in_memory.rs` | connections of the simulator |
//! | `session.rs`, `log_in.rs` | the state of a connection; `AUTH` and `HELLO` |
//! | `multi.rs` | `MULTI`, `EXEC` and `WATCH` |
//! | `input.rs`, `output.rs` | requests that are not answered yet; replies that are not sent yet |
//! | `run.rs` | runs the collected commands within the byte budget |
//! | `resend.rs` | keeps clients from resending a pipeline of which a part may be applied |
//! | `bind.rs` | looks up their databases, in the cluster's current history |
//! | `barrier.rs` | commands that wait for all earlier commands of the connection |

pub(super) mod barrier;
pub(super) mod bind;
pub(super) mod in_memory;
pub(super) mod input;
pub(super) mod log_in;
pub(super) mod multi;
mod output;
mod resend;
mod run;
pub(super) mod serve;
pub(super) mod session;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nokv_spaces::AccountId;
use nokv_transport::connections::Requests;
use nokv_transport::tls::Peer;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio::time::timeout;

use self::bind::Group;
use self::input::Input;
use self::output::Output;
use self::resend::{Pipeline, ReadOnly};
use self::serve::Shared;
use self::session::{Context, Session};
use super::commands::server_commands::wants_section;
use super::commands::table::{Action, Command, find};
use super::exec::call::Call;
use super::exec::lanes::{CALL_BYTES_MAX, CALLS_MAX};
use super::protocol::decode::{Request, memory_of};
use super::protocol::reply::Reply;
use crate::limits::Share;
use crate::limits::budget::{Budget, NO_INPUT_MEMORY};

/// Time in which the other side has to send more of a request that it has begun, or take more of its replies.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// How long `INFO` and `ROLE` wait for the cluster to tell its role.
const ROLE_WAIT_MAX: Duration = Duration::from_millis(200);
/// How long `INFO` then waits for the numbers of keys.
const COUNTS_WAIT_MAX: Duration = Duration::from_secs(1);
/// Time for which input is discarded after the last reply.
const LINGER_MAX: Duration = Duration::from_secs(1);
/// Requests that are received while the client does not read its replies.
const PIPELINE_BYTES_MAX: usize = 128 << 20;
/// Size of a buffer above which it is released after use.
const KEPT_BYTES_MAX: usize = 64 << 10;

/// A socket, or a pipe of the simulator.
pub(super) type Stream = Box<dyn Duplex>;

pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// A client's socket, and what was received from it.
struct Wire {
    socket: Stream,
    input: Input,
    requests: Requests,
}

/// The state of a connection.
pub(super) struct Connection {
    pub(super) shared: Arc<Shared>,
    /// What it has without a login.
    pub(super) home: Arc<Shared>,
    pub(super) session: Session,
    /// Who is at its other end, as far as TLS says so.
    pub(super) peer: Option<Arc<Peer>>,
    /// What it may ask for, if there is a limit.
    pub(super) share: Option<Share>,
    /// True once it is to end, after the replies that it has.
    pub(super) ends: bool,
    /// A command was not served, so those that begin within so many received bytes must not use the database.
    failed_until: Option<usize>,
    read_only: Option<ReadOnly>,
    pipeline: Pipeline,
    /// Replies in order; `None` for the commands that are yet to run, which are `calls`.
    replies: Vec<Option<Reply>>,
    calls: Vec<Call>,
    /// Memory of `calls` and `replies`.
    call_bytes: usize,
    /// Memory of the session's watched keys, if it has any.
    watched_bytes: usize,
    output: Output,
}

impl Connection {
    pub(super) fn new(shared: Arc<Shared>, session: Session, peer: Option<Arc<Peer>>) -> Self {
        let (replies, calls, output) = (Vec::new(), Vec::new(), Output::default());
        let share = shared.share(&session);
        let home = shared.clone();
        Self {
            home,
            share,
            shared,
            session,
            peer,
            ends: false,
            failed_until: None,
            read_only: None,
            pipeline: Pipeline::default(),
            replies,
            calls,
            call_bytes: 0,
            watched_bytes: 0,
            output,
        }
    }

    /// Serves it until it ends, or until `stopped` turns true and all that has come is answered.
    pub(super) async fn run(mut self, socket: Stream, requests: Requests, stopped: &mut watch::Receiver<bool>) {
        let mut wire = Wire { socket, input: Input::new(), requests };
        // An error of the socket is the other side's going away.
        let served = self.serve(&mut wire, stopped).await;
        self.shared.sessions.end(&self.session);
        if served.is_ok() {
            // Closing a socket to which the client still writes resets the connection. The client then discards the
            // replies that it has not read, and may resend commands that were executed.
            let _ = tokio::time::timeout(LINGER_MAX, tokio::io::copy(&mut wire.socket, &mut tokio::io::sink())).await;
        }
    }

    async fn serve(&mut self, wire: &mut Wire, stopped: &mut watch::Receiver<bool>) -> io::Result<()> {
        let mut in_progress = None;
        while !self.ends {
            wire.input.keep(self.pending_bytes());
            match wire.input.next(self.must_authenticate()) {
                Ok(Some(request)) => {
                    self.pipeline.commands += 1;
                    if let Some(call) = self.accept(request, wire).await? {
                        self.send(wire).await?;
                        let reply = self.wait(call, &mut wire.socket, &mut wire.input, stopped).await?;
                        self.ends |= reply.is_none();
                        self.replies.extend(reply.map(Some));
                    }
                    if matches!(self.replies.last(), Some(Some(reply)) if reply.ends_pipeline()) {
                        self.fail_pipeline(wire);
                    }
                    let is_full = self.calls.len() >= CALLS_MAX || self.call_bytes >= CALL_BYTES_MAX;
                    if is_full || self.calls.is_empty() || self.replies.len() >= 2 * CALLS_MAX {
                        self.flush(wire).await?;
                    }
                    self.failed_until
                        .take_if(|until| wire.input.received_bytes() - wire.input.unread_bytes() >= *until);
                    self.read_only.take_if(|refusal| refusal.is_over());
                    continue;
                }
                Ok(None) => {}
                Err(invalid) => self.end_with(format!("ERR {invalid}")),
            }
            let unread = wire.input.unread_bytes();
            self.pipeline.is_decoded = true;
            self.flush(wire).await?;
            self.pipeline.is_decoded = false;
            self.send(wire).await?;
            if self.ends || wire.input.unread_bytes() > unread {
                continue;
            }
            wire.input.keep(self.pending_bytes());
            // Who has begun a request has to go on with it. Between two of them, a connection may rest for days.
            let is_within = wire.input.is_within();
            if !is_within {
                drop(in_progress.take());
                self.failed_until = None;
                self.pipeline = Pipeline::after(&wire.input);
            }
            let read = tokio::select! {
                biased;
                _ = stopped.wait_for(|stopped| *stopped) => Ok(0),
                read = wire.input.receive(&mut wire.socket) => read,
                () = tokio::time::sleep(SILENCE_MAX), if is_within => Ok(0),
            };
            self.read_only.take_if(|refusal| !is_within && refusal.is_over());
            in_progress = in_progress.or_else(|| wire.requests.begin());
            if in_progress.is_none() {
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
            match read {
                Err(error) if error.kind() == io::ErrorKind::OutOfMemory => {
                    self.end_with(format!("TRYAGAIN {NO_INPUT_MEMORY}"));
                }
                read => self.ends = read? == 0,
            }
        }
        // The reply to what ended it may still wait.
        self.flush(wire).await?;
        self.send(wire).await?;
        wire.socket.shutdown().await
    }

    fn end_with(&mut self, error: String) {
        self.replies.push(Some(Reply::error(error)));
        self.ends = true;
    }

    /// The memory of the commands and keys that it keeps for later.
    fn pending_bytes(&self) -> usize {
        let watched_bytes = if self.session.watched.is_empty() { 0 } else { self.watched_bytes };
        self.call_bytes + watched_bytes + self.session.queue.as_ref().map_or(0, |queue| queue.bytes)
    }

    /// Sends the replies that there are, to who takes them.
    async fn send(&mut self, wire: &mut Wire) -> io::Result<()> {
        let input_max = if self.must_authenticate() { KEPT_BYTES_MAX } else { PIPELINE_BYTES_MAX };
        self.output.send(&mut wire.socket, (&mut wire.input, input_max), self.share.as_ref()).await
    }

    /// Takes a request. Its reply may come later, with others. Returns a command that may wait: all before it is done.
    async fn accept(&mut self, request: Request, wire: &mut Wire) -> io::Result<Option<Call>> {
        if request.first().is_some_and(|name| is_from_a_browser(name)) {
            self.ends = true;
            return Ok(None);
        }
        let command = match self.let_in(&request).await {
            Ok(command) => command,
            Err(refused) => {
                let refused = self.session.refuse(&request, refused);
                self.replies.push(Some(refused));
                return Ok(None);
            }
        };
        self.shared.gateway.metrics().count_redis(command.name);
        let runs_now = matches!(command.action, Action::BarrierCommand(alone) if alone.runs_within_multi());
        if let Some(queue) = self.session.queue.as_mut().filter(|_| !runs_now) {
            self.replies.push(Some(queue.push(command, request)));
            return Ok(None);
        }
        match command.action {
            Action::Session(run) => {
                self.follow_history();
                let reply = run(&mut Context { session: &mut self.session, shared: &self.shared }, &request);
                self.call_bytes += memory_of(&request) + reply.memory();
                self.replies.push(Some(reply));
            }
            Action::Entries(_) | Action::Script(_) => match self.call(command, request) {
                Ok(call) => {
                    self.call_bytes += memory_of(&call.args);
                    self.calls.push(call);
                    self.replies.push(None);
                }
                Err(refused) => self.replies.push(Some(refused)),
            },
            // In a box, so that the future of every other request stays small.
            Action::Waits(_) | Action::Range(_) | Action::BarrierCommand(_) => {
                return Box::pin(self.accept_behind_all(command, request, wire)).await;
            }
        }
        Ok(None)
    }

    /// As [`Connection::accept`], for a command that runs only when all before it are done.
    async fn accept_behind_all(
        &mut self,
        command: &'static Command,
        request: Request,
        wire: &mut Wire,
    ) -> io::Result<Option<Call>> {
        self.flush(wire).await?;
        let reply = if let Action::BarrierCommand(alone) = command.action {
            Budget::new().run(self.run_alone(alone, request)).await
        } else {
            match (self.call(command, request), command.action) {
                (Ok(mut call), Action::Range(range)) => self.run_single(&mut call, Group::Range(range)).await,
                (Ok(call), _) => return Ok(Some(call)),
                (Err(refused), _) => refused,
            }
        };
        self.replies.push(Some(reply));
        Ok(None)
    }

    /// The command that a request names, unless it must not be run, or not now.
    async fn let_in(&mut self, request: &Request) -> Result<&'static Command, Reply> {
        let taken = self.share.as_ref().map_or(Ok(()), Share::take);
        let command = find(request).map_err(Reply::error)?;
        if let Err(wait) = taken
            && command.waits_for_share()
        {
            return Err(Reply::error(format!("THROTTLED retry in {} ms", wait.ms())));
        }
        // Only now: a value larger than a second's share would never get in, and each attempt would cost the next one.
        let bytes = request.iter().map(Bytes::len).sum();
        self.share.iter().for_each(|share| share.use_up(bytes));
        self.admit(command).await?;
        if matches!(command.name, "info" | "role" | "client|list") {
            Box::pin(self.prepare_description(command, request)).await?;
        }
        Ok(command)
    }

    /// Asks the cluster for what a command needs to describe the gateway, since the command itself cannot wait.
    async fn prepare_description(&mut self, command: &Command, request: &Request) -> Result<(), Reply> {
        self.follow_history();
        let (shared, client) = (&self.shared, self.shared.gateway.client());
        if command.name == "client|list" {
            // A grant on a bucket lets its user name the account, but not see the account's databases or connections.
            if shared.databases.account() != AccountId::NONE {
                shared.databases.find(client, self.session.database).await.map_err(|error| shared.failed(&error))?;
            }
            return Ok(());
        }
        // The answer tells whether the cluster is a standby. Without one, the last known role and numbers are shown.
        let is_available = matches!(timeout(ROLE_WAIT_MAX, client.timestamp()).await, Ok(Ok(_)));
        self.follow_history();
        if command.name == "info"
            && wants_section(request, "keyspace")
            && let Some(refreshing) = self.shared.refresh_counts()
            && is_available
        {
            let _ = timeout(COUNTS_WAIT_MAX, refreshing).await;
        }
        Ok(())
    }

    /// A command on the database that is selected, unless one of its keys is too long, or an earlier command of the
    /// pipeline was not served.
    pub(super) fn call(&self, command: &'static Command, args: Request) -> Result<Call, Reply> {
        self.check_pipeline(command)?;
        let call = Call::new(command, args, self.shared.databases.absent(), self.shared.limits.key_bytes)?;
        Ok(Call { selected: self.session.database, ..call })
    }
}

/// A page in a browser that sends a form to this port must not write anything.
fn is_from_a_browser(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
}
