//! The value of an expression for one row. Logic has three values, and NULL as an operand gives NULL.
//! Operands are evaluated from the left, and only until the result is known.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt::Display;

use super::Expression;
use super::signature::Operator;
use crate::datum::{Datum, Kind};
use crate::diagnostics::{Diagnostics, overflow};
use crate::error::Stop;
use crate::row::Row;

impl Expression {
    pub fn evaluate<'a>(&'a self, row: &Row<'a>, diagnostics: &mut Diagnostics) -> Result<Datum<'a>, Stop> {
        Ok(match self {
            Expression::Constant(datum) => datum.borrowed(),
            Expression::Column(position) => row.get(*position)?,
            Expression::PaddedColumn(position, length) => pad(row.get(*position)?, *length),
            Expression::Convert(kind, operand) => operand.evaluate(row, diagnostics)?.convert(*kind, diagnostics)?,
            Expression::Compare(comparison, operands) => {
                let ordering = both(operands, row, diagnostics)?.and_then(|(left, right)| left.compare(&right));
                boolean(ordering.map(|ordering| comparison.holds(ordering)))
            }
            Expression::Arithmetic(operator, kind, operands) => match both(operands, row, diagnostics)? {
                Some((Datum::Real(left), Datum::Real(right))) => operator.on_reals(left, right, diagnostics)?,
                Some((left, right)) => operator.on_integers(*kind, &left, &right)?,
                None => Datum::Null,
            },
            Expression::And(operands) => boolean(decide(false, operands, row, diagnostics)?),
            Expression::Or(operands) => boolean(decide(true, operands, row, diagnostics)?),
            Expression::Not(operand) => boolean(operand.truth(row, diagnostics)?.map(|truth| !truth)),
            Expression::IsNull(operand) => boolean(Some(operand.evaluate(row, diagnostics)?.is_null())),
            Expression::In(needle, list) => boolean(is_in(needle, list, row, diagnostics)?),
            Expression::InSorted { needle, sorted, has_null } => {
                boolean(is_in_sorted(&needle.evaluate(row, diagnostics)?, sorted, *has_null))
            }
            Expression::IfNull(operands) => {
                let [first, fallback] = &**operands;
                let datum = first.evaluate(row, diagnostics)?;
                if datum.is_null() { fallback.evaluate(row, diagnostics)? } else { datum }
            }
            Expression::If(operands) => {
                let [condition, then, otherwise] = &**operands;
                let chosen = if condition.truth(row, diagnostics)? == Some(true) { then } else { otherwise };
                chosen.evaluate(row, diagnostics)?
            }
            Expression::Length(operand) => match operand.evaluate(row, diagnostics)? {
                Datum::Null => Datum::Null,
                text => Datum::Int(text.bytes().len() as i64),
            },
        })
    }

    pub fn truth(&self, row: &Row<'_>, diagnostics: &mut Diagnostics) -> Result<Option<bool>, Stop> {
        self.evaluate(row, diagnostics)?.truth(diagnostics)
    }
}

fn boolean(truth: Option<bool>) -> Datum<'static> {
    truth.map_or(Datum::Null, |truth| Datum::Int(truth.into()))
}

/// Both values, unless one is NULL.
fn both<'a>(
    [left, right]: &'a [Expression; 2],
    row: &Row<'a>,
    diagnostics: &mut Diagnostics,
) -> Result<Option<(Datum<'a>, Datum<'a>)>, Stop> {
    let left = left.evaluate(row, diagnostics)?;
    if left.is_null() {
        return Ok(None);
    }
    let right = right.evaluate(row, diagnostics)?;
    Ok((!right.is_null()).then_some((left, right)))
}

/// `AND`, which one false operand decides, or `OR`, which one true operand does.
fn decide(
    decisive: bool,
    operands: &[Expression],
    row: &Row<'_>,
    diagnostics: &mut Diagnostics,
) -> Result<Option<bool>, Stop> {
    let mut result = Some(!decisive);
    for operand in operands {
        match operand.truth(row, diagnostics)? {
            Some(truth) if truth == decisive => return Ok(Some(decisive)),
            Some(_) => {}
            None => result = None,
        }
    }
    Ok(result)
}

fn is_in(
    needle: &Expression,
    list: &[Expression],
    row: &Row<'_>,
    diagnostics: &mut Diagnostics,
) -> Result<Option<bool>, Stop> {
    let needle = needle.evaluate(row, diagnostics)?;
    if needle.is_null() {
        return Ok(None);
    }
    let mut result = Some(false);
    for item in list {
        match needle.compare(&item.evaluate(row, diagnostics)?) {
            Some(Ordering::Equal) => return Ok(Some(true)),
            Some(_) => {}
            None => result = None,
        }
    }
    Ok(result)
}

fn is_in_sorted(needle: &Datum<'_>, sorted: &[Datum<'_>], has_null: bool) -> Option<bool> {
    let is_found = sorted.binary_search_by(|item| item.compare(needle).unwrap_or(Ordering::Less)).is_ok();
    (is_found || !(has_null || needle.is_null())).then_some(is_found)
}

fn pad(datum: Datum<'_>, length: usize) -> Datum<'_> {
    let Datum::Bytes(text) = datum else { return datum };
    let blanks = length.saturating_sub(String::from_utf8_lossy(&text).chars().count());
    let mut text = text.into_owned();
    text.resize(text.len() + blanks, b' ');
    Datum::Bytes(Cow::Owned(text))
}

impl Operator {
    fn on_integers(self, kind: Kind, left: &Datum<'_>, right: &Datum<'_>) -> Result<Datum<'static>, Stop> {
        let (Some(left), Some(right)) = (left.integer(), right.integer()) else { return Ok(Datum::Null) };
        let exact = match self {
            Operator::Plus => left.checked_add(right),
            Operator::Minus => left.checked_sub(right),
            Operator::Multiply => left.checked_mul(right),
            Operator::Divide => left.checked_div(right),
        };
        let fitting = exact.and_then(|exact| match kind {
            Kind::Uint => exact.try_into().ok().map(Datum::Uint),
            _ => exact.try_into().ok().map(Datum::Int),
        });
        fitting.ok_or_else(|| self.overflow(kind, left, right))
    }

    fn on_reals(self, left: f64, right: f64, diagnostics: &mut Diagnostics) -> Result<Datum<'static>, Stop> {
        let result = match self {
            Operator::Plus => left + right,
            Operator::Minus => left - right,
            Operator::Multiply => left * right,
            Operator::Divide if right == 0.0 => return diagnostics.divided_by_zero().map(|()| Datum::Null),
            Operator::Divide => left / right,
        };
        if !result.is_finite() {
            return Err(self.overflow(Kind::Real, format_args!("{left:e}"), format_args!("{right:e}")));
        }
        Ok(Datum::Real(result))
    }

    fn overflow(self, kind: Kind, left: impl Display, right: impl Display) -> Stop {
        let symbol = match self {
            Operator::Plus => '+',
            Operator::Minus => '-',
            Operator::Multiply => '*',
            Operator::Divide => '/',
        };
        overflow(kind, format_args!("({left} {symbol} {right})"))
    }
}
