//! Durations and sizes as people write them: the one syntax of settings, flags, variables and configuration files.
//! Nothing is rounded: a value that is not a whole number of the unit in which it is kept is an error.

/// Units of durations, in milliseconds, the largest first.
pub(crate) const TIMES: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];
const SIZES: [(&str, u64); 5] = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];
const A_DURATION: &str = "a duration such as 500ms, 90s, 1h30m or 7d";
const A_SIZE: &str = "a size such as 512KiB, 64MiB or 2GiB";

/// The unit in which a duration or a size is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Quantity {
    /// A duration in milliseconds.
    Millis,
    /// A duration in seconds.
    Seconds,
    /// A size in bytes.
    Bytes,
    /// A size in KiB.
    Kib,
    /// A size in MiB.
    Mib,
}

impl Quantity {
    /// The name of the unit, in the plural.
    pub fn name(self) -> &'static str {
        match self {
            Self::Millis => "milliseconds",
            Self::Seconds => "seconds",
            Self::Bytes => "bytes",
            Self::Kib => "KiB",
            Self::Mib => "MiB",
        }
    }

    /// One unit in milliseconds or bytes.
    pub(crate) fn scale(self) -> u64 {
        match self {
            Self::Millis | Self::Bytes => 1,
            Self::Seconds => 1_000,
            Self::Kib => 1 << 10,
            Self::Mib => 1 << 20,
        }
    }

    /// The number of these units in `text`. A whole number without a unit is returned as it is.
    ///
    /// # Errors
    /// The text completes the sentence "expected ...".
    pub fn parse(self, text: &str) -> Result<u64, String> {
        text.trim().parse().or_else(|_| self.parse_with_unit(text))
    }

    /// As [`Self::parse`], but the text must have a unit.
    ///
    /// # Errors
    /// The text completes the sentence "expected ...".
    pub fn parse_with_unit(self, text: &str) -> Result<u64, String> {
        let is_time = matches!(self, Self::Millis | Self::Seconds);
        let syntax = if is_time { A_DURATION } else { A_SIZE };
        let inexact = || format!("a whole number of {}", self.name());
        let (mut rest, mut total, mut previous) = (text.trim(), 0_u128, u64::MAX);
        loop {
            let (number, after) = split_while(rest, |it| it.is_ascii_digit() || it == '.');
            let (unit, after) = split_while(after, char::is_alphabetic);
            let (digits, divisor) = decimal(number).ok_or(syntax)?;
            let scale = if is_time { time_scale(unit)? } else { size_scale(number, unit)? };
            // Only a duration has several parts, and their units descend.
            if scale >= previous || (!is_time && !after.is_empty()) {
                return Err(syntax.to_owned());
            }
            let part = u128::from(digits) * u128::from(scale);
            if !part.is_multiple_of(divisor) {
                return Err(inexact());
            }
            (rest, total, previous) = (after, total + part / divisor, scale);
            if rest.is_empty() {
                break;
            }
        }
        if !total.is_multiple_of(self.scale().into()) {
            return Err(inexact());
        }
        u64::try_from(total / u128::from(self.scale())).map_err(|_| "a smaller value".to_owned())
    }
}

/// A duration in milliseconds, where a number without a unit is in seconds.
///
/// # Errors
/// The text completes the sentence "expected ...".
pub fn millis_or_bare_seconds(text: &str) -> Result<u64, String> {
    match text.trim().parse::<u64>() {
        Ok(seconds) => Quantity::Millis.parse_with_unit(&format!("{seconds}s")),
        Err(_) => Quantity::Millis.parse_with_unit(text),
    }
}

fn split_while(text: &str, belongs: impl Fn(char) -> bool) -> (&str, &str) {
    let (head, rest) = text.split_at(text.find(|it| !belongs(it)).unwrap_or(text.len()));
    (head, rest.trim_start())
}

/// A decimal number as its digits and the power of ten that divides them.
fn decimal(number: &str) -> Option<(u64, u128)> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    Some((format!("{whole}{fraction}").parse().ok()?, 10_u128.checked_pow(fraction.len().try_into().ok()?)?))
}

fn time_scale(unit: &str) -> Result<u64, &'static str> {
    TIMES.iter().find(|(name, _)| *name == unit).map(|(_, scale)| *scale).ok_or(A_DURATION)
}

fn size_scale(number: &str, unit: &str) -> Result<u64, String> {
    let is = |name: &str| {
        !unit.is_empty() && [name, name.trim_end_matches('B')].iter().any(|it| it.eq_ignore_ascii_case(unit))
    };
    for (name, scale) in SIZES {
        if is(name) {
            return Ok(scale);
        }
        // Kubernetes reads G as 10^9, and Docker, systemd and TiKV as 2^30.
        if is(&name.replace('i', "")) {
            return Err(format!("a binary unit, as in {number}{name} ({unit} may mean a power of 1000 or of 1024)"));
        }
    }
    Err(A_SIZE.to_owned())
}
