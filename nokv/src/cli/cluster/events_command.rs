//! `nokv cluster events`: the event log, oldest first.
//! It is read backwards from the newest event, a page at a time.

use std::time::{SystemTime, UNIX_EPOCH};

use clap::Args;
use clap::builder::PossibleValuesParser;
use nokv_client::Timestamp;
use nokv_placement::state::{EVENTS_MAX, EventKind};
use nokv_proto::nokvpb::event_log_client::EventLogClient;
use nokv_proto::nokvpb::{Event, ListEventsRequest};
use serde_json::{Value, json};

use crate::cli::exit::{Answer, Failure};
use crate::cli::moment::{Moment, date_of};
use crate::cli::region::args::ClusterArgs;
use crate::cli::table::Table;

/// Events that are shown without `--since` and `--limit`.
const NEWEST: usize = 100;

#[derive(Clone, Debug, Args)]
pub(crate) struct EventsArgs {
    /// Show events of the last period (90s, 10m, 1h, 7d) or since a date (2026-01-31T12:00Z)
    #[arg(long, value_name = "WHEN", value_parser = since_ms)]
    since: Option<u64>,
    /// Show only events of these kinds
    #[arg(long, value_name = "KIND", value_delimiter = ',', value_parser = PossibleValuesParser::new(EventKind::NAMES))]
    kind: Vec<String>,
    /// Show only events about this store
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    store: Option<u64>,
    /// Show only the operators of this region
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
    region: Option<u64>,
    /// Show only the newest N events [default: 100, or all with --since]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

/// The time that `--since` names, in milliseconds since 1970.
fn since_ms(text: &str) -> Result<u64, String> {
    match Moment::parse_time(text) {
        Ok(Moment::Date(date_ms)) => Ok(date_ms),
        Ok(Moment::Ago(age)) => {
            let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().saturating_sub(age);
            Ok(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
        }
        _ => Err("expected a period, such as 90s, 10m, 1h or 7d, or a date, such as 2026-01-31T12:00Z".to_owned()),
    }
}

/// A time in milliseconds since 1970 as a date, to the second.
pub(super) fn date(time_ms: u64) -> String {
    date_of(Timestamp::compose(time_ms, 0).0)
}

pub(super) async fn run(args: &EventsArgs) -> Result<Answer, Failure> {
    let unlimited = if args.since.is_some() { EVENTS_MAX } else { NEWEST };
    let wanted = args.limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(unlimited);
    let placement = args.cluster.placement()?;
    let (mut events, mut has_more) = (Vec::<Event>::new(), true);
    while has_more && events.len() < wanted {
        let filter = ListEventsRequest {
            since_ms: args.since.unwrap_or(0),
            before_sequence: events.first().map_or(0, |oldest| oldest.sequence),
            kinds: args.kind.clone(),
            store_id: args.store.unwrap_or(0),
            region_id: args.region.unwrap_or(0),
            limit: u32::try_from(wanted - events.len()).unwrap_or(u32::MAX),
            ..ListEventsRequest::default()
        };
        let page = placement.ask_new_call(|leader| {
            let request = ListEventsRequest { cluster_id: leader.cluster_id, ..filter.clone() };
            async move { EventLogClient::new(leader.channel()).list_events(request).await }
        });
        let page = page.await?;
        has_more = page.has_more && !page.events.is_empty();
        events.splice(..0, page.events);
    }
    let answer = match args.cluster.output.json {
        true => Answer::json(&events.iter().map(event_json).collect()),
        false => Answer::ok(table(&events)),
    };
    let note = "older events are not shown; see --since and --limit".to_owned();
    Ok(if has_more { answer.with_note(note) } else { answer })
}

fn level(event: &Event) -> &'static str {
    if event.is_warning { "warning" } else { "info" }
}

pub(crate) fn table(events: &[Event]) -> String {
    let mut table = Table::new(&["TIME", "LEVEL", "KIND", "BY", "EVENT"]);
    for it in events {
        table.row([date(it.time_ms), level(it).to_owned(), it.kind.clone(), it.user.clone(), it.message.clone()]);
    }
    table.render()
}

fn event_json(it: &Event) -> Value {
    let id = |id: u64| (id != 0).then_some(id);
    let text = |text: &String| (!text.is_empty()).then(|| text.clone());
    json!({
        "sequence": it.sequence, "time": date(it.time_ms), "time_ms": it.time_ms, "level": level(it), "kind": it.kind,
        "message": it.message, "store_id": id(it.store_id), "region_id": id(it.region_id), "user": text(&it.user),
        "health": text(&it.health),
    })
}
