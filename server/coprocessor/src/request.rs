//! A request, decoded and checked once, and then run over a source.
//! Decoding needs no data, so a bad request is refused before it takes a read view or a thread.

use bytes::Bytes;
use prost::Message;

use crate::analyze::Analyze;
use crate::budget::{Budget, Reserve};
use crate::dag::Dag;
use crate::error::{Error, Failure, Interrupted, Stop};
use crate::limits::REQUEST_BYTES_MAX;
use crate::source::{KeyRange, Source};
use crate::tipb;

/// The `tp` of a request that runs a part of a query.
pub const TYPE_DAG: i64 = 103;
/// The `tp` of a request that collects statistics.
pub const TYPE_ANALYZE: i64 = 104;

/// A valid request.
#[derive(Debug)]
pub struct Request(Plan);

#[derive(Debug)]
enum Plan {
    Dag(Dag),
    Analyze(Analyze),
}

impl Request {
    /// Decodes the fields `tp` and `data` of a `coprocessor.Request`.
    pub fn decode(tp: i64, data: &[u8]) -> Result<Request, Error> {
        Error::check_size(data.len(), REQUEST_BYTES_MAX, "bytes")?;
        let data = Bytes::copy_from_slice(data);
        match tp {
            TYPE_DAG => Dag::compile(Message::decode(data)?).map(Plan::Dag),
            TYPE_ANALYZE => Analyze::compile(Message::decode(data)?).map(Plan::Analyze),
            code => Err(Error::Unsupported { what: "request type", code }),
        }
        .map(Request)
    }

    /// Returns the `data` of the response. The ranges are read in the order given, which need not be ascending, or in
    /// its reverse if the request says so. An error of SQL is a response too.
    pub fn run<S: Source>(
        &self,
        source: &mut S,
        ranges: &[KeyRange],
        reserve: Reserve<'_>,
    ) -> Result<Vec<u8>, Failure<S::Error>> {
        if ranges.iter().any(|range| !range.end.is_empty() && range.start > range.end) {
            return Err(Failure::Request(Error::Malformed("a range ends before it starts")));
        }
        let budget = &mut Budget::new(reserve);
        let result = match &self.0 {
            Plan::Dag(dag) => dag.run(source, ranges, budget),
            Plan::Analyze(analyze) => analyze.run(source, ranges, budget),
        };
        result.or_else(|interrupted| match interrupted {
            Interrupted::Source(error) => Err(Failure::Source(error)),
            Interrupted::Executor(Stop::OutOfMemory) => Err(Failure::OutOfMemory),
            Interrupted::Executor(Stop::Request(error)) => Err(Failure::Request(error)),
            Interrupted::Executor(Stop::Sql(error)) => {
                Ok(tipb::SelectResponse { error: Some(*error), ..Default::default() }.encode_to_vec())
            }
        })
    }
}
