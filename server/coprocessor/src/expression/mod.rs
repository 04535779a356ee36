//! Expressions over one row. Their types are settled when they are compiled: the operands of a comparison or of
//! arithmetic are both integers, both reals or both strings, with a conversion wherever the request had others.
//!
//! | file | what |
//! | --- | --- |
//! | `signature.rs` | the functions, by their numbers in the protocol |
//! | `compile.rs` | from a message to an [`Expression`], within the limits |
//! | `evaluate.rs` | from an [`Expression`] and a row to a value |

mod compile;
mod evaluate;
mod signature;

pub(crate) use compile::Compiler;
use signature::{Comparison, Operator};

use crate::datum::{Datum, Kind};

#[derive(Debug)]
pub(crate) enum Expression {
    Constant(Datum<'static>),
    Column(usize),
    /// A `CHAR` column, filled with blanks to so many characters.
    PaddedColumn(usize, usize),
    Convert(Kind, Box<Expression>),
    Compare(Comparison, Box<[Expression; 2]>),
    /// With the type of its result.
    Arithmetic(Operator, Kind, Box<[Expression; 2]>),
    And(Vec<Expression>),
    Or(Vec<Expression>),
    Not(Box<Expression>),
    IsNull(Box<Expression>),
    In(Box<Expression>, Vec<Expression>),
    /// `IN` with a list of constants, which is searched by bisection.
    InSorted {
        needle: Box<Expression>,
        sorted: Vec<Datum<'static>>,
        has_null: bool,
    },
    IfNull(Box<[Expression; 2]>),
    If(Box<[Expression; 3]>),
    Length(Box<Expression>),
}
