//! The command line: flags to calls, results to text or JSON, errors to exit codes.
//!
//! ```text
//!   args ──▶ command ──▶ Answer (text, exit) or Failure (text, exit) ──▶ stdout / stderr, exit code
//! ```
//!
//! * `args.rs`: the commands and their shared flags; `exit.rs`: answers, failures and exit codes.
//! * `config_command.rs`, `serve_command.rs`, `tso_command.rs`, `gateway_command.rs`: the topology file; one store; the
//!   timestamp server; other protocols.
//! * `connect.rs`, `client_failure.rs`: a client from flags; its errors as failures with advice.
//! * `read_command.rs`, `write_command.rs`: get, scan, put, delete. `txn_script.rs`, `txn_command.rs`: transactions.
//! * `region_survey.rs`, `regions_command.rs`: who leads what, asked from the stores.
//! * `region_args.rs`, `region_command.rs`, `region_members.rs`, `region_merge.rs`, `region_refill.rs`,
//!   `region_show.rs`: one region, looked at and changed;
//!   `cluster_admin.rs`: all stores, queried and changed.
//! * `find_args.rs`, `placement_calls.rs`: a cluster by one address; what its placement is asked.
//!   `cluster_command.rs`, `store_command.rs`, `operator_command.rs`, `snapshot_command.rs`,
//!   `keyspace_command.rs` (with `keyspace_calls.rs`): the commands that do.
//! * `can_stop.rs`, `stop_verdict.rs`: whether a store can be stopped safely; the evidence, and the decision.
//! * `moment.rs`: `--at`, ages and dates. `gc_command.rs`: the safe point of garbage collection.
//! * `role_command.rs`, `user_command.rs`, `token_command.rs`, `auth_command.rs`: who may do what;
//!   `access_calls.rs`: how placement is asked for it, and how it is changed.
//! * `db_command.rs`: a directory without a server. `cert_command.rs`: certificates, as files.
//! * `bench_command.rs`: the benchmark, which is a crate of its own.
//! * `table.rs`: tables for people. `signals.rs`: SIGINT and SIGTERM. `runtime.rs`: for one thread, or for many.

mod access_calls;
mod args;
mod auth_command;
mod bench_command;
mod can_stop;
mod cert_command;
mod client_failure;
mod cluster_admin;
mod cluster_command;
mod config_command;
mod connect;
mod db_command;
mod exit;
mod find_args;
mod gateway_command;
mod gc_command;
mod keyspace_calls;
mod keyspace_command;
mod moment;
mod operator_command;
mod placement_calls;
mod read_command;
mod region_args;
mod region_command;
mod region_members;
mod region_merge;
mod region_refill;
mod region_show;
mod region_survey;
mod regions_command;
mod role_command;
mod runtime;
mod serve_command;
mod signals;
mod snapshot_command;
mod stop_verdict;
mod store_command;
mod table;
mod token_command;
mod tso_command;
mod txn_command;
mod txn_script;
mod user_command;
mod write_command;

use std::io::Write as _;
use std::process::ExitCode;

use clap::Parser as _;

use self::args::{Cli, Command};
pub use self::exit::{Answer, Exit, Failure};
pub use self::signals::stop_signal;

/// Reads the command line, does what it says, prints the outcome, and returns the process's exit code.
pub fn run() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => return print_usage(&error),
    };
    let json = cli.command.json();
    let outcome = match cli.command {
        Command::Config(args) => config_command::run(&args),
        Command::Serve(args) => serve_command::run(&args),
        Command::Gateway(args) => gateway_command::run(&args),
        Command::Tso(args) => tso_command::run(args),
        Command::Get(args) => read_command::get(&args),
        Command::Scan(args) => read_command::scan(&args),
        Command::Put(args) => write_command::put(&args),
        Command::Delete(args) => write_command::delete(&args),
        Command::Txn(args) => txn_command::run(&args),
        Command::Regions(args) => regions_command::run(&args),
        Command::Region(args) => region_command::run(&args),
        Command::Cluster(args) => cluster_command::run(&args),
        Command::Store(args) => store_command::run(&args),
        Command::Operator(args) => operator_command::run(&args),
        Command::Snapshot(args) => snapshot_command::run(&args),
        Command::Keyspace(args) => keyspace_command::run(&args),
        Command::Gc(args) => gc_command::run(&args),
        Command::Db(args) => db_command::run(&args),
        Command::Cert(args) => cert_command::run(&args),
        Command::Role(args) => role_command::run(&args),
        Command::User(args) => user_command::run(&args),
        Command::Token(args) => token_command::run(&args),
        Command::Auth(args) => auth_command::run(&args),
        Command::Bench(args) => bench_command::run(args),
    };
    print(outcome, json)
}

/// Help and version go to standard output with code 0, mistakes to standard error with 2.
fn print_usage(error: &clap::Error) -> ExitCode {
    if !error.use_stderr() {
        let _ = error.print();
        return Exit::Ok.into();
    }
    let mut words = std::env::args().take_while(|word| word != "--");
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
    // A reader that has gone away (as in `nokv scan | head`) is no error of ours.
    match outcome {
        Ok(answer) => {
            let mut out = std::io::stdout().lock();
            let _ = out.write_all(&answer.text).and_then(|()| out.flush());
            if let Some(note) = answer.note {
                let _ = writeln!(std::io::stderr(), "note: {note}");
            }
            answer.exit.into()
        }
        Err(failure) => {
            // A server's last words are in its log as well.
            let _ = writeln!(std::io::stderr(), "{}", nokv_engine::for_log(&failure.render(json)));
            failure.exit.into()
        }
    }
}
