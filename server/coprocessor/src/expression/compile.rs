//! Turns the expressions of a request into [`Expression`]s: checks functions and operands, and adds conversions.
//! A child is decoded only once its depth is known to be within the limit, so no input can exhaust the stack.

use std::borrow::Cow;
use std::cmp::Ordering;

use bytes::Bytes;
use prost::Message;

use super::Expression;
use super::signature::{Function, signature};
use crate::column::Column;
use crate::datum::{Datum, Kind, decode_int, decode_real, decode_uint};
use crate::diagnostics::PAD_CHAR;
use crate::error::Error;
use crate::limits::{EXPRESSION_DEPTH_MAX, EXPRESSION_NODES_MAX};
use crate::tipb::{Expr, UNSIGNED_FLAG, expr_type};

const OPERAND_COUNT: Error = Error::Malformed("a function has the wrong number of operands");

/// An expression and the type of its values.
pub(crate) struct Typed {
    pub expression: Expression,
    pub kind: Kind,
}

impl Typed {
    /// The expression with values of exactly this type.
    pub fn converted(self, kind: Kind) -> Expression {
        match self.expression {
            expression if self.kind == kind => expression,
            Expression::Constant(datum) if self.kind != Kind::Bytes => Expression::Constant(datum.cast(kind)),
            expression => Expression::Convert(kind, Box::new(expression)),
        }
    }

    /// The same, except that an integer keeps its signedness.
    pub fn operand(self, kind: Kind) -> Expression {
        if self.kind.is_integer() && kind.is_integer() { self.expression } else { self.converted(kind) }
    }
}

/// Compiles all expressions of one request.
pub(crate) struct Compiler<'a> {
    columns: &'a [Column],
    pads_char: bool,
    nodes: usize,
    depth: usize,
}

impl<'a> Compiler<'a> {
    pub fn new(columns: &'a [Column], flags: u64) -> Self {
        Compiler { columns, pads_char: flags & PAD_CHAR != 0, nodes: 0, depth: 0 }
    }

    /// Decodes a message that counts toward the request's expression nodes.
    pub fn decode<M: Message + Default>(&mut self, encoded: Bytes) -> Result<M, Error> {
        self.nodes += 1;
        Error::check_size(self.nodes, EXPRESSION_NODES_MAX, "expression nodes")?;
        Ok(M::decode(encoded)?)
    }

    pub fn compile_all(&mut self, encoded: Vec<Bytes>) -> Result<Vec<Typed>, Error> {
        let mut compiled = Vec::new();
        for bytes in encoded {
            let expr = self.decode(bytes)?;
            compiled.push(self.compile(expr)?);
        }
        Ok(compiled)
    }

    pub fn compile(&mut self, expr: Expr) -> Result<Typed, Error> {
        self.depth += 1;
        Error::check_size(self.depth, EXPRESSION_DEPTH_MAX, "levels of nested expressions")?;
        let compiled = match expr.tp {
            expr_type::SCALAR_FUNC => self.call(expr),
            expr_type::COLUMN_REF => self.column(&expr.val),
            _ => constant(expr),
        };
        self.depth -= 1;
        compiled
    }

    fn column(&self, position: &[u8]) -> Result<Typed, Error> {
        let position = decode_int(position).and_then(|position| usize::try_from(position).ok());
        let (position, column) = position
            .and_then(|position| Some((position, self.columns.get(position)?)))
            .ok_or(Error::Malformed("an expression refers to a column that is not scanned"))?;
        // As in TinySQL, only a function sees the padding: a sort key, a group or an aggregate does not.
        let expression = match column.char_length {
            Some(length) if self.pads_char && self.depth > 1 => Expression::PaddedColumn(position, length),
            _ => Expression::Column(position),
        };
        // A column of an unsupported type yields NULL or an error, which fit any type.
        Ok(Typed { expression, kind: column.kind.clone().unwrap_or(Kind::Bytes) })
    }

    fn call(&mut self, expr: Expr) -> Result<Typed, Error> {
        let (function, kind) = signature(expr.sig)?;
        let is_unsigned = expr.field_type.as_ref().map(|field_type| field_type.flag & UNSIGNED_FLAG != 0);
        let operands = match function {
            Function::And | Function::Or => self.chain(expr)?,
            _ => self.compile_all(expr.children)?,
        };
        apply(function, kind, is_unsigned, operands)
    }

    /// The operands of `a OR b OR c …`, which arrives nested to the left, one level for each operand.
    fn chain(&mut self, mut expr: Expr) -> Result<Vec<Typed>, Error> {
        let (sig, mut operands) = (expr.sig, Vec::new());
        while expr.tp == expr_type::SCALAR_FUNC && expr.sig == sig {
            let [left, right] = exactly(expr.children)?;
            let right = self.decode(right)?;
            operands.push(self.compile(right)?);
            expr = self.decode(left)?;
        }
        operands.push(self.compile(expr)?);
        operands.reverse();
        Ok(operands)
    }
}

fn constant(expr: Expr) -> Result<Typed, Error> {
    let (datum, kind) = match expr.tp {
        expr_type::NULL => (Some(Datum::Null), Kind::Int),
        expr_type::INT64 => (decode_int(&expr.val).map(Datum::Int), Kind::Int),
        expr_type::UINT64 => (decode_uint(&expr.val).map(Datum::Uint), Kind::Uint),
        expr_type::FLOAT32 | expr_type::FLOAT64 => (decode_real(&expr.val).map(Datum::Real), Kind::Real),
        expr_type::STRING | expr_type::BYTES => (Some(Datum::Bytes(Cow::Owned(expr.val))), Kind::Bytes),
        code => return Err(Error::Unsupported { what: "expression type", code: code.into() }),
    };
    Ok(Typed { expression: Expression::Constant(datum.ok_or(Error::Malformed("invalid constant"))?), kind })
}

/// A call of `function` on operands of type `kind`. `is_unsigned` is what the request says of its result, if anything.
fn apply(function: Function, kind: Kind, is_unsigned: Option<bool>, operands: Vec<Typed>) -> Result<Typed, Error> {
    let is_unsigned = is_unsigned.unwrap_or_else(|| operands.iter().any(|operand| operand.kind == Kind::Uint));
    let result = if kind == Kind::Int && is_unsigned { Kind::Uint } else { kind };
    let plain = |operands: Vec<Typed>| operands.into_iter().map(|operand| operand.expression).collect::<Vec<_>>();
    let single = |operands| exactly::<Typed, 1>(operands).map(|[operand]| operand);
    let pair = |operands| exactly::<Typed, 2>(operands).map(|pair| Box::new(pair.map(|it| it.operand(kind))));
    let expression = match function {
        Function::Compare(comparison) => Expression::Compare(comparison, pair(operands)?),
        Function::Arithmetic(operator) => Expression::Arithmetic(operator, result, pair(operands)?),
        Function::And => Expression::And(plain(operands)),
        Function::Or => Expression::Or(plain(operands)),
        Function::Not => Expression::Not(Box::new(single(operands)?.expression)),
        Function::IsNull => Expression::IsNull(Box::new(single(operands)?.expression)),
        Function::Length => Expression::Length(Box::new(single(operands)?.operand(kind))),
        Function::In => membership(operands.into_iter().map(|operand| operand.operand(kind)))?,
        Function::IfNull => Expression::IfNull(Box::new(exactly(operands)?.map(|it| it.converted(result)))),
        Function::If => {
            let [condition, then, otherwise] = exactly(operands)?;
            Expression::If(Box::new([condition.expression, then.converted(result), otherwise.converted(result)]))
        }
    };
    let has_result_type = matches!(function, Function::Arithmetic(_) | Function::IfNull | Function::If);
    Ok(Typed { expression, kind: if has_result_type { result } else { Kind::Int } })
}

fn membership(mut operands: impl Iterator<Item = Expression>) -> Result<Expression, Error> {
    let needle = Box::new(operands.next().ok_or(OPERAND_COUNT)?);
    let list: Vec<Expression> = operands.collect();
    if list.is_empty() {
        return Err(OPERAND_COUNT);
    }
    let constants = list.iter().map(|it| if let Expression::Constant(datum) = it { Some(datum.clone()) } else { None });
    let Some(mut sorted) = constants.collect::<Option<Vec<_>>>() else { return Ok(Expression::In(needle, list)) };
    sorted.retain(|datum| !datum.is_null());
    sorted.sort_unstable_by(|left, right| left.compare(right).unwrap_or(Ordering::Equal));
    Ok(Expression::InSorted { needle, has_null: sorted.len() < list.len(), sorted })
}

fn exactly<T, const N: usize>(operands: Vec<T>) -> Result<[T; N], Error> {
    operands.try_into().map_err(|_| OPERAND_COUNT)
}
