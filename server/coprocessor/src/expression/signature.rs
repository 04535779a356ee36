//! The scalar functions that TinySQL pushes down, by their numbers in `tipb.ScalarFuncSig`.
//! A signature is a function together with the type of its operands.

use std::cmp::Ordering;

use crate::datum::Kind;
use crate::error::Error;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Equal,
    NotEqual,
}

impl Comparison {
    pub fn holds(self, ordering: Ordering) -> bool {
        match self {
            Comparison::Less => ordering.is_lt(),
            Comparison::LessOrEqual => ordering.is_le(),
            Comparison::Greater => ordering.is_gt(),
            Comparison::GreaterOrEqual => ordering.is_ge(),
            Comparison::Equal => ordering.is_eq(),
            Comparison::NotEqual => ordering.is_ne(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operator {
    Plus,
    Minus,
    Multiply,
    Divide,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Function {
    Compare(Comparison),
    Arithmetic(Operator),
    And,
    Or,
    Not,
    IsNull,
    In,
    IfNull,
    If,
    Length,
}

pub(super) fn signature(code: i32) -> Result<(Function, Kind), Error> {
    use Function::*;
    use Kind::{Bytes, Int, Real, Uint};
    let unsupported = Error::Unsupported { what: "function signature", code: code.into() };
    Ok(match code {
        100..160 => {
            let comparison = match code / 10 {
                10 => Comparison::Less,
                11 => Comparison::LessOrEqual,
                12 => Comparison::Greater,
                13 => Comparison::GreaterOrEqual,
                14 => Comparison::Equal,
                _ => Comparison::NotEqual,
            };
            match code % 10 {
                0 => (Compare(comparison), Int),
                1 => (Compare(comparison), Real),
                3 => (Compare(comparison), Bytes),
                _ => return Err(unsupported),
            }
        }
        200 => (Arithmetic(Operator::Plus), Real),
        203 => (Arithmetic(Operator::Plus), Int),
        204 => (Arithmetic(Operator::Minus), Real),
        207 => (Arithmetic(Operator::Minus), Int),
        208 => (Arithmetic(Operator::Multiply), Real),
        210 => (Arithmetic(Operator::Multiply), Int),
        211 => (Arithmetic(Operator::Divide), Real),
        218 => (Arithmetic(Operator::Multiply), Uint),
        3101 => (And, Int),
        3102 => (Or, Int),
        3104 => (Not, Int),
        3106 => (Not, Real),
        3113 => (IsNull, Real),
        3114 => (IsNull, Bytes),
        3116 => (IsNull, Int),
        4001 => (In, Int),
        4002 => (In, Real),
        4004 => (In, Bytes),
        4101 => (IfNull, Int),
        4102 => (IfNull, Real),
        4104 => (IfNull, Bytes),
        4107 => (If, Int),
        4108 => (If, Real),
        4110 => (If, Bytes),
        7029 => (Length, Bytes),
        _ => return Err(unsupported),
    })
}
