//! Partial aggregation: a row for each group, with the aggregates and then the group's values.
//! No input gives no row, even without `GROUP BY`: TinySQL combines the rows of all regions and adds that one itself.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::response::Response;
use crate::budget::{Budget, ENTRY_BYTES};
use crate::column::kind_of;
use crate::datum::{Datum, Kind};
use crate::diagnostics::{Diagnostics, overflow};
use crate::error::{Error, Stop};
use crate::expression::{Compiler, Expression};
use crate::row::Row;
use crate::tipb::{self, expr_type};

#[derive(Debug)]
pub(super) struct Aggregation {
    functions: Vec<Function>,
    group_by: Vec<Expression>,
}

#[derive(Debug)]
enum Function {
    /// Of the rows in which no operand is NULL.
    Count(Vec<Expression>),
    Sum(Expression),
    /// Two columns: the count and the sum.
    Avg(Expression),
    /// The minimum or the maximum: a value is kept if it compares so with the one before.
    Extreme(Ordering, Expression),
    First(Expression),
}

impl Aggregation {
    pub fn compile(aggregation: tipb::Aggregation, compiler: &mut Compiler<'_>) -> Result<Self, Error> {
        let group_by = compiler.compile_all(aggregation.group_by)?.into_iter().map(|it| it.expression).collect();
        let functions = aggregation.agg_func.into_iter().map(|it| Function::compile(compiler.decode(it)?, compiler));
        Ok(Aggregation { functions: functions.collect::<Result<_, _>>()?, group_by })
    }

    /// The number of columns in a row of the result.
    pub fn width(&self) -> usize {
        let averages = self.functions.iter().filter(|function| matches!(function, Function::Avg(_))).count();
        self.functions.len() + averages + self.group_by.len()
    }
}

impl Function {
    fn compile(expr: tipb::Expr, compiler: &mut Compiler<'_>) -> Result<Function, Error> {
        if !(expr_type::COUNT..=expr_type::FIRST).contains(&expr.tp) {
            return Err(Error::Unsupported { what: "aggregate function", code: expr.tp.into() });
        }
        let operands = compiler.compile_all(expr.children)?;
        if expr.tp == expr_type::COUNT {
            return Ok(Function::Count(operands.into_iter().map(|operand| operand.expression).collect()));
        }
        let Ok([operand]) = <[_; 1]>::try_from(operands) else {
            return Err(Error::Malformed("an aggregate function needs one operand"));
        };
        Ok(match expr.tp {
            expr_type::MIN => Function::Extreme(Ordering::Less, operand.expression),
            expr_type::MAX => Function::Extreme(Ordering::Greater, operand.expression),
            expr_type::FIRST => Function::First(operand.expression),
            tp => {
                let kind = expr.field_type.map_or(Ok(operand.kind), |it| kind_of(it.tp, it.flag))?;
                let summand = operand.operand(if kind.is_integer() { Kind::Int } else { Kind::Real });
                if tp == expr_type::SUM { Function::Sum(summand) } else { Function::Avg(summand) }
            }
        })
    }

    fn add(
        &self,
        state: &mut State,
        row: &Row<'_>,
        diagnostics: &mut Diagnostics,
        budget: &mut Budget<'_>,
    ) -> Result<(), Stop> {
        match self {
            Function::Count(operands) => {
                for operand in operands {
                    if operand.evaluate(row, diagnostics)?.is_null() {
                        return Ok(());
                    }
                }
                state.count += 1;
            }
            Function::Sum(operand) | Function::Avg(operand) => state.add(&operand.evaluate(row, diagnostics)?),
            Function::Extreme(wanted, operand) => {
                let datum = operand.evaluate(row, diagnostics)?;
                if state.value.is_null() || datum.compare(&state.value) == Some(*wanted) {
                    state.keep(datum, budget)?;
                }
            }
            Function::First(operand) if state.count == 0 => state.keep(operand.evaluate(row, diagnostics)?, budget)?,
            Function::First(_) => {}
        }
        Ok(())
    }

    fn finish<'a>(&self, state: &'a State, out: &mut Vec<Datum<'a>>) -> Result<(), Stop> {
        match self {
            Function::Count(_) => out.push(Datum::Int(state.count)),
            Function::Sum(_) => out.push(state.sum()?),
            Function::Avg(_) => out.extend([Datum::Int(state.count), state.sum()?]),
            Function::Extreme(..) | Function::First(_) => out.push(state.value.borrowed()),
        }
        Ok(())
    }
}

/// What one function knows of one group.
#[derive(Clone)]
struct State {
    /// Of the values that were added or kept.
    count: i64,
    /// Wider than the result, so that whether a sum overflows does not depend on the order of the rows.
    integer_sum: i128,
    /// The value that is kept, or the sum of reals.
    value: Datum<'static>,
}

impl State {
    const EMPTY: State = State { count: 0, integer_sum: 0, value: Datum::Null };

    fn add(&mut self, summand: &Datum<'_>) {
        match (summand, &mut self.value) {
            (Datum::Null, _) => return,
            (Datum::Real(summand), Datum::Real(sum)) => *sum += summand,
            (Datum::Real(summand), sum) => *sum = Datum::Real(*summand),
            (summand, _) => self.integer_sum += summand.integer().unwrap_or(0),
        }
        self.count += 1;
    }

    fn keep(&mut self, datum: Datum<'_>, budget: &mut Budget<'_>) -> Result<(), Stop> {
        budget.release(self.value.bytes().len());
        budget.charge(datum.bytes().len())?;
        self.value = datum.into_owned();
        self.count += 1;
        Ok(())
    }

    fn sum(&self) -> Result<Datum<'static>, Stop> {
        match self.value {
            _ if self.count == 0 => Ok(Datum::Null),
            Datum::Real(sum) if sum.is_finite() => Ok(Datum::Real(sum)),
            Datum::Real(_) => Err(overflow(Kind::Real, "sum")),
            _ => self.integer_sum.try_into().map(Datum::Int).map_err(|_| overflow(Kind::Int, "sum")),
        }
    }
}

pub(super) struct Groups<'a> {
    aggregation: &'a Aggregation,
    /// From a group's encoded values to its place in `states`, which is the order of the groups' first rows.
    places: BTreeMap<Vec<u8>, usize>,
    states: Vec<Box<[State]>>,
    key: Vec<u8>,
}

impl<'a> Groups<'a> {
    pub fn new(aggregation: &'a Aggregation) -> Self {
        Groups { aggregation, places: BTreeMap::new(), states: Vec::new(), key: Vec::new() }
    }

    pub fn add(&mut self, row: &Row<'_>, diagnostics: &mut Diagnostics, budget: &mut Budget<'_>) -> Result<(), Stop> {
        let Aggregation { functions, group_by } = self.aggregation;
        let is_only_group = group_by.is_empty() && !self.states.is_empty();
        let place = if is_only_group { 0 } else { self.place(row, diagnostics, budget)? };
        for (function, state) in functions.iter().zip(self.states.get_mut(place).into_iter().flatten()) {
            function.add(state, row, diagnostics, budget)?;
        }
        Ok(())
    }

    /// Finds or creates the row's group.
    fn place(&mut self, row: &Row<'_>, diagnostics: &mut Diagnostics, budget: &mut Budget<'_>) -> Result<usize, Stop> {
        let Aggregation { functions, group_by } = self.aggregation;
        budget.clear(&mut self.key);
        for expression in group_by {
            let datum = expression.evaluate(row, diagnostics)?;
            budget.append(&mut self.key, |key| datum.put_compact(key))?;
        }
        if let Some(&place) = self.places.get(&self.key) {
            return Ok(place);
        }
        budget.charge(2 * ENTRY_BYTES + self.key.len() + functions.len() * size_of::<State>())?;
        let place = self.states.len();
        self.places.insert(self.key.clone(), place);
        self.states.push(vec![State::EMPTY; functions.len()].into());
        Ok(place)
    }

    pub fn finish(self, outputs: &[usize], response: &mut Response, budget: &mut Budget<'_>) -> Result<(), Stop> {
        let mut keys: Vec<(&Vec<u8>, &usize)> = self.places.iter().collect();
        keys.sort_unstable_by_key(|&(_, place)| place);
        let mut datums = Vec::new();
        for ((key, _), states) in keys.into_iter().zip(&self.states) {
            datums.clear();
            for (function, state) in self.aggregation.functions.iter().zip(states) {
                function.finish(state, &mut datums)?;
            }
            let mut key = key.as_slice();
            datums.extend(std::iter::from_fn(|| Datum::take(&mut key)));
            response.push(budget, |out, budget| {
                let mut wanted = outputs.iter().filter_map(|&position| datums.get(position));
                wanted.try_for_each(|datum| budget.append(out, |out| datum.put_compact(out)))
            })?;
        }
        Ok(())
    }
}
