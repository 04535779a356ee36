//! Commands that wait until all before them are done, because they change how the connection goes on.
//! `HELLO` and `RESET` change the protocol's version, `EXEC` the database, `QUIT` everything.

use bytes::Bytes;

use super::Connection;
use super::bind::Group;
use super::multi::{Queue, Watched};
use super::session::Context;
use crate::limits::budget::Budget;
use crate::redis::commands::client_commands::name_it;
use crate::redis::commands::server_commands::REDIS_VERSION;
use crate::redis::commands::table::Action;
use crate::redis::exec::execute::not_executed;
use crate::redis::protocol::decode::Request;
use crate::redis::protocol::number::integer;
use crate::redis::protocol::reply::{Protocol, Reply};

/// Memory of the keys that one connection watches.
const WATCHED_BYTES_MAX: usize = 64 << 20;
const HELLO_UNKNOWN: &str = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO \
                             <proto> AUTH <user> <pass> option can be used to authenticate the client and select the \
                             RESP protocol version at the same time";

/// A command that waits for all earlier ones, because it changes the state of the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BarrierCommand {
    Auth,
    Hello,
    Quit,
    Reset,
    Multi,
    Exec,
    Discard,
    Watch,
    Unwatch,
}

impl BarrierCommand {
    /// Whether it may be sent by who is not known yet: it may say who that is, or end the connection.
    pub(crate) fn is_for_everybody(self) -> bool {
        matches!(self, Self::Auth | Self::Hello | Self::Quit | Self::Reset)
    }

    /// Whether it is run at once between `MULTI` and `EXEC`, and not with the others.
    pub(crate) fn runs_within_multi(self) -> bool {
        !matches!(self, Self::Unwatch)
    }
}

impl Connection {
    pub(crate) async fn run_alone(&mut self, command: BarrierCommand, args: Request) -> Reply {
        let session = &mut self.session;
        match command {
            BarrierCommand::Auth => self.auth(&args).await,
            BarrierCommand::Hello => self.hello(&args).await.map_or_else(|refused| refused, |()| self.greeting()),
            BarrierCommand::Quit => {
                self.ends = true;
                Reply::OK
            }
            BarrierCommand::Reset => {
                session.reset();
                self.log_out();
                Reply::Simple("RESET")
            }
            BarrierCommand::Multi if session.queue.is_some() => Reply::error("ERR MULTI calls can not be nested"),
            BarrierCommand::Multi => {
                session.queue = Some(Queue::default());
                Reply::OK
            }
            BarrierCommand::Exec => {
                // Queued commands on the session run before it is known whether the transaction commits.
                let (database, name) = (session.database, session.shown.state.lock().name.clone());
                let started = tokio::time::Instant::now();
                let reply = self.exec().await;
                self.observe(started);
                if !matches!(reply, Reply::Array(_)) {
                    self.session.database = database;
                    self.session.shown.state.lock().name = name;
                }
                reply
            }
            BarrierCommand::Discard if session.queue.is_none() => Reply::error("ERR DISCARD without MULTI"),
            BarrierCommand::Discard | BarrierCommand::Unwatch => {
                session.queue = None;
                session.watched.clear();
                Reply::OK
            }
            BarrierCommand::Watch if session.queue.is_some() => Reply::error("ERR WATCH inside MULTI is not allowed"),
            BarrierCommand::Watch => self.watch(args.get(1..).unwrap_or_default()).await,
        }
    }

    async fn hello(&mut self, args: &[Bytes]) -> Result<(), Reply> {
        if self.session.queue.is_some() {
            return Err(Reply::error("ERR Command not allowed inside a transaction"));
        }
        let protocol = match args.get(1) {
            None => self.session.protocol,
            Some(version) => match integer(version) {
                Some(2) => Protocol::Resp2,
                Some(3) => Protocol::Resp3,
                Some(_) => return Err(Reply::error("NOPROTO unsupported protocol version")),
                None => return Err(Reply::error("ERR Protocol version is not an integer or out of range")),
            },
        };
        let mut rest = args.get(2..).unwrap_or_default();
        while let [word, after @ ..] = rest {
            rest = match (&word.to_ascii_lowercase()[..], after) {
                (b"auth", [user, password, after @ ..]) => {
                    self.log_in(Some(user), password).await?;
                    after
                }
                (b"setname", [name, after @ ..]) => {
                    let context = Context { session: &mut self.session, shared: &self.shared };
                    name_it(&context, name).map_err(Reply::error)?;
                    after
                }
                _ => {
                    let word = String::from_utf8_lossy(word);
                    return Err(Reply::error(format!("ERR Syntax error in HELLO option '{word}'")));
                }
            };
        }
        if self.is_unknown() {
            return Err(self.denied("hello", Reply::error(HELLO_UNKNOWN)));
        }
        self.session.protocol = protocol;
        Ok(())
    }

    fn greeting(&self) -> Reply {
        let id = i64::try_from(self.session.id).unwrap_or(i64::MAX);
        Reply::Map(vec![
            (Reply::text("server"), Reply::text("redis")),
            (Reply::text("version"), Reply::text(REDIS_VERSION)),
            (Reply::text("proto"), Reply::Integer(self.session.protocol as i64)),
            (Reply::text("id"), Reply::Integer(id)),
            (Reply::text("mode"), Reply::text("standalone")),
            (
                Reply::text("role"),
                Reply::text(if self.shared.gateway.client().is_standby() { "replica" } else { "master" }),
            ),
            (Reply::text("modules"), Reply::Array(Vec::new())),
        ])
    }

    async fn watch(&mut self, names: &[Bytes]) -> Reply {
        loop {
            self.follow_history();
            match self.watch_once(names).await {
                Reply::HistoryEnded if self.shared.pin.has_ended() => {}
                reply => return reply,
            }
        }
    }

    async fn watch_once(&mut self, names: &[Bytes]) -> Reply {
        if self.failed_until.is_some() {
            return not_executed();
        }
        if let Err(refused) = self.shared.check_login().await {
            return refused;
        }
        if self.session.watched.is_empty() {
            self.watched_bytes = 0;
        }
        for name in names {
            let bytes = self.watched_bytes + name.len() + size_of::<Watched>();
            if bytes > WATCHED_BYTES_MAX {
                return Reply::error(format!("ERR the watched keys are limited to {WATCHED_BYTES_MAX} bytes"));
            }
            self.watched_bytes = bytes;
            match self.shared.watch(self.session.database, name).await {
                Ok(watched) => self.session.watched.push(watched),
                Err(error) => return self.shared.failed(&error),
            }
        }
        Reply::OK
    }

    async fn exec(&mut self) -> Reply {
        let Some(queue) = self.session.queue.take() else { return Reply::error("ERR EXEC without MULTI") };
        let mut watched = std::mem::take(&mut self.session.watched);
        if queue.is_spoilt {
            return Reply::error("EXECABORT Transaction discarded because of previous errors.");
        }
        let (mut replies, mut calls) = (Vec::with_capacity(queue.len()), Vec::new());
        let mut held = Budget::held();
        for (command, args) in queue.commands {
            let run = match command.action {
                Action::Session(run) => run,
                Action::BarrierCommand(_) => {
                    replies.push(Some(Reply::OK));
                    continue;
                }
                Action::Entries(_) | Action::Waits(_) | Action::Range(_) | Action::Script(_) => {
                    // Not an error of this command: the others must not run without it.
                    if let Err(refused) = self.check_pipeline(command) {
                        return refused;
                    }
                    match self.call(command, args) {
                        Ok(call) => {
                            calls.push(call);
                            replies.push(None);
                        }
                        Err(refused) => replies.push(Some(refused)),
                    }
                    continue;
                }
            };
            let mut context = Context { session: &mut self.session, shared: &self.shared };
            let reply = run(&mut context, &args);
            if let Err(error) = reply.count(&mut held).await {
                return self.shared.failed(&error);
            }
            replies.push(Some(reply));
        }
        match self.run_group(&mut calls, Group::Exec(&mut watched)).await.map(|mut replies| replies.pop()) {
            Ok(Some(Reply::Array(outcomes))) => {
                let mut outcomes = outcomes.into_iter();
                let reply = |known: Option<Reply>| known.or_else(|| outcomes.next()).unwrap_or(Reply::Nil);
                Reply::Array(replies.into_iter().map(reply).collect())
            }
            Ok(other) => other.unwrap_or(Reply::NilArray),
            Err(failed) => failed,
        }
    }
}
