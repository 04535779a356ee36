//! SQL as directly as it can be written: lists of rows, integers of 128 bits, sorting and linear search.
//! With a [`Bug`], it breaks one rule in a way that an implementation plausibly would.

use std::cmp::Ordering;

use nokv_coprocessor::testing::{Aggregate, Kind, Value};

use crate::generate::{ADDED, Case, DEFAULT, Last, Term};

/// The rows and the codes of the warnings, or the code of the error.
pub type Answer = Result<(Vec<Vec<Cell>>, Vec<i32>), i32>;

/// Ordered as SQL sorts: NULL first.
#[derive(Clone, Debug, PartialEq, PartialOrd)]
pub enum Cell {
    Null,
    Integer(i128),
    Real(f64),
    Text(Vec<u8>),
}

impl From<Value> for Cell {
    fn from(value: Value) -> Cell {
        match value {
            Value::Null => Cell::Null,
            Value::Int(value) => Cell::Integer(value.into()),
            Value::Uint(value) => Cell::Integer(value.into()),
            Value::Real(value) => Cell::Real(value),
            Value::Bytes(bytes) => Cell::Text(bytes),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    None,
    DefaultIsNull,
    DescendingKeepsRangeOrder,
    NullPassesFilter,
    UnsignedComparesAsSigned,
    TrailingBlanksAreIgnored,
    IntegerBitsAsReal,
    OverflowWraps,
    NullDecidesLogic,
    InIgnoresNull,
    IfEvaluatesBothBranches,
    LengthInCharacters,
    DivisionByZeroAlwaysWarns,
    NullSortsLast,
    CountCountsNull,
    FirstSkipsNull,
    EmptySumIsZero,
    EmptyInputHasGroup,
}

pub const BUGS: [Bug; 17] = {
    use Bug::*;
    [
        DefaultIsNull,
        DescendingKeepsRangeOrder,
        NullPassesFilter,
        UnsignedComparesAsSigned,
        TrailingBlanksAreIgnored,
        IntegerBitsAsReal,
        OverflowWraps,
        NullDecidesLogic,
        InIgnoresNull,
        IfEvaluatesBothBranches,
        LengthInCharacters,
        DivisionByZeroAlwaysWarns,
        NullSortsLast,
        CountCountsNull,
        FirstSkipsNull,
        EmptySumIsZero,
        EmptyInputHasGroup,
    ]
};

type Row = Vec<Cell>;

pub struct Naive {
    bug: Bug,
    flags: u64,
    warnings: Vec<i32>,
}

impl Naive {
    pub fn answer(case: &Case, bug: Bug) -> Answer {
        let mut naive = Naive { bug, flags: case.flags, warnings: Vec::new() };
        // Each selected row, with its sort or group key and the operands of the aggregates.
        let mut selected: Vec<(Row, Row, Row)> = Vec::new();
        for row in naive.scan(case) {
            if matches!(case.last, Last::Limit(limit) if selected.len() as u64 == limit) {
                break;
            }
            if naive.passes(&case.conditions, &row)? {
                let (key, operands) = naive.key_and_operands(&case.last, &row)?;
                selected.push((row, key, operands));
            }
        }
        if let Last::Top(order, limit) = &case.last {
            selected.sort_by(|left, right| naive.order(order, &left.1, &right.1));
            selected.truncate(*limit as usize);
        }
        let rows = match &case.last {
            Last::Group(functions, by) => naive.group(functions, by.is_empty(), &selected)?,
            _ => selected.into_iter().map(|(row, ..)| row).collect(),
        };
        let rows = rows.iter().map(|row| case.outputs.iter().map(|&at| row[at as usize].clone()).collect()).collect();
        naive.warnings.truncate(64);
        Ok((rows, naive.warnings))
    }

    fn scan(&self, case: &Case) -> Vec<Row> {
        let mut ranges = case.ranges.clone();
        if case.is_descending && self.bug == Bug::DescendingKeepsRangeOrder {
            ranges.reverse();
        }
        let mut rows = Vec::new();
        for stored in ranges.into_iter().flat_map(|(start, end)| &case.rows[start..end]) {
            let mut row: Row = stored.values.iter().cloned().map(Cell::from).collect();
            if stored.lacks_added {
                row[ADDED] = if self.bug == Bug::DefaultIsNull { Cell::Null } else { Cell::Integer(DEFAULT.into()) };
            }
            rows.push(row);
        }
        if case.is_descending {
            rows.reverse();
        }
        rows
    }

    fn passes(&mut self, conditions: &[Term], row: &Row) -> Result<bool, i32> {
        for condition in conditions {
            let cell = self.value(condition, row)?;
            let rounded = self.convert(cell, Kind::Int)?;
            if rounded == Cell::Integer(0) || (rounded == Cell::Null && self.bug != Bug::NullPassesFilter) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn key_and_operands(&mut self, last: &Last, row: &Row) -> Result<(Row, Row), i32> {
        let (key, functions): (Vec<&Term>, &[_]) = match last {
            Last::Top(order, _) => (order.iter().map(|(term, _)| term).collect(), &[]),
            Last::Group(functions, by) => (by.iter().collect(), functions),
            _ => (Vec::new(), &[]),
        };
        let key = key.into_iter().map(|term| self.value(term, row)).collect::<Result<_, _>>()?;
        let operands = functions.iter().map(|(function, term)| match (function, self.value(term, row)?) {
            (Aggregate::Sum | Aggregate::Avg, text @ Cell::Text(_)) => self.convert(text, Kind::Real),
            (_, cell) => Ok(cell),
        });
        Ok((key, operands.collect::<Result<_, _>>()?))
    }

    fn order(&self, order: &[(Term, bool)], left: &Row, right: &Row) -> Ordering {
        let orderings = order.iter().zip(left.iter().zip(right)).map(|((_, is_descending), (left, right))| {
            let is_flipped = self.bug == Bug::NullSortsLast && [left, right].contains(&&Cell::Null);
            let ordering = left.partial_cmp(right).unwrap();
            if *is_descending != is_flipped { ordering.reverse() } else { ordering }
        });
        orderings.fold(Ordering::Equal, Ordering::then)
    }

    fn group(&self, functions: &[(Aggregate, Term)], is_one: bool, rows: &[(Row, Row, Row)]) -> Result<Vec<Row>, i32> {
        let mut keys = if is_one && self.bug == Bug::EmptyInputHasGroup { vec![Row::new()] } else { Vec::new() };
        for (_, key, _) in rows {
            if !keys.contains(key) {
                keys.push(key.clone());
            }
        }
        let mut groups = Vec::new();
        for key in keys {
            let mut group = Vec::new();
            for (position, (function, _)) in functions.iter().enumerate() {
                let cells: Row = rows.iter().filter(|row| row.1 == key).map(|row| row.2[position].clone()).collect();
                group.extend(self.aggregate(*function, &cells)?);
            }
            groups.push([group, key].concat());
        }
        Ok(groups)
    }

    fn aggregate(&self, function: Aggregate, all: &[Cell]) -> Result<Row, i32> {
        let known: Row = all.iter().filter(|cell| **cell != Cell::Null).cloned().collect();
        let count = Cell::Integer(if self.bug == Bug::CountCountsNull { all.len() } else { known.len() } as i128);
        let mut sorted = known.clone();
        sorted.sort_by(|left, right| left.partial_cmp(right).unwrap());
        let sum = || match known.iter().cloned().reduce(|sum, cell| calculate("+", sum, cell)) {
            None if self.bug == Bug::EmptySumIsZero => Ok(Cell::Integer(0)),
            sum => self.fit(sum.unwrap_or(Cell::Null), Kind::Int),
        };
        let one = |cell: Option<&Cell>| vec![cell.cloned().unwrap_or(Cell::Null)];
        Ok(match function {
            Aggregate::Count => vec![count],
            Aggregate::Sum => vec![sum()?],
            Aggregate::Avg => vec![count, sum()?],
            Aggregate::Min => one(sorted.first()),
            Aggregate::Max => one(sorted.last()),
            Aggregate::First => one(if self.bug == Bug::FirstSkipsNull { known.first() } else { all.first() }),
        })
    }

    fn value(&mut self, term: &Term, row: &Row) -> Result<Cell, i32> {
        let (name, kind, result, terms) = match term {
            Term::Column(position) => return Ok(row[*position].clone()),
            Term::Constant(value) => return Ok(value.clone().into()),
            Term::Call { name, operands, result, terms, .. } => (*name, *operands, *result, terms),
        };
        let operand =
            |naive: &mut Naive, at: usize| naive.value(&terms[at], row).and_then(|it| naive.convert(it, kind));
        Ok(match name {
            "and" | "or" => boolean(self.logic(name == "or", terms, row)?),
            "not" => boolean(self.truth(&terms[0], row)?.map(|truth| !truth)),
            "is null" => boolean(Some(self.value(&terms[0], row)? == Cell::Null)),
            "if" => {
                let chosen = if self.truth(&terms[0], row)? == Some(true) { 1 } else { 2 };
                if self.bug == Bug::IfEvaluatesBothBranches {
                    operand(self, 3 - chosen)?;
                }
                operand(self, chosen)?
            }
            _ => match (name, operand(self, 0)?) {
                ("ifnull", Cell::Null) => operand(self, 1)?,
                ("ifnull", first) | (_, first @ Cell::Null) => first,
                ("length", Cell::Text(text)) if self.bug == Bug::LengthInCharacters => {
                    Cell::Integer(String::from_utf8_lossy(&text).chars().count() as i128)
                }
                ("length", Cell::Text(text)) => Cell::Integer(text.len() as i128),
                ("in", needle) => {
                    let mut answer = Some(false);
                    for at in 1..terms.len() {
                        match operand(self, at)? {
                            Cell::Null if self.bug != Bug::InIgnoresNull => answer = None,
                            item if item == needle => return Ok(boolean(Some(true))),
                            _ => {}
                        }
                    }
                    boolean(answer)
                }
                (_, left) => match operand(self, 1)? {
                    Cell::Null => Cell::Null,
                    right => self.binary(name, result, left, right)?,
                },
            },
        })
    }

    fn logic(&mut self, is_or: bool, terms: &[Term], row: &Row) -> Result<Option<bool>, i32> {
        let left = self.truth(&terms[0], row)?;
        if left == Some(is_or) || left.is_none() && self.bug == Bug::NullDecidesLogic {
            return Ok(left);
        }
        let right = self.truth(&terms[1], row)?;
        Ok(if right == Some(is_or) { right } else { left.and(right) })
    }

    fn binary(&mut self, name: &str, result: Kind, left: Cell, right: Cell) -> Result<Cell, i32> {
        if name == "/" && right == Cell::Real(0.0) {
            let is_error = [8, 16].contains(&self.flags) && self.bug != Bug::DivisionByZeroAlwaysWarns;
            return self.report(is_error, 1365).map(|()| Cell::Null);
        }
        if ["+", "-", "*", "/"].contains(&name) {
            return self.fit(calculate(name, left, right), result);
        }
        let [left, right] = [left, right].map(|cell| match (cell, self.bug) {
            (Cell::Integer(value), Bug::UnsignedComparesAsSigned) => Cell::Integer((value as i64).into()),
            (Cell::Text(text), Bug::TrailingBlanksAreIgnored) => Cell::Text(text.trim_ascii_end().to_vec()),
            (cell, _) => cell,
        });
        Ok(boolean(Some(match name {
            "<" => left < right,
            "<=" => left <= right,
            ">" => left > right,
            ">=" => left >= right,
            "=" => left == right,
            _ => left != right,
        })))
    }

    fn fit(&self, cell: Cell, kind: Kind) -> Result<Cell, i32> {
        let (min, max) = if kind == Kind::Uint { (0, u64::MAX.into()) } else { (i64::MIN.into(), i64::MAX.into()) };
        match cell {
            Cell::Integer(value) if (min..=max).contains(&value) => Ok(cell),
            Cell::Integer(value) if self.bug == Bug::OverflowWraps => Ok(Cell::Integer((value as i64).into())),
            Cell::Integer(_) => Err(1690),
            Cell::Real(value) if !value.is_finite() => Err(1690),
            _ => Ok(cell),
        }
    }

    fn truth(&mut self, term: &Term, row: &Row) -> Result<Option<bool>, i32> {
        Ok(match self.value(term, row)? {
            Cell::Null => None,
            Cell::Integer(value) => Some(value != 0),
            other => Some(self.convert(other, Kind::Real)? != Cell::Real(0.0)),
        })
    }

    fn convert(&mut self, cell: Cell, kind: Kind) -> Result<Cell, i32> {
        Ok(match (cell, kind) {
            (Cell::Integer(value), Kind::Bytes) => Cell::Text(value.to_string().into()),
            (Cell::Real(value), Kind::Bytes) => Cell::Text(value.to_string().into()),
            (Cell::Integer(value), Kind::Real) if self.bug == Bug::IntegerBitsAsReal => {
                Cell::Real(f64::from_bits(value as u32 as u64))
            }
            (Cell::Integer(value), Kind::Real) => Cell::Real(value as f64),
            (Cell::Real(value), Kind::Int | Kind::Uint) => {
                Cell::Integer((value.round() as i128).clamp(i64::MIN.into(), u64::MAX.into()))
            }
            (Cell::Text(text), Kind::Int | Kind::Uint | Kind::Real) => {
                let text = str::from_utf8(&text).unwrap().trim();
                let number = text.trim_end_matches(|it: char| !it.is_ascii_digit());
                if number != text && self.flags != 1 {
                    self.report(self.flags & 2 == 0, 1292)?;
                }
                let exact = number.parse().ok().filter(|it| (i64::MIN.into()..=u64::MAX.into()).contains(it));
                self.convert(exact.map_or(Cell::Real(number.parse().unwrap_or(0.0)), Cell::Integer), kind)?
            }
            (cell, _) => cell,
        })
    }

    fn report(&mut self, is_error: bool, code: i32) -> Result<(), i32> {
        self.warnings.push(code);
        if is_error { Err(code) } else { Ok(()) }
    }
}

fn boolean(truth: Option<bool>) -> Cell {
    truth.map_or(Cell::Null, |truth| Cell::Integer(truth.into()))
}

fn calculate(name: &str, left: Cell, right: Cell) -> Cell {
    match (left, name, right) {
        (Cell::Integer(left), "+", Cell::Integer(right)) => Cell::Integer(left + right),
        (Cell::Integer(left), "-", Cell::Integer(right)) => Cell::Integer(left - right),
        (Cell::Integer(left), "*", Cell::Integer(right)) => Cell::Integer(left.saturating_mul(right)),
        (Cell::Real(left), "+", Cell::Real(right)) => Cell::Real(left + right),
        (Cell::Real(left), "-", Cell::Real(right)) => Cell::Real(left - right),
        (Cell::Real(left), "*", Cell::Real(right)) => Cell::Real(left * right),
        (Cell::Real(left), "/", Cell::Real(right)) => Cell::Real(left / right),
        other => unreachable!("{other:?}"),
    }
}
