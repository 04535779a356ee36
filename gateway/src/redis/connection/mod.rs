//! One connection: reads what has come, runs it, and sends the replies together.
//! It ends when the other side does, or when the gateway stops and nothing is left to reply to.
//!
//! | file | what |
//! | --- | --- |
//! | `serve.rs` | accepts connections, and shuts them down gracefully |
//! | `in_memory.rs` | connections of the simulator |
//! | `session.rs`, `log_in.rs` | the state of a connection; `AUTH` and `HELLO` |
//! | `multi.rs` | `MULTI`, `EXEC` and `WATCH` |
//! | `output.rs` | replies that are not sent yet |
//! | `barrier.rs` | commands that wait for all earlier commands of the connection |

pub(super) mod barrier;
pub(super) mod in_memory;
pub(super) mod log_in;
pub(super) mod multi;
mod output;
pub(super) mod serve;
pub(super) mod session;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use nokv_spaces::Database;
use nokv_transport::tls::Peer;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::watch;

use self::output::Output;
use self::serve::Shared;
use self::session::{Context, Session};
use super::commands::ranges::Range;
use super::commands::table::{Action, Command, find};
use super::exec::batcher::{CALL_BYTES_MAX, CALLS_MAX};
use super::exec::call::Call;
use super::protocol::decode::{Decoder, Request};
use super::protocol::reply::Reply;
use crate::limits::Share;

/// Room for what comes next; more is made for longer strings.
pub(super) const READ_BYTES: usize = 16 << 10;
/// Time in which the other side has to send more of a request that it has begun, or take more of its replies.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Requests that are received while the client does not read its replies.
const PIPELINE_BYTES_MAX: usize = 128 << 20;
/// Size of a buffer above which it is released after use.
const KEPT_BYTES_MAX: usize = 64 << 10;

/// A socket, or a pipe of the simulator.
pub(super) type Stream = Box<dyn Duplex>;

pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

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
    /// Replies in order; `None` for the commands that are yet to run, which are `calls`.
    replies: Vec<Option<Reply>>,
    calls: Vec<Call>,
    call_bytes: usize,
    output: Output,
}

impl Connection {
    pub(super) fn new(shared: Arc<Shared>, session: Session, peer: Option<Arc<Peer>>) -> Self {
        let (replies, calls, output) = (Vec::new(), Vec::new(), Output::default());
        let share = shared.share(&session);
        let home = shared.clone();
        Self { home, share, shared, session, peer, ends: false, replies, calls, call_bytes: 0, output }
    }

    /// Serves it until it ends, or until `stopped` turns true and all that has come is answered.
    pub(super) async fn run(mut self, mut socket: Stream, stopped: &mut watch::Receiver<bool>) {
        // An error of the socket is the other side's going away.
        let _ = self.serve(&mut socket, stopped).await;
        self.shared.sessions.end(&self.session);
    }

    async fn serve(&mut self, socket: &mut Stream, stopped: &mut watch::Receiver<bool>) -> io::Result<()> {
        let (mut decoder, mut input) = (Decoder::default(), BytesMut::new());
        let mut is_input_large = false;
        while !self.ends {
            is_input_large |= input.len() > KEPT_BYTES_MAX;
            decoder.restrict(self.must_authenticate());
            match decoder.next(&mut input) {
                Ok(Some(request)) => {
                    if let Some(call) = self.accept(request).await {
                        self.send(socket, &mut input).await?;
                        let reply = self.wait(call, socket, &mut input, stopped).await?;
                        self.ends = reply.is_none();
                        self.replies.extend(reply.map(Some));
                    }
                    if self.calls.is_empty() || self.replies.len() >= 2 * CALLS_MAX {
                        self.flush().await;
                    }
                    if self.output.is_full() {
                        self.send(socket, &mut input).await?;
                    }
                    continue;
                }
                Ok(None) => {}
                Err(invalid) => {
                    self.replies.push(Some(Reply::error(format!("ERR {invalid}"))));
                    self.ends = true;
                }
            }
            self.flush().await;
            let unread = input.len();
            self.send(socket, &mut input).await?;
            if self.ends || input.len() > unread {
                continue;
            }
            if input.is_empty() && std::mem::take(&mut is_input_large) {
                input = BytesMut::new();
            }
            input.reserve(READ_BYTES);
            // Who has begun a request has to go on with it. Between two of them, a connection may rest for days.
            let is_within = decoder.is_within(&input);
            let read = tokio::select! {
                read = socket.read_buf(&mut input) => read?,
                _ = stopped.wait_for(|stopped| *stopped) => 0,
                () = tokio::time::sleep(SILENCE_MAX), if is_within => 0,
            };
            self.ends = read == 0;
        }
        // The reply to what ended it may still wait.
        self.flush().await;
        self.send(socket, &mut input).await?;
        socket.shutdown().await
    }

    /// Sends the replies that there are, to who takes them.
    async fn send(&mut self, socket: &mut Stream, input: &mut BytesMut) -> io::Result<()> {
        let input_max = if self.must_authenticate() { KEPT_BYTES_MAX } else { PIPELINE_BYTES_MAX };
        self.output.send(socket, (input, input_max), self.share.as_ref()).await
    }

    /// Takes a request. Its reply may come later, with others. Returns a command that may wait: all before it is done.
    async fn accept(&mut self, request: Request) -> Option<Call> {
        if request.first().is_some_and(|name| is_from_a_browser(name)) {
            self.ends = true;
            return None;
        }
        let command = match self.let_in(&request).await {
            Ok(command) => command,
            Err(refused) => {
                let refused = self.session.refuse(&request, refused);
                self.replies.push(Some(refused));
                return None;
            }
        };
        let runs_now = matches!(command.action, Action::BarrierCommand(alone) if alone.runs_within_multi());
        if let Some(queue) = self.session.queue.as_mut().filter(|_| !runs_now) {
            self.replies.push(Some(queue.push(command, request)));
            return None;
        }
        match command.action {
            Action::Session(run) => {
                let reply = run(&mut Context { session: &mut self.session, shared: &self.shared }, &request);
                self.replies.push(Some(reply));
            }
            Action::Entries(_) | Action::Script(_) => match self.call(command, request).await {
                Ok(call) => {
                    self.call_bytes += call.bytes();
                    self.calls.push(call);
                    self.replies.push(None);
                    if self.calls.len() >= CALLS_MAX || self.call_bytes >= CALL_BYTES_MAX {
                        self.flush().await;
                    }
                }
                Err(refused) => self.replies.push(Some(refused)),
            },
            Action::Waits(_) => {
                self.flush().await;
                match self.call(command, request).await {
                    Ok(call) => return Some(call),
                    Err(refused) => self.replies.push(Some(refused)),
                }
            }
            Action::Range(range) => {
                self.flush().await;
                let reply = match self.call(command, request).await {
                    Ok(call) => self.run_range(range, &call).await,
                    Err(refused) => refused,
                };
                self.replies.push(Some(reply));
            }
            Action::BarrierCommand(alone) => {
                self.flush().await;
                let reply = self.run_alone(alone, request).await;
                self.replies.push(Some(reply));
            }
        }
        None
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
        self.admit(command).await.map(|()| command)
    }

    /// The database that is selected.
    pub(super) async fn database(&self) -> Result<Database, Reply> {
        self.shared.check_login().await?;
        let client = self.shared.gateway.client();
        self.shared.databases.open(client, self.session.database).await.map_err(|error| self.shared.failed(&error))
    }

    /// A command on the database that is selected, unless one of its keys is too long.
    pub(super) async fn call(&self, command: &'static Command, args: Request) -> Result<Call, Reply> {
        let database = self.database().await?;
        Call::new(command, args, database, self.shared.limits.key_bytes)
    }

    async fn run_range(&self, range: Range, call: &Call) -> Reply {
        self.shared.run_range(range, call).await.unwrap_or_else(|error| self.shared.failed(&error))
    }

    /// Runs what has come, and puts its replies into the output.
    async fn flush(&mut self) {
        if let Some(last) = self.calls.last() {
            self.session.show(last.command.name);
            self.call_bytes = 0;
            let outcomes = self.shared.run(std::mem::take(&mut self.calls)).await;
            let waiting = self.replies.iter_mut().filter(|reply| reply.is_none());
            waiting.zip(outcomes).for_each(|(reply, outcome)| *reply = Some(outcome));
        }
        for reply in self.replies.drain(..).flatten() {
            self.output.push(reply, self.session.protocol);
        }
    }
}

/// A page in a browser that sends a form to this port must not write anything.
fn is_from_a_browser(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
}
