//! Durations and sizes in flags. A flag whose value is named SECONDS, MS, BYTES, KIB or MIB is declared as a plain
//! number, and accepts `1h30m` or `2GiB` through this file.

use std::any::TypeId;
use std::error::Error as _;
use std::time::Duration;

use clap::Arg;
use clap::builder::ValueParser;
use nokv_placement::quantity::{Quantity, millis_or_bare_seconds};

use super::parse_alone;

/// The longest time an operation may be given; a longer one would look like a hang.
const TIMEOUT_MS_MAX: u64 = 3_600_000;

/// Parses `--timeout`. A number without a unit is in seconds.
pub(crate) fn parse_timeout(text: &str) -> Result<Duration, String> {
    match millis_or_bare_seconds(text).map_err(expected)? {
        ms @ 1..=TIMEOUT_MS_MAX => Ok(Duration::from_millis(ms)),
        _ => Err("expected a duration from 1ms to 1h".to_owned()),
    }
}

/// Parses a duration that must have a unit, to the millisecond.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    Quantity::Millis.parse_with_unit(text).map(Duration::from_millis).map_err(expected)
}

fn expected(what: String) -> String {
    format!("expected {what}")
}

/// Converts the value to the flag's unit before the flag's own parser checks it.
pub(super) fn accept(arg: Arg) -> Arg {
    let unit = match arg.get_value_names().and_then(<[_]>::first).map(|name| name.as_str()) {
        Some("SECONDS") => Quantity::Seconds,
        Some("MS") => Quantity::Millis,
        Some("BYTES") => Quantity::Bytes,
        Some("KIB") => Quantity::Kib,
        Some("MIB") => Quantity::Mib,
        _ => return arg,
    };
    let types = [converting::<u32>, converting::<u64>, converting::<usize>, converting::<String>];
    match types.iter().find_map(|converting| converting(&arg, unit)) {
        Some(parser) => arg.value_parser(parser),
        None => arg,
    }
}

/// `None` unless the flag's values have the type `T`.
fn converting<T: Clone + Send + Sync + 'static>(arg: &Arg, unit: Quantity) -> Option<ValueParser> {
    let own = Some(arg.get_value_parser()).filter(|own| own.type_id() == TypeId::of::<T>())?.clone();
    Some(ValueParser::new(move |text: &str| -> Result<T, String> {
        let number = unit.parse(text).map_err(expected)?.to_string();
        let mut parsed = parse_alone(&own, number.as_ref()).map_err(|error| {
            let cause = error.source().map_or_else(|| error.kind().to_string(), ToString::to_string);
            format!("{cause} ({})", unit.name())
        })?;
        parsed.remove_one(super::ALONE).ok_or_else(|| "expected a value".to_owned())
    }))
}
