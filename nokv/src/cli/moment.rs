//! Moments as people write and read them: a timestamp, an age, a date, or the name of a snapshot.
//! Timestamps are shown with their date.

use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use nokv_client::{Client, Error, ErrorCode, Timestamp};
use nokv_placement::quantity::Quantity;
pub(super) use nokv_server::doctor::words::date_of;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::connect::{ConnectArgs, Timestamps};
use super::conventions::parse_duration;
use super::exit::{Failure, note};

/// What `--at` takes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Moment {
    /// A timestamp, as commands print them.
    Timestamp(Timestamp),
    /// So long before now.
    Ago(Duration),
    /// Milliseconds since 1970.
    Date(u64),
    /// When the snapshot of that name was taken. For a name such as `1h30m`, see [`Moment::resolve`].
    Snapshot(String),
}

impl FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(number) = text.parse() {
            return if number == 0 {
                Err("0 is not a valid timestamp".to_owned())
            } else {
                Ok(Self::Timestamp(Timestamp(number)))
            };
        }
        if text.is_empty() {
            return Err("expected a point in time, such as 10m or 2026-01-31T12:00Z".to_owned());
        }
        let dated = || parse_date(text).map(Self::Date);
        let moment = simple_age(text).map(Self::Ago).or_else(dated);
        Ok(moment.unwrap_or_else(|| Self::Snapshot(text.to_owned())))
    }
}

impl Moment {
    /// Parses the value of a flag that takes no snapshot, so that every duration is an age.
    pub(super) fn parse_time(text: &str) -> Result<Self, String> {
        parse_duration(text).map(Self::Ago).or_else(|_| text.parse())
    }

    /// Whether the cluster's clock is asked for it.
    pub(super) fn timestamps(&self) -> Timestamps {
        match self {
            Self::Timestamp(_) | Self::Snapshot(_) => Timestamps::NotNeeded,
            Self::Ago(_) | Self::Date(_) => Timestamps::Needed,
        }
    }

    /// Its timestamp in this cluster.
    pub(super) async fn version(&self, client: &Client, connect: &ConnectArgs) -> Result<Timestamp, Failure> {
        Ok(self.resolve(client, connect).await?.0)
    }

    /// Its timestamp, and whether it is a time of the clock. A name that is also a duration is an age if the cluster
    /// says that it has no such snapshot.
    pub(super) async fn resolve(&self, client: &Client, connect: &ConnectArgs) -> Result<(Timestamp, bool), Failure> {
        let age = match self {
            Self::Timestamp(timestamp) => return Ok((*timestamp, false)),
            Self::Ago(age) => *age,
            Self::Date(date_ms) => {
                return Ok((client.snapshot_at(UNIX_EPOCH + Duration::from_millis(*date_ms)).await?.version(), true));
            }
            Self::Snapshot(name) => {
                let found = connect.client_of_cluster()?.named_snapshot(name).await;
                match (found, parse_duration(name).ok()) {
                    (Ok(snapshot), _) => return Ok((snapshot.version(), false)),
                    (Err(error), Some(age)) if error.code() == ErrorCode::NotFound => {
                        note(&format!("there is no snapshot {name:?}, so it is read as an age"));
                        age
                    }
                    (Err(error), age) => return Err(failed_lookup(error, name, age)),
                }
            }
        };
        Ok((earlier(client.timestamp().await?, age), true))
    }
}

/// The failure to find the snapshot `name`, which may also be read as `age`.
fn failed_lookup(error: Error, name: &str, age: Option<Duration>) -> Failure {
    match (error, age) {
        (error, _) if error.code() == ErrorCode::HistoryEnded => error.into(),
        (error, Some(age)) => {
            let advice = format!("{name:?} may name a snapshot; for an age, write {}s", age.as_secs().max(1));
            Failure::from(error).with_advice(advice)
        }
        (Error::Refused { reason, .. }, None) => Failure::refused(reason).with_advice(
            "specify a timestamp, an age (10m), a date (2026-01-31T12:00Z) or a snapshot name; \
             see `nokv snapshot list`",
        ),
        (error, None) => error.into(),
    }
}

/// So long before `now`, and before it in any case.
pub(super) fn earlier(now: Timestamp, age: Duration) -> Timestamp {
    let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
    let then = Timestamp::compose(now.physical_ms().saturating_sub(age_ms), now.logical());
    then.min(Timestamp(now.0.saturating_sub(1)))
}

/// A whole number of seconds, minutes, hours or days: the only durations that never name a snapshot, as in release 0.3.
fn simple_age(text: &str) -> Option<Duration> {
    [('s', 1), ('m', 60), ('h', 3_600), ('d', 86_400)].into_iter().find_map(|(unit, seconds)| {
        text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(seconds).map(Duration::from_secs)
    })
}

/// A duration with a unit, in whole seconds.
pub(super) fn parse_age(text: &str) -> Result<Duration, String> {
    Quantity::Seconds.parse_with_unit(text).map(Duration::from_secs).map_err(|what| format!("expected {what}"))
}

/// A date as in RFC 3339, in milliseconds since 1970. Time, seconds and zone may be left out: midnight, 0, UTC.
fn parse_date(text: &str) -> Option<u64> {
    const MIDNIGHT: &str = "T00:00:00";
    let mut date =
        text.strip_suffix(" UTC").unwrap_or(text).replacen(' ', "T", 1).replace(" +", "+").replace(" -", "-");
    let zone_at = date.get(10..)?.find(['Z', 'z', '+', '-']).map_or(date.len(), |at| at + 10);
    let mut zone = date.split_off(zone_at);
    if zone.len() == "+0100".len() && zone.is_ascii() {
        zone.insert(3, ':');
    }
    date.push_str(MIDNIGHT.get(date.len().checked_sub(10)?..).unwrap_or_default());
    date.push_str(if zone.is_empty() { "Z" } else { &zone });
    let date = OffsetDateTime::parse(&date, &Rfc3339).ok()?;
    u64::try_from(date.unix_timestamp_nanos() / 1_000_000).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_a_timestamp_an_age_a_date_or_a_name() {
        const NOON_MS: u64 = 1_769_860_800_000;
        let parse = |text: &str| text.parse::<Moment>();
        assert_eq!(parse("471347273655648257"), Ok(Moment::Timestamp(Timestamp(471_347_273_655_648_257))));
        assert_eq!(parse("10m"), Ok(Moment::Ago(Duration::from_secs(600))));
        let noon = ["2026-01-31T12:00:00Z", "2026-01-31T12:00", "2026-01-31 12:00", "2026-01-31T13:00+01:00"];
        let as_programs_print = ["2026-01-31 12:00:00 UTC", "2026-01-31T13:00:00+0100", "2026-01-31 11:00:00 -0100"];
        for date in noon.into_iter().chain(as_programs_print) {
            assert_eq!(parse(date), Ok(Moment::Date(NOON_MS)), "{date}");
        }
        assert_eq!(parse("2026-01-31T12:00:00.25Z"), Ok(Moment::Date(NOON_MS + 250)));
        assert_eq!(parse("2026-01-31"), Ok(Moment::Date(NOON_MS - 12 * 3_600_000)));
        for name in ["before", "before the move", "2026-01-backup", "2026-13-01", "größe", "m"] {
            assert_eq!(parse(name), Ok(Moment::Snapshot(name.to_owned())));
        }
        for name in ["1h30m", "1.5h", "90 m", " 90m", "5400000ms"] {
            assert_eq!(parse(name), Ok(Moment::Snapshot(name.to_owned())));
            assert_eq!(Moment::parse_time(name), Ok(Moment::Ago(Duration::from_secs(5_400))));
        }
        assert!(parse("0").is_err() && parse("").is_err());
        assert_eq!(date_of(Timestamp::compose(NOON_MS + 999, 7).0), "2026-01-31T12:00:00Z");
    }

    #[test]
    fn ages_have_a_number_and_a_unit() {
        assert_eq!(parse_age("90s"), Ok(Duration::from_secs(90)));
        assert_eq!(parse_age("10m"), Ok(Duration::from_secs(600)));
        assert_eq!(parse_age("2d"), Ok(Duration::from_secs(172_800)));
        for bad in ["", "10", "m", "-1m", "1.5s", "500ms", "10µ", "99999999999999999999s", "999999999999999999d"] {
            assert!(parse_age(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn what_was_lies_before_the_present() {
        let now = Timestamp::compose(1_000_000, 5);
        assert_eq!(earlier(now, Duration::from_secs(1)), Timestamp::compose(999_000, 5));
        assert_eq!(earlier(now, Duration::ZERO), Timestamp(now.0 - 1));
        assert_eq!(earlier(now, Duration::MAX).physical_ms(), 0);
    }
}
