//! The command line: flags to calls, results to text or JSON, errors to exit codes.
//!
//! ```text
//!   args ──▶ command ──▶ Answer (text, exit) or Failure (text, exit) ──▶ stdout / stderr, exit code
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `args.rs`, `exit.rs` | the commands and their shared flags; answers, failures and exit codes |
//! | `conventions/`, `json.rs` | what the flags, and the JSON, of all commands have in common |
//! | `serve_command.rs`, `tso_command.rs`, `gateway_command.rs` | the servers |
//! | `data/`, `region/`, `cluster/`, `auth/`, `backup/`, `bench_command.rs` | the other commands |
//! | `restore_command.rs`, `recover/` | `nokv restore`; `nokv recover` |
//! | `names.rs` | looking up the names of spaces and buckets |
//! | `shell/` | `nokv shell` |
//! | `job_command.rs` | `nokv job` |
//! | `replication/` | `nokv replication` and `nokv two-way` |
//! | `stats/` | `nokv stats`, `nokv manifest` and `nokv vlog` |
//! | `doctor/` | `nokv doctor`, `nokv health`, `nokv support-bundle` |
//! | `find_args.rs`, `connect.rs`, `client_failure.rs` | finding the cluster; a client; its errors with advice |
//! | `connection_advice.rs` | advice for mistakes in the setup, such as a missing `nokv cluster init` |
//! | `consent.rs` | `--dry-run`, `--yes` and the question before data is discarded |
//! | `reference_command.rs` | shell completions and manual pages |
//! | `moment.rs`, `table.rs` | `--at`, ages and dates; tables |
//! | `open_files.rs` | a server's open file limit, and the part of it that connections get |
//! | `signals.rs`, `runtime.rs` | SIGINT and SIGTERM; the runtime |
//! | `shutdown.rs` | the signals of a node, and the deadline of its shutdown |

mod args;
mod auth;
mod backup;
mod bench_command;
mod client_failure;
mod cluster;
mod connect;
mod connection_advice;
mod consent;
mod conventions;
mod data;
mod doctor;
mod exit;
mod find_args;
mod gateway_command;
mod job_command;
mod json;
mod moment;
mod names;
mod open_files;
mod recover;
mod reference_command;
mod region;
mod replication;
mod restore_command;
mod runtime;
mod serve_command;
mod shell;
mod shutdown;
mod signals;
mod stats;
mod table;
mod tso_command;

use std::io::Write as _;
use std::process::ExitCode;

use clap::FromArgMatches as _;

use self::args::{Cli, Command};
pub(crate) use self::conventions::parse_location;
#[doc(hidden)]
pub use self::conventions::{command, parse};
pub use self::exit::{Answer, Exit, Failure};
pub use self::signals::stop_signal;

/// Reads the command line, does what it says, prints the outcome, and returns the process's exit code.
pub fn run() -> ExitCode {
    let matches = parse(std::env::args_os().collect(), &Vec::from_iter(std::env::vars_os()));
    let (cli, matches) = match matches.and_then(|matches| Ok((Cli::from_arg_matches(&matches)?, matches))) {
        Ok(parsed) => parsed,
        Err(error) => return print_usage(&error),
    };
    let json = cli.command.json();
    let checked = consent::check_address(&matches).and_then(|()| consent::check_location(&matches));
    print(checked.and_then(|()| dispatch(cli.command)), json)
}

fn dispatch(command: Command) -> Result<Answer, Failure> {
    match command {
        Command::Config(args) => cluster::config_command::run(&args),
        Command::Serve(args) => serve_command::run(&args),
        Command::Gateway(args) => gateway_command::run(&args),
        Command::Tso(args) => tso_command::run(args),
        Command::Get(args) => data::read_command::get(&args),
        Command::Scan(args) => data::read_command::scan(&args),
        Command::Put(args) => data::write_command::put(&args),
        Command::Delete(args) => data::delete_command::run(&args),
        Command::Txn(args) => data::txn_command::run(&args),
        Command::Shell(args) => shell::run(&args),
        Command::Export(args) => data::export_command::export(&args),
        Command::Count(args) => data::export_command::count(&args),
        Command::Load(args) => data::load_command::run(&args),
        Command::Changes(args) => data::changes_command::run(&args),
        Command::Space(args) => data::space_command::run(&args),
        Command::Bucket(args) => data::bucket_command::run(&args),
        Command::Locate(args) => data::locate_command::run(&args),
        Command::Regions(args) => region::list_command::run(&args),
        Command::Region(args) => region::command::run(&args),
        Command::Cluster(args) => cluster::cluster_command::run(&args),
        Command::Store(args) => cluster::store_command::run(&args),
        Command::Operator(args) => cluster::operator_command::run(&args),
        Command::Slow(args) => cluster::slow_command::run(&args),
        Command::Snapshot(args) => data::snapshot_command::run(&args),
        Command::Backup(args) => backup::command::run(&args),
        Command::Keyspace(args) => cluster::keyspace_command::run(&args),
        Command::Restore(args) => restore_command::run(&args),
        Command::Job(command) => job_command::run(&command),
        Command::Recover(args) => recover::command::run(&args),
        Command::Replication(args) => replication::command::run(&args),
        Command::TwoWay(args) => replication::two_way::run(&args),
        Command::Doctor(args) => doctor::command::run(&args),
        Command::Health(args) => doctor::health::run(&args),
        Command::SupportBundle(args) => doctor::bundle::run(&args),
        Command::Gc(args) => data::gc_command::run(&args),
        Command::Db(args) => data::db_command::run(&args),
        Command::Stats(args) => stats::command::run(&args),
        Command::Manifest(args) => stats::files::manifest(&args),
        Command::Vlog(args) => stats::files::vlog(&args),
        Command::Cert(args) => auth::cert_command::run(&args),
        Command::Role(args) => auth::role_command::run(&args),
        Command::User(args) => auth::user_command::run(&args),
        Command::Token(args) => auth::token_command::run(&args),
        Command::Auth(args) => auth::auth_command::run(&args),
        Command::Bench(args) => bench_command::run(*args),
        Command::Completions(args) => Ok(reference_command::completions(&args)),
        Command::Man(args) => reference_command::man(&args),
    }
}

/// Help and version go to standard output with code 0, mistakes to standard error with 2.
fn print_usage(error: &clap::Error) -> ExitCode {
    if !error.use_stderr() {
        let _ = error.print();
        return Exit::Ok.into();
    }
    // In a transaction, `--` separates operations, and flags may follow it.
    let is_txn = std::env::args_os().nth(1).is_some_and(|word| word == "txn");
    let mut words = std::env::args_os().take_while(|word| is_txn || word != "--");
    if words.any(|word| word == "--json") {
        // The first part says what is wrong; behind it stand the usage and where to read more.
        let text = error.render().to_string();
        let wrong = text.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
        let failure = Failure::usage(wrong.split_whitespace().collect::<Vec<_>>().join(" "));
        return print(Err(failure), true);
    }
    let _ = error.print();
    Exit::Usage.into()
}

fn print(outcome: Result<Answer, Failure>, json: bool) -> ExitCode {
    match outcome.and_then(write_answer) {
        Ok(exit) => exit.into(),
        Err(failure) => {
            crate::logging::write_last_words(&failure.render(json));
            failure.exit.into()
        }
    }
}

fn write_answer(answer: Answer) -> Result<Exit, Failure> {
    let mut out = std::io::stdout().lock();
    // A reader that has gone away (as in `nokv scan | head`) is no error of ours.
    if let Err(error) = out.write_all(&answer.text).and_then(|()| out.flush())
        && error.kind() != std::io::ErrorKind::BrokenPipe
    {
        let failure = Failure::error(format!("failed to write to standard output: {error}"));
        return Err(failure.after_change("the command has run, but its output is incomplete"));
    }
    if let Some(note) = answer.note {
        exit::note(&note);
    }
    Ok(answer.exit)
}
