//! `nokv shell`: data commands and transactions on one connection, typed at a prompt or read from a script.
//!
//! | file | what |
//! | --- | --- |
//! | `prompt.rs`, `completion.rs`, `history.rs` | lines from a terminal |
//! | `script.rs` | lines from a pipe or a file |
//! | `grammar.rs` | a line as a statement, by the definitions of the command line |
//! | `session.rs`, `transaction.rs` | running a statement; reads and writes between `begin` and `commit` |
//! | `connection.rs` | the client that all statements share |

mod completion;
mod connection;
mod grammar;
mod history;
mod prompt;
mod script;
mod session;
mod transaction;

use std::io::{self, IsTerminal as _};

use clap::Args;

pub(super) use self::connection::Connection;
use self::session::Session;
use super::connect::ConnectArgs;
use super::exit::{Answer, Failure};

/// For the end of `nokv shell --help`.
const DETAILS: &str = "\
The statements get, scan, count, put and delete have the arguments and output of those commands. Statements between
begin and commit form one transaction. Type `help` at the prompt for a list.

If standard input is not a terminal, it is run as a script with one statement per line. The script stops at the first
error, with the exit code of that statement; earlier commits remain. A transaction that is open at the end of a script
is rolled back, and the exit code is 1.

Examples:
  nokv shell --addr 127.0.0.1:20160
  printf 'begin\\nput alice 90\\nput bob 110\\ncommit\\n' | nokv shell --addr 127.0.0.1:20160";

#[derive(Clone, Debug, Args)]
#[command(after_help = DETAILS)]
pub(super) struct ShellArgs {
    /// Do not read or write ~/.nokv_history. That file never contains put statements, invalid lines, or lines that
    /// begin with a space
    #[arg(long)]
    no_history: bool,
    #[command(flatten)]
    pub(super) connect: ConnectArgs,
}

pub(super) fn run(args: &ShellArgs) -> Result<Answer, Failure> {
    let is_terminal = io::stdin().is_terminal();
    let mut session = Session::new(&args.connect, is_terminal)?;
    let outcome = if is_terminal { prompt::run(&mut session, !args.no_history) } else { script::run(&mut session) };
    session.close();
    outcome.map(|()| Answer::ok(""))
}
