//! Why a request has no response. An error of SQL, such as an overflow, is not among these: it is a response.
//! No message contains a key or a value.

use crate::tipb;

/// A request that cannot be answered. Repeating it does not help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The request contradicts the protocol.
    #[error("malformed coprocessor request: {0}")]
    Malformed(&'static str),
    /// The request uses something that TinySQL does not.
    #[error("the coprocessor does not support {what} {code}; it serves TinySQL only")]
    Unsupported {
        /// What kind of thing.
        what: &'static str,
        /// Its number in the protocol.
        code: i64,
    },
    /// The request exceeds one of the [`limits`](crate::limits).
    #[error("coprocessor request exceeds the limit of {max} {what}; simplify the statement")]
    TooLarge {
        /// What is counted.
        what: &'static str,
        /// The limit.
        max: usize,
    },
    /// A pair in the request's ranges is not what the request says it is.
    #[error("the scanned range holds data that TinySQL did not write: {0}")]
    Data(&'static str),
}

impl Error {
    /// Refuses a `count` above `max`.
    pub(crate) fn check_size(count: usize, max: usize, what: &'static str) -> Result<(), Error> {
        if count > max { Err(Error::TooLarge { what, max }) } else { Ok(()) }
    }
}

impl From<prost::DecodeError> for Error {
    fn from(_: prost::DecodeError) -> Error {
        Error::Malformed("invalid protobuf")
    }
}

/// Why running a request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure<E> {
    /// The source failed.
    Source(E),
    /// The caller refused to reserve more memory.
    OutOfMemory,
    /// The request or the data is at fault.
    Request(Error),
}

/// Why an executor cannot go on.
#[derive(Debug)]
pub(crate) enum Stop {
    Sql(Box<tipb::Error>),
    OutOfMemory,
    Request(Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Stop {
        Stop::Request(error)
    }
}

/// Why a scan cannot go on: its source or its executors.
#[derive(Debug)]
pub(crate) enum Interrupted<E> {
    Source(E),
    Executor(Stop),
}

impl<E> From<Stop> for Interrupted<E> {
    fn from(stop: Stop) -> Self {
        Interrupted::Executor(stop)
    }
}
