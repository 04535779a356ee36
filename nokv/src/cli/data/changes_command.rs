//! `nokv changes`: prints the change feed, a line for each event, until it is interrupted.
//! A named feed is acknowledged only up to what has been read from standard output.

use std::time::{Duration, Instant};

use clap::Args;
use nokv_client::{Change, ChangeEvent, Changes, Client, FeedPosition, NamedFeed, ScanRange, Timestamp, is_reserved};
use nokv_topology::{KeyText, ValueText};
use serde_json::{Value, json};

use super::feed_output::FeedOutput;
use super::read_command::with_base64;
use crate::cli::cluster::placement_calls::said;
use crate::cli::connect::{ConnectArgs, Timestamps};
use crate::cli::exit::{Answer, Failure, note};
use crate::cli::json::line;
use crate::cli::moment::Moment;
use crate::cli::runtime::runtime;
use crate::cli::signals::interruption;

/// Interval between acknowledgements of a named feed.
const ACKNOWLEDGE: Duration = Duration::from_secs(5);
/// Memory for unresolved transactions.
const BUFFER_BYTES_MAX: usize = 1 << 30;
const UNREAD: &str = "some changes were not read from the pipe; the next run repeats them";

#[derive(Clone, Debug, Args)]
pub(crate) struct ChangesArgs {
    /// Show only keys with this prefix
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<KeyText>,
    /// Show the entries of this space instead of plain keys
    #[arg(long, value_name = "NAME")]
    space: Option<String>,
    /// Start after this point in time: a timestamp, an age (10m), a date (2026-01-31T12:00Z) or a snapshot name;
    /// or resume from the position of an event in JSON. Default: the position of --name, or now
    #[arg(long, value_name = "MOMENT")]
    from: Option<Moment>,
    /// Store the position in the cluster under this name, and hold back garbage collection there for 24 hours
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Remove the position of --name and exit
    #[arg(long, requires = "name", conflicts_with_all = ["prefix", "space", "from", "transactions", "no_follow"])]
    forget: bool,
    /// Print whole transactions in commit order, each once; changes are delayed until they are resolved
    #[arg(long)]
    transactions: bool,
    /// Exit after the changes up to now have been printed
    #[arg(long)]
    no_follow: bool,
    #[command(flatten)]
    pub(crate) connect: ConnectArgs,
}

impl ChangesArgs {
    fn prefix(&self) -> &[u8] {
        self.prefix.as_ref().map_or(&[][..], |prefix| prefix.as_bytes())
    }
}

pub(crate) fn run(args: &ChangesArgs) -> Result<Answer, Failure> {
    // This thread blocks while the output is not read. Others must answer keepalives, or a catch-up would start over.
    args.connect.with_client_on(&runtime(2)?, Timestamps::Needed, async |client: Client| {
        let mut named = match &args.name {
            Some(name) => Some(client.named_feed(name).await?),
            None => None,
        };
        if let (Some(named), Some(name)) = (named.take_if(|_| args.forget), &args.name) {
            if !named.exists() {
                return Err(Failure::not_found(format_args!("feed {name:?}")));
            }
            named.remove().await?;
            let json = args.connect.output.json;
            return Ok(said(json, format!("feed {name} removed"), &json!({ "name": name, "removed": true })));
        }
        let now = client.timestamp().await?;
        let (position, is_time) = match &args.from {
            Some(moment) => position_of(moment, &client, &args.connect).await?,
            None => (named.as_ref().and_then(NamedFeed::position).unwrap_or(now).into(), false),
        };
        let from = position.timestamp();
        if from > client.timestamp().await? {
            return Err(Failure::usage(format!("--from {from} is in the future")));
        }
        if let (Some(name), None, None) = (&args.name, &args.from, named.as_ref().and_then(NamedFeed::position)) {
            note(&format!("feed {name} is new or has expired; it starts now"));
        }
        let changes = subscribe(&client, args, from).await?.resuming(position);
        let mut changes = match (&args.from, &named) {
            (None, Some(named)) => changes.named(named),
            _ if is_time => changes.since_date().await?,
            _ => changes,
        };
        // A denied feed must neither hold back garbage collection nor move the stored position.
        if named.is_some() {
            changes.check_permission().await?;
        }
        let mut output = FeedOutput::new(from);
        // A name that is stored again no longer shows the loss, so the invalidation has to be read first.
        if args.from.is_none() && named.as_ref().is_some_and(NamedFeed::may_be_lost) {
            output.write(&lines(&changes.next().await?, position, args)).map_err(|error| unwritten(&error))?;
            if !output.drain().await {
                note(UNREAD);
                return Ok(Answer::ok(""));
            }
        }
        acknowledge(&mut named, from).await?;
        let stop = interruption()?;
        let until = if args.no_follow { now } else { Timestamp::MAX };
        tokio::select! {
            outcome = follow(changes, args, until, &mut named, &mut output) => outcome?,
            _ = stop => {}
        }
        acknowledge(&mut named, output.delivered()).await?;
        Ok(Answer::ok(""))
    })
}

/// The position, and whether it is a time of the clock.
async fn position_of(moment: &Moment, client: &Client, connect: &ConnectArgs) -> Result<(FeedPosition, bool), Failure> {
    match moment {
        Moment::Timestamp(timestamp) => Ok(((*timestamp).into(), false)),
        Moment::Snapshot(text) if text.parse::<FeedPosition>().is_ok() => Ok((text.parse::<FeedPosition>()?, false)),
        _ => {
            let (timestamp, is_time) = moment.resolve(client, connect).await?;
            Ok((FeedPosition::in_history(client.lineage().await?.current(), timestamp), is_time))
        }
    }
}

async fn subscribe(client: &Client, args: &ChangesArgs, from: Timestamp) -> Result<Changes, Failure> {
    let prefix = args.prefix();
    let changes = match &args.space {
        Some(name) => {
            let space = client.existing_space(name).await?;
            space.ok_or_else(|| Failure::not_found(format_args!("space {name:?}")))?.changes(prefix, from)
        }
        None => client.changes(ScanRange::prefix(prefix), from),
    };
    Ok(if args.transactions { changes.in_transactions(BUFFER_BYTES_MAX) } else { changes })
}

/// Prints events until the resolved timestamp reaches `until`, or standard output is closed.
async fn follow(
    mut changes: Changes,
    args: &ChangesArgs,
    until: Timestamp,
    named: &mut Option<NamedFeed>,
    output: &mut FeedOutput,
) -> Result<(), Failure> {
    let mut acknowledged = Instant::now();
    loop {
        let event = match changes.next().await {
            Err(error) if error.is_retryable() && !args.no_follow => {
                note(&format!("{error}; still trying"));
                continue;
            }
            event => event?,
        };
        match output.write(&lines(&event, changes.position(), args)) {
            Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => return Ok(()),
            written => written.map_err(|error| unwritten(&error))?,
        }
        let ChangeEvent::Resolved(resolved) = event else { continue };
        output.resolve(resolved);
        if resolved >= until {
            if named.is_some() && !output.drain().await {
                note(UNREAD);
            }
            return Ok(());
        }
        if acknowledged.elapsed() >= ACKNOWLEDGE {
            acknowledged = Instant::now();
            match acknowledge(named, output.delivered()).await {
                Err(error) if error.is_retryable() => note(&format!("{error}; the position was not stored")),
                outcome => outcome?,
            }
        }
    }
}

async fn acknowledge(named: &mut Option<NamedFeed>, resolved: Timestamp) -> nokv_client::Result<()> {
    match named {
        Some(named) => named.acknowledge(resolved).await,
        None => Ok(()),
    }
}

fn unwritten(error: &std::io::Error) -> Failure {
    Failure::error(format!("failed to write to standard output: {error}"))
}

/// Resolved timestamps are for programs, and are printed only as JSON.
fn lines(event: &ChangeEvent, position: FeedPosition, args: &ChangesArgs) -> String {
    let json = args.connect.output.json;
    let is_shown = |change: &&Change| args.space.is_some() || !is_reserved(&change.key);
    let of_changes = |changes: &[Change]| -> String {
        let one = |change| if json { line(&change_json(change, position)) } else { change_text(change) };
        changes.iter().filter(is_shown).map(one).collect()
    };
    let of_range = |kind: &str, range: &ScanRange, timestamp: &Timestamp| {
        let (start, end) = (KeyText::from_bytes(range.start.as_ref()), KeyText::from_bytes(range.end.as_ref()));
        if json {
            return line(&json!({ "type": kind, "start": start, "end": end, "timestamp": timestamp.0,
                    "position": position.to_string() }));
        }
        format!("{timestamp}\t{kind}\t{start}\t{end}\n")
    };
    match event {
        ChangeEvent::Change(change) => of_changes(std::slice::from_ref(change)),
        ChangeEvent::Transaction(changes) => of_changes(changes),
        ChangeEvent::RangeDeleted { range, timestamp } => of_range("range_deleted", range, timestamp),
        ChangeEvent::Invalidated { range, timestamp } => of_range("invalidated", range, timestamp),
        ChangeEvent::Resolved(resolved) if json => {
            line(&json!({ "type": "resolved", "timestamp": resolved.0, "position": position.to_string() }))
        }
        _ => String::new(),
    }
}

fn change_text(change: &Change) -> String {
    let (timestamp, key) = (change.commit_ts, KeyText::from_bytes(change.key.as_ref()));
    match &change.value {
        Some(value) => format!("{timestamp}\tput\t{key}\t{}\n", ValueText::from_bytes(value.as_ref())),
        None => format!("{timestamp}\tdelete\t{key}\n"),
    }
}

fn change_json(change: &Change, position: FeedPosition) -> Value {
    with_base64(json!({
        "type": if change.value.is_some() { "put" } else { "delete" },
        "key": KeyText::from_bytes(change.key.as_ref()),
        "value": change.value.as_ref().map(|value| ValueText::from_bytes(value.as_ref())),
        "timestamp": change.commit_ts.0,
        "start_ts": change.start_ts.0,
        "expires_at_ms": change.expires_at_ms,
        "position": position.to_string(),
    }))
}
