//! Conversions between the types of values, by MySQL's rules.
//! TinySQL has no casts: it sends `double_column > 1` with an integer operand, which the store has to convert.

use std::borrow::Cow;

use crate::datum::{Datum, Kind};
use crate::diagnostics::Diagnostics;
use crate::error::Stop;

impl<'a> Datum<'a> {
    /// The same value as another type. An integer that only the other signedness can hold keeps that one, so each
    /// number has one form for each `kind`.
    pub fn convert(self, kind: Kind, diagnostics: &mut Diagnostics) -> Result<Datum<'a>, Stop> {
        Ok(match (self, kind) {
            (Datum::Bytes(text), Kind::Int | Kind::Uint | Kind::Real) => parse(&text, diagnostics)?.cast(kind),
            (datum, kind) => datum.cast(kind),
        })
    }

    /// As [`Datum::convert`], but leaves a string as it is, and therefore cannot fail.
    pub fn cast(self, kind: Kind) -> Datum<'a> {
        let text = |text: String| Datum::Bytes(Cow::Owned(text.into_bytes()));
        match (self, kind) {
            (Datum::Int(value), Kind::Uint) => u64::try_from(value).map_or(Datum::Int(value), Datum::Uint),
            (Datum::Uint(value), Kind::Int) => i64::try_from(value).map_or(Datum::Uint(value), Datum::Int),
            (Datum::Real(value), Kind::Int | Kind::Uint) if value < 0.0 => Datum::Int(value.round() as i64).cast(kind),
            (Datum::Real(value), Kind::Int | Kind::Uint) => Datum::Uint(value.round() as u64).cast(kind),
            (Datum::Int(value), Kind::Real) => Datum::Real(value as f64),
            (Datum::Uint(value), Kind::Real) => Datum::Real(value as f64),
            (Datum::Int(value), Kind::Bytes) => text(value.to_string()),
            (Datum::Uint(value), Kind::Bytes) => text(value.to_string()),
            (Datum::Real(value), Kind::Bytes) => text(value.to_string()),
            (datum, _) => datum,
        }
    }

    /// Whether the value is not zero; `None` for NULL.
    pub fn truth(&self, diagnostics: &mut Diagnostics) -> Result<Option<bool>, Stop> {
        Ok(match self {
            Datum::Null => None,
            Datum::Int(value) => Some(*value != 0),
            Datum::Uint(value) => Some(*value != 0),
            Datum::Real(value) => Some(*value != 0.0),
            Datum::Bytes(text) => return parse(text, diagnostics)?.truth(diagnostics),
        })
    }
}

/// The number with which a string begins, or zero. Anything but blanks around it is a truncation.
fn parse(text: &[u8], diagnostics: &mut Diagnostics) -> Result<Datum<'static>, Stop> {
    let text = text.trim_ascii();
    let number = text.get(..number_length(text)).and_then(|number| str::from_utf8(number).ok()).unwrap_or_default();
    let real: f64 = number.parse().unwrap_or(0.0);
    if number.len() < text.len() || real.is_infinite() {
        diagnostics.truncated()?;
    }
    let integer = number.parse().map(Datum::Int).or_else(|_| number.parse().map(Datum::Uint));
    Ok(integer.unwrap_or(Datum::Real(real.clamp(f64::MIN, f64::MAX))))
}

/// The length of the longest prefix that is a decimal number, with or without sign, fraction and exponent.
fn number_length(text: &[u8]) -> usize {
    let after = |at: usize, any_of: &[u8]| at + usize::from(text.get(at).is_some_and(|byte| any_of.contains(byte)));
    let digits = |at: usize| text.iter().skip(at).take_while(|byte| byte.is_ascii_digit()).count();
    let sign = after(0, b"+-");
    let point = after(sign + digits(sign), b".");
    if digits(sign) + digits(point) == 0 {
        return 0;
    }
    let mantissa = point + digits(point);
    let marker = after(mantissa, b"eE");
    let exponent = after(marker, b"+-");
    if marker > mantissa && digits(exponent) > 0 { exponent + digits(exponent) } else { mantissa }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_string_is_the_number_that_it_begins_with() {
        let cases = [
            ("", Kind::Real, Datum::Real(0.0), false),
            (" -1.5e2 ", Kind::Real, Datum::Real(-150.0), false),
            ("+.5", Kind::Real, Datum::Real(0.5), false),
            ("7.", Kind::Real, Datum::Real(7.0), false),
            ("1e", Kind::Real, Datum::Real(1.0), true),
            ("1-2", Kind::Real, Datum::Real(1.0), true),
            ("-.e1", Kind::Real, Datum::Real(0.0), true),
            ("inf", Kind::Real, Datum::Real(0.0), true),
            ("1e999", Kind::Real, Datum::Real(f64::MAX), true),
            ("9007199254740993x", Kind::Int, Datum::Int(9_007_199_254_740_993), true),
            ("18446744073709551615", Kind::Int, Datum::Uint(u64::MAX), false),
            ("-2.5", Kind::Uint, Datum::Int(-3), false),
            ("-0.2", Kind::Uint, Datum::Uint(0), false),
        ];
        for (text, kind, expected, is_truncated) in cases {
            let mut diagnostics = Diagnostics::new(2);
            assert_eq!(Datum::Bytes(text.as_bytes().into()).convert(kind, &mut diagnostics).unwrap(), expected);
            assert_eq!(diagnostics.warnings.len(), usize::from(is_truncated), "{text}");
        }
    }
}
