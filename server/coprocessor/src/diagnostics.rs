//! The errors and warnings of SQL, with MySQL's codes and messages.
//! The flags of a request decide whether a truncation or a division by zero is an error, a warning or nothing.

use std::fmt::Display;

use crate::datum::Kind;
use crate::error::Stop;
use crate::limits::WARNINGS_MAX;
use crate::tipb;

const IGNORE_TRUNCATION: u64 = 1;
const TRUNCATION_WARNS: u64 = 2;
pub(crate) const PAD_CHAR: u64 = 4;
const IN_INSERT: u64 = 8;
const IN_DELETE: u64 = 16;
const DIVISION_BY_ZERO_WARNS: u64 = 256;

pub(crate) struct Diagnostics {
    flags: u64,
    pub warnings: Vec<tipb::Error>,
}

impl Diagnostics {
    pub fn new(flags: u64) -> Self {
        Diagnostics { flags, warnings: Vec::new() }
    }

    /// A string that is used as a number is not one.
    pub fn truncated(&mut self) -> Result<(), Stop> {
        if self.flags & IGNORE_TRUNCATION != 0 {
            return Ok(());
        }
        self.report(self.flags & TRUNCATION_WARNS == 0, 1292, "Truncated incorrect DOUBLE value")
    }

    pub fn divided_by_zero(&mut self) -> Result<(), Stop> {
        let is_error = self.flags & (IN_INSERT | IN_DELETE) != 0 && self.flags & DIVISION_BY_ZERO_WARNS == 0;
        self.report(is_error, 1365, "Division by 0")
    }

    fn report(&mut self, is_error: bool, code: i32, message: &str) -> Result<(), Stop> {
        let error = || tipb::Error { code, msg: message.to_owned() };
        if is_error {
            return Err(Stop::Sql(Box::new(error())));
        }
        if self.warnings.len() < WARNINGS_MAX {
            self.warnings.push(error());
        }
        Ok(())
    }
}

/// The result of `operation` does not fit its type.
#[cold]
pub(crate) fn overflow(kind: Kind, operation: impl Display) -> Stop {
    let name = match kind {
        Kind::Int => "BIGINT",
        Kind::Uint => "BIGINT UNSIGNED",
        Kind::Real | Kind::Bytes => "DOUBLE",
    };
    Stop::Sql(Box::new(tipb::Error { code: 1690, msg: format!("{name} value is out of range in '{operation}'") }))
}
