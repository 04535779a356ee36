//! Numbers as Redis reads and writes them: integers of 64 bits without decoration, and decimal fractions.
//! Fractions are added exactly as far as 17 places reach, so that 0.1 and 0.2 are 0.3.

use std::ops::RangeInclusive;

use crate::redis::exec::view::Stop;

/// The integer that `text` is: no plus sign, no space, no leading zero.
pub(crate) fn integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let is_plain = digits.first().is_some_and(|first| (b'1'..=b'9').contains(first)) || text == b"0";
    std::str::from_utf8(text).ok()?.parse().ok().filter(|_| is_plain)
}

/// Checks that an integer is in a range.
pub(crate) fn within(number: i64, range: RangeInclusive<i64>) -> Result<(), Stop> {
    let (min, max) = (range.start(), range.end());
    let refused = || Stop::error(format!("ERR value is out of range, value must between {min} and {max}"));
    range.contains(&number).then_some(()).ok_or_else(refused)
}

/// The float that `text` is, infinite ones included if they are spelt so. Overflow and underflow to zero are refused.
pub(crate) fn float(text: &[u8]) -> Option<f64> {
    let number: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    let mut mantissa = text.iter().take_while(|byte| !byte.eq_ignore_ascii_case(&b'e'));
    let is_lost = (number.is_infinite() || number == 0.0) && mantissa.any(|byte| (b'1'..=b'9').contains(byte));
    (!number.is_nan() && !is_lost).then_some(number)
}

/// A float in as few digits as name it, with an exponent where C's `%g` has one.
pub(crate) fn float_text(number: f64) -> String {
    if number.is_infinite() {
        return if number > 0.0 { "inf" } else { "-inf" }.to_owned();
    }
    if number == 0.0 || (1e-4..1e17).contains(&number.abs()) {
        return number.to_string();
    }
    let text = format!("{number:e}");
    match text.split_once('e') {
        Some((digits, exponent)) => {
            let (sign, exponent) = exponent.strip_prefix('-').map_or(('+', exponent), |exponent| ('-', exponent));
            format!("{digits}e{sign}{exponent:0>2}")
        }
        None => text,
    }
}

/// Places behind the point.
const PLACES: u32 = 17;
const ONE: i128 = 10_i128.pow(PLACES);

/// A number that may have a fraction.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Number {
    /// In units of the last place.
    Exact(i128),
    /// Too large or too fine for that.
    Float(f64),
}

impl Number {
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        exact(std::str::from_utf8(text).ok()?).map(Self::Exact).or_else(|| float(text).map(Self::Float))
    }

    /// The sum; `None` if it is no number or infinite.
    pub(crate) fn plus(self, other: Self) -> Option<Self> {
        if let (Self::Exact(one), Self::Exact(other)) = (self, other)
            && let Some(sum) = one.checked_add(other)
        {
            return Some(Self::Exact(sum));
        }
        Some(self.float() + other.float()).filter(|sum| sum.is_finite()).map(Self::Float)
    }

    pub(crate) fn is_infinite(self) -> bool {
        self.float().is_infinite()
    }

    pub(crate) fn float(self) -> f64 {
        match self {
            Self::Exact(units) => units as f64 / ONE as f64,
            Self::Float(number) => number,
        }
    }

    /// Its digits, without an exponent and without zeros at the end.
    pub(crate) fn text(self) -> String {
        let units = match self {
            Self::Exact(units) => units,
            Self::Float(number) if number.abs() >= 1.0 => return format!("{number}"),
            // The shortest digits, unless they go beyond the last place.
            Self::Float(number) => exact(&number.to_string()).or_else(|| exact(&format!("{number:.17}"))).unwrap_or(0),
        };
        let sign = if units < 0 { "-" } else { "" };
        let (whole, fraction) = (units.unsigned_abs() / ONE.unsigned_abs(), units.unsigned_abs() % ONE.unsigned_abs());
        let text = format!("{sign}{whole}.{fraction:017}");
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    }
}

/// The number in units of the last place, if it has no more places and fits.
fn exact(text: &str) -> Option<i128> {
    let (is_negative, text) = match text.strip_prefix('-') {
        Some(text) => (true, text),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let (digits, exponent) = match text.split_once(['e', 'E']) {
        Some((digits, exponent)) => (digits, exponent.parse::<i32>().ok()?),
        None => (text, 0),
    };
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let all = [whole, fraction].concat();
    if all.is_empty() || !all.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let places = i32::try_from(PLACES).ok()?.checked_add(exponent)?.checked_sub(i32::try_from(fraction.len()).ok()?)?;
    let factor = 10_i128.checked_pow(u32::try_from(places).ok()?)?;
    let units = all.parse::<i128>().ok()?.checked_mul(factor)?;
    Some(if is_negative { -units } else { units })
}

/// How many elements are asked for: none at least.
pub(crate) fn count_of<T: TryFrom<i64>>(text: &[u8]) -> Result<T, Stop> {
    let count = integer(text).filter(|count| *count >= 0).and_then(|count| T::try_from(count).ok());
    count.ok_or(Stop::error("ERR value is out of range, must be positive"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_written_in_one_way_only() {
        for (text, number) in
            [("0", 0), ("-1", -1), ("9223372036854775807", i64::MAX), ("-9223372036854775808", i64::MIN)]
        {
            assert_eq!(integer(text.as_bytes()), Some(number));
        }
        for text in ["", "-", "+1", " 1", "1 ", "01", "-0", "1.0", "9223372036854775808", "1e3", "a"] {
            assert_eq!(integer(text.as_bytes()), None, "{text:?}");
        }
    }

    #[test]
    fn floats_are_written_as_in_c() {
        for (number, text) in [
            (3.0, "3"),
            (-0.5, "-0.5"),
            (1e16, "10000000000000000"),
            (1e17, "1e+17"),
            (1.5e-7, "1.5e-07"),
            (f64::MAX, "1.7976931348623157e+308"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            assert_eq!(float_text(number), text);
        }
    }

    #[test]
    fn fractions_add_as_people_do() {
        for (one, other, sum) in [
            ("0.1", "0.2", "0.3"),
            ("10.50", "0.1", "10.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("1", "-1.1", "-0.1"),
            ("17179869184", "1.5", "17179869185.5"),
            ("3", "-3", "0"),
            ("1e30", "1", "1000000000000000000000000000000"),
        ] {
            let number = |text: &str| Number::parse(text.as_bytes()).unwrap();
            assert_eq!(number(one).plus(number(other)).unwrap().text(), sum);
        }
        assert_eq!(Number::parse(b"+inf").unwrap().plus(Number::Exact(0)), None);
        for text in ["", " 1", "1 ", "nan", "1.2.3", "1\0", "e3", "--1"] {
            assert_eq!(Number::parse(text.as_bytes()), None, "{text:?}");
        }
    }
}
