//! Runs statements, and tracks whether a transaction is open.
//!
//! As in PostgreSQL, a transaction in which a statement has failed can only be rolled back. Otherwise a pasted block
//! with one mistake would commit a part of its writes.

use std::ops::ControlFlow;
use std::sync::Arc;

use clap::{ArgMatches, FromArgMatches as _};
use nokv_client::{Client, Isolation};
use serde_json::json;

use super::connection::Connection;
use super::grammar::{Control, Statement, means_begin};
use super::transaction::OpenTransaction;
use crate::cli::args::Command;
use crate::cli::cluster::placement_calls::said;
use crate::cli::connect::ConnectArgs;
use crate::cli::exit::{Answer, Failure};
use crate::cli::{consent, dispatch, write_answer};

const ROLL_BACK: &str = "end the transaction with `rollback`";

#[derive(Default)]
enum State {
    #[default]
    Autocommit,
    Open(Box<OpenTransaction>),
    Failed,
}

pub(super) struct Session {
    state: State,
    /// The flags of `nokv shell`, which replace those of each statement.
    connect: ConnectArgs,
    connection: Arc<Connection>,
}

impl Session {
    pub(super) fn new(connect: &ConnectArgs, is_interactive: bool) -> Result<Self, Failure> {
        let (mut connect, connection) = (connect.clone(), Arc::new(Connection::new(connect, is_interactive)?));
        connect.shared = Some(connection.clone());
        Ok(Session { state: State::Autocommit, connect, connection })
    }

    /// Fails unless the cluster responds.
    pub(super) fn check_cluster(&self) -> Result<(), Failure> {
        self.connection.run(async |client: Client| Ok(client.timestamp().await?)).map(drop)
    }

    pub(super) fn prints_json(&self) -> bool {
        self.connect.output.json
    }

    pub(super) fn is_in_transaction(&self) -> bool {
        !matches!(self.state, State::Autocommit)
    }

    pub(super) fn prompt(&self) -> &'static str {
        match self.state {
            State::Autocommit => "nokv> ",
            State::Open(_) => "nokv*> ",
            State::Failed => "nokv!> ",
        }
    }

    /// Runs a parsed line and prints its answer. Breaks after `exit`.
    pub(super) fn execute(
        &mut self,
        line: &str,
        parsed: Result<Statement, Failure>,
    ) -> Result<ControlFlow<()>, Failure> {
        // If the transaction cannot begin, the statements that were typed ahead must not commit one by one.
        let is_begin = means_begin(line);
        let answer = match parsed {
            Ok(Statement::Empty) => Ok(Answer::ok("")),
            Ok(Statement::Help(text)) => Ok(Answer::ok(text)),
            Ok(Statement::Control(Control::Exit)) => return Ok(ControlFlow::Break(())),
            Ok(Statement::Control(Control::Begin { isolation })) => self.begin(isolation),
            Ok(Statement::Control(Control::Commit)) => self.commit(),
            Ok(Statement::Control(Control::Rollback)) => self.rollback(),
            Ok(Statement::Data(matches)) => self.run_command(&matches),
            Err(failure) => Err(failure),
        };
        // The exit code of an answer is ignored: a key that is not found is a result, not an error.
        let printed = answer.and_then(write_answer);
        if printed.is_err() && (self.is_in_transaction() || is_begin) {
            self.state = State::Failed;
        }
        printed.map(|_| ControlFlow::Continue(()))
    }

    /// Rolls back an open transaction, and completes the earlier commits.
    pub(super) fn close(self) {
        self.connection.drain();
    }

    fn begin(&mut self, isolation: Isolation) -> Result<Answer, Failure> {
        if self.is_in_transaction() {
            return Err(Failure::usage("a transaction is already open").with_advice(ROLL_BACK));
        }
        let open = self.connection.run(|client| OpenTransaction::begin(client, isolation))?;
        let start_ts = open.start_ts().0;
        self.state = State::Open(Box::new(open));
        Ok(said(self.prints_json(), format!("began start_ts {start_ts}"), &json!({ "start_ts": start_ts })))
    }

    fn commit(&mut self) -> Result<Answer, Failure> {
        match std::mem::take(&mut self.state) {
            State::Autocommit => Err(no_transaction()),
            State::Failed => {
                Err(Failure::error("the transaction was rolled back, because a statement in it has failed"))
            }
            State::Open(open) => self.connection.run(|_| open.commit(self.prints_json())),
        }
    }

    fn rollback(&mut self) -> Result<Answer, Failure> {
        match std::mem::take(&mut self.state) {
            State::Autocommit => Err(no_transaction()),
            _ => Ok(said(self.prints_json(), "rolled back".to_owned(), &json!({ "rolled_back": true }))),
        }
    }

    fn run_command(&mut self, matches: &ArgMatches) -> Result<Answer, Failure> {
        let mut command = Command::from_arg_matches(matches).map_err(|error| Failure::usage(error.to_string()))?;
        let json = self.prints_json() || command.json();
        let connect = match &mut command {
            Command::Get(args) => &mut args.connect,
            Command::Scan(args) => &mut args.connect,
            Command::Count(args) => &mut args.connect,
            Command::Put(args) => &mut args.connect,
            Command::Delete(args) => &mut args.connect,
            _ => return Err(Failure::usage("this command is not available in the shell")),
        };
        connect.clone_from(&self.connect);
        connect.output.json = json;
        match &mut self.state {
            State::Autocommit => {
                if consent::uses_default_address() {
                    consent::check_address(matches)?;
                }
                dispatch(command)
            }
            State::Open(open) => self.connection.run(|client| open.run(client, &command, matches)),
            State::Failed => Err(Failure::error("a statement in this transaction has failed").with_advice(ROLL_BACK)),
        }
    }
}

fn no_transaction() -> Failure {
    Failure::usage("no transaction is open").with_advice("start a transaction with `begin`")
}
