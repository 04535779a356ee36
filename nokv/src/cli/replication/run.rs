//! `nokv replication start` and `run`: the replicator in the foreground.
//! It prints a line for each event on standard output, and needs no orderly shutdown.

use std::io::Write as _;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use clap::Args;
use nokv_proto::errors;
use nokv_replication::{Event, Link, Setup};
use serde_json::{Value, json};

use super::peer::LinkArgs;
use crate::cli::cluster::placement_calls::said;
use crate::cli::exit::{Answer, Failure};
use crate::cli::moment::{date_of, parse_age};
use crate::cli::signals::interruption;

const NOT_REPLICATED: [&str; 7] = [
    "raw keys",
    "users, roles and tokens",
    "keyspace names",
    "named snapshots and feeds",
    "settings",
    "backup schedules",
    "the log backup",
];
/// The change feed has passed such timestamps long ago.
const COUNTERS: &str = "the primary refuses writes whose timestamps are not from the cluster";
/// Failures are printed no more often than this; many requests fail together.
const FAILURE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Args)]
pub(super) struct StartArgs {
    /// Delete the keys of the cluster at --peer-addr, instead of refusing it if it is not empty
    #[arg(long)]
    overwrite: bool,
    /// Longest time for which garbage collection on the primary waits for the standby; after that, all keys are copied
    /// again [default: 24h]
    #[arg(long, value_name = "DURATION", value_parser = parse_age)]
    hold_max: Option<Duration>,
    /// Only set replication up, and exit; `nokv replication run` then copies the data
    #[arg(long)]
    no_run: bool,
    #[command(flatten)]
    pub(super) link: LinkArgs,
}

pub(super) async fn start(args: &StartArgs) -> Result<Answer, Failure> {
    let (link, json) = (args.link.link()?, args.link.cluster.output.json);
    link.start_with(Setup { overwrite: args.overwrite, hold_max: args.hold_max }).await?;
    let text = format!("replication is set up\nnot replicated: {}\nwarning: {COUNTERS}", NOT_REPLICATED.join("; "));
    let answer =
        said(json, text, &json!({ "event": "started", "not_replicated": NOT_REPLICATED, "warning": COUNTERS }));
    if args.no_run {
        return Ok(answer);
    }
    print(&answer);
    replicate(&link, json).await
}

pub(super) async fn run(args: &LinkArgs) -> Result<Answer, Failure> {
    replicate(&args.link()?, args.cluster.output.json).await
}

async fn replicate(link: &Link, json: bool) -> Result<Answer, Failure> {
    let last_failure = Mutex::new(None::<Instant>);
    let report = |event: Event| {
        if let (Event::Retrying(_), Ok(mut last)) = (&event, last_failure.lock()) {
            if last.is_some_and(|last| last.elapsed() < FAILURE_INTERVAL) {
                return;
            }
            *last = Some(Instant::now());
        }
        if let Some((text, value)) = describe(event) {
            print(&said(json, text, &value));
        }
    };
    let signal = interruption()?;
    tokio::select! {
        _ = signal => Ok(Answer::ok("")),
        outcome = link.run(report) => {
            outcome?;
            let text = "ended: replication was stopped, or the standby was promoted".to_owned();
            Ok(said(json, text, &json!({ "event": "ended" })))
        }
    }
}

fn describe(event: Event) -> Option<(String, Value)> {
    let plain = |name: &str, text: &str| (text.to_owned(), json!({ "event": name }));
    Some(match event {
        Event::Copying { at, keys, bytes } => (
            format!("copying: {keys} keys, {} MiB", bytes >> 20),
            json!({ "event": "copying", "timestamp": at.0, "keys": keys, "bytes": bytes }),
        ),
        Event::Streaming { primary, standby, resolved } => (
            format!("streaming: from {primary} to {standby}, resolved at {}", date_of(resolved.0)),
            json!({ "event": "streaming", "primary": primary, "standby": standby, "resolved_ts": resolved.0 }),
        ),
        Event::RangeChanged => {
            plain("range_changed", "syncing: a key range was deleted or restored on the primary, or had a late commit")
        }
        Event::FellBehind => plain("fell_behind", "syncing: the standby is behind the primary's safe point"),
        Event::Waiting => plain("waiting", "waiting: a start, switchover, promotion or rejoin is in progress"),
        Event::Retrying(error) => {
            let message = errors::plain(&error.to_string()).to_string();
            (
                format!("retrying: {message}"),
                json!({ "event": "retrying", "error": message, "code": error.code().name() }),
            )
        }
        _ => return None,
    })
}

/// Replication goes on if nobody reads the output.
fn print(answer: &Answer) {
    let _ = std::io::stdout().lock().write_all(&answer.text);
}
