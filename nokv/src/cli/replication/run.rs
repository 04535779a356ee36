//! `nokv replication start` and `run`: the replicator in the foreground.
//! It prints a line for each event on standard output, and needs no orderly shutdown.

use std::io::Write as _;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use clap::Args;
use nokv_proto::errors;
use nokv_proto::nokvpb::replication_record::Role;
use nokv_replication::{Error, Event, Link, Mode, Setup};
use serde_json::{Value, json};

use super::peer::LinkArgs;
use super::preview::{HIDDEN, failure, raw_keys, shown};
use crate::cli::cluster::placement_calls::said;
use crate::cli::consent::ConsentArgs;
use crate::cli::exit::{Answer, Failure};
use crate::cli::moment::{date_of, parse_age};
use crate::cli::signals::interruption;

const NOT_REPLICATED: [&str; 5] =
    ["raw keys", "named snapshots and feeds", "settings", "backup schedules", "the log backup"];
const NOT_REPLICATED_BELOW_0_4: [&str; 2] = ["users, roles and tokens", "keyspace names"];
const UNFINISHED: &str = "the cluster at --peer-addr may be an incomplete standby; fix the cause and run the command \
                          again, or give up with `nokv replication stop` on both clusters";
/// The change feed has passed such timestamps long ago.
const COUNTERS: &str = "the primary refuses writes whose timestamps are not from the cluster";
const SEMI_SYNC: &str = "the mode is semi-synchronous, so commits time out until the standby has caught up; to change \
                         the mode, run `nokv replication mode async`";
/// Failures are printed no more often than this; many requests fail together.
const FAILURE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Args)]
pub(super) struct StartArgs {
    /// Delete the keys of the cluster at --peer-addr, instead of refusing it if it is not empty. If it is the standby
    /// already, copy all keys again
    #[arg(long)]
    overwrite: bool,
    /// Id of the cluster at --peer-addr; needed to overwrite one that seems to have the better data
    #[arg(long, value_name = "ID", requires = "overwrite")]
    confirm_cluster: Option<u64>,
    /// Longest time for which garbage collection on the primary waits for the standby; after that, all keys are copied
    /// again [default: 24h]
    #[arg(long, value_name = "DURATION", value_parser = parse_age)]
    hold_max: Option<Duration>,
    /// Only set replication up, and exit; `nokv replication run` then copies the data
    #[arg(long)]
    no_run: bool,
    #[command(flatten)]
    consent: ConsentArgs,
    #[command(flatten)]
    pub(super) link: LinkArgs,
}

pub(super) async fn start(args: &StartArgs) -> Result<Answer, Failure> {
    let ((first, second), json) = (args.link.sites()?, args.link.cluster.output.json);
    let link = args.confirm_cluster.into_iter().fold(Link::new(first.clone(), second.clone()), Link::confirming);
    let setup = Setup { overwrite: args.overwrite, hold_max: args.hold_max };
    let statuses = [first.status().await?, second.status().await?];
    let is_reversed = statuses[0].record.as_ref().is_some_and(|record| record.role() == Role::Standby);
    let (primary, standby) = if is_reversed { (&second, &first) } else { (&first, &second) };
    let missing = format!("they are missing on {}", standby.name());
    let direction = is_reversed.then(|| format!("{} is the primary; the roles stay as they are", primary.name()));
    let notes = [direction, raw_keys(primary, &missing).await, raw_keys(standby, HIDDEN).await];
    let mut notes = Vec::from_iter(notes.into_iter().flatten());
    if args.consent.shows_preview() {
        let preview = shown(&link.preview_start(setup).await?, Some("keys to discard"), &notes);
        if let Some(answer) = args.consent.confirm(&preview, json)? {
            return Ok(answer);
        }
    }
    link.start_with(setup).await.map_err(|error| failure(error, &[primary, standby], UNFINISHED))?;
    if primary.status().await.is_ok_and(|status| Mode::of(&status.record.unwrap_or_default()) != Mode::Asynchronous) {
        notes.push(SEMI_SYNC.to_owned());
    }
    let mut left_out = NOT_REPLICATED.to_vec();
    if statuses.iter().any(|status| status.lineage.as_ref().is_none_or(|lineage| lineage.current() == 0)) {
        left_out.extend(NOT_REPLICATED_BELOW_0_4);
    }
    let mut text = format!("replication is set up\nnot replicated: {}\nwarning: {COUNTERS}", left_out.join("; "));
    text.extend(notes.iter().map(|note| format!("\nwarning: {note}")));
    let value = json!({ "event": "started", "not_replicated": left_out, "warning": COUNTERS, "notes": notes });
    let answer = said(json, text, &value);
    if args.no_run {
        return Ok(answer);
    }
    print(&answer);
    let remedy = "replication is set up; remove the cause, and run `nokv replication run`";
    replicate(&link, json, |error| failure(error, &[primary, standby], remedy)).await
}

pub(super) async fn run(args: &LinkArgs) -> Result<Answer, Failure> {
    replicate(&args.link()?, args.cluster.output.json, Failure::from).await
}

async fn replicate(link: &Link, json: bool, failed: impl Fn(Error) -> Failure) -> Result<Answer, Failure> {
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
            outcome.map_err(failed)?;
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
        Event::FellBehind => plain(
            "fell_behind",
            "syncing: the standby is behind the primary's safe point; if this repeats, run `nokv replication start` \
             with a higher --hold-max",
        ),
        Event::Waiting => {
            plain("waiting", "waiting: a start, switchover, promotion, rejoin or recovery is in progress")
        }
        Event::Fenced { site } => (
            format!("fenced: the former primary {site} refuses reads and writes"),
            json!({ "event": "fenced", "site": site }),
        ),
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
