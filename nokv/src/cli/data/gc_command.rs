//! `nokv gc`: sets the safe point of garbage collection, once. Without placement, whoever wants it to go by itself runs
//! this from time to time; with placement it goes no further than snapshots and services allow.

use std::time::Duration;

use clap::{ArgGroup, Args};
use nokv_client::{Client, Error, InvalidInput, Timestamp};
use serde_json::json;

use crate::cli::connect::{ConnectArgs, Timestamps};
use crate::cli::consent::{ConsentArgs, Preview};
use crate::cli::exit::{Answer, Failure};
use crate::cli::moment::{date_of, earlier, parse_age};

/// Resolves the locks of transactions older than the safe point, then sends the safe point to every region. Reads below
/// it are rejected from then on, and versions that only they could see are removed in the background. The safe point
/// never decreases, and does not pass the oldest named snapshot.
#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("when").required(true))]
pub(crate) struct GcArgs {
    /// New safe point, as a timestamp
    #[arg(long, value_name = "TIMESTAMP", group = "when", value_parser = clap::value_parser!(u64).range(1..))]
    safe_point: Option<u64>,
    /// New safe point, as an age: 90s, 10m, 24h, 7d. Must exceed the duration of every transaction and read
    #[arg(long, value_name = "TIME", group = "when", value_parser = parse_age)]
    before: Option<Duration>,
    #[command(flatten)]
    consent: ConsentArgs,
    #[command(flatten)]
    pub(crate) connect: ConnectArgs,
}

async fn preview(connect: &ConnectArgs, client: &Client, mut safe_point: Timestamp) -> Result<Preview, Failure> {
    let now = client.timestamp().await?;
    if safe_point.is_zero() || safe_point >= now {
        return Err(Error::from(InvalidInput::SafePoint { safe_point, now }).into());
    }
    let (mut preview, placement) = connect.preview("discard old versions".to_owned()).await?;
    if let Some(placement) = placement {
        placement.require_operator().await?;
        let view = placement.view(0).await?;
        let holds = view.holders.iter().map(|it| it.safe_point).chain(view.snapshots.iter().map(|it| it.timestamp));
        let held = holds.fold(safe_point.0, u64::min);
        safe_point = Timestamp(held.max(view.safe_point));
        preview = preview.harmless_if(held <= view.safe_point);
    }
    Ok(preview.item("safe point", safe_point.0).line(format!("oldest readable time: {}", date_of(safe_point.0))))
}

pub(crate) fn run(args: &GcArgs) -> Result<Answer, Failure> {
    let (safe_point, before) = (args.safe_point.map(Timestamp), args.before);
    args.connect.with_client(Timestamps::Needed, async |client: Client| {
        let now = client.timestamp().await?;
        let safe_point = match (safe_point, before) {
            (Some(safe_point), _) => safe_point,
            (None, before) => earlier(now, before.unwrap_or_default()),
        };
        if args.consent.shows_preview() {
            let preview = preview(&args.connect, &client, safe_point).await?;
            if let Some(answer) = args.consent.confirm(&preview, args.connect.output.json)? {
                return Ok(answer);
            }
        }
        let report = client.collect_garbage(safe_point).await.map_err(|error| match error {
            Error::Unavailable { .. } => {
                Failure::from(error).after_change("the safe point may have risen; run the command again")
            }
            error => error.into(),
        })?;
        let held_at = report.safe_point;
        if args.connect.output.json {
            return Ok(Answer::json(&json!({
                "safe_point": held_at.0,
                "asked_for": safe_point.0,
                "regions": report.regions,
                "locks_committed": report.locks_committed,
                "locks_rolled_back": report.locks_rolled_back,
            })));
        }
        let mut text = format!(
            "safe point {} in {} regions; locks of older transactions: {} committed, {} rolled back\nreads before {} \
             are rejected\n",
            held_at.0,
            report.regions,
            report.locks_committed,
            report.locks_rolled_back,
            date_of(held_at.0)
        );
        if held_at < safe_point {
            text.push_str(&format!(
                "the requested safe point was {}, but a named snapshot or a service holds it at {}; see `nokv cluster \
                 status`\n",
                safe_point.0, held_at.0
            ));
        }
        Ok(Answer::ok(text))
    })
}
