//! The statistics of `ANALYZE TABLE`, for an index or for the columns of a table, in one pass and bounded memory.
//! They are made of encoded datums. TinySQL hashes the same bytes when it estimates, so the encodings are not a choice.
//!
//! | file | what |
//! | --- | --- |
//! | `histogram.rs` | buckets of about equal depth over sorted values |
//! | `collector.rs` | the counts, samples and sketches of a column |
//! | `sketch.rs` | count-min and Flajolet-Martin sketches |

mod collector;
mod histogram;
mod sketch;

use std::ops::ControlFlow;

use collector::Collector;
use histogram::Histogram;
use prost::Message;
use sketch::{CountMin, Shape};

use crate::budget::Budget;
use crate::column::Column;
use crate::datum::take_ordered;
use crate::error::{Error, Interrupted, Stop};
use crate::limits::{BUCKETS_MAX, COLUMNS_MAX, INDEX_COLUMNS_MAX, SAMPLES_MAX, SKETCH_DEPTH_MAX, SKETCH_WIDTH_MAX};
use crate::row::{BAD_INDEX_KEY, Layout, Row, index_datums};
use crate::source::{Direction, KeyRange, Source, walk};
use crate::tipb::{self, analyze_type};

#[derive(Debug)]
pub(crate) enum Analyze {
    Index(Index),
    Columns(Columns),
}

#[derive(Debug)]
pub(crate) struct Index {
    columns: usize,
    buckets: usize,
    shape: Shape,
}

#[derive(Debug)]
pub(crate) struct Columns {
    columns: Vec<Column>,
    buckets: usize,
    samples: usize,
    hashes: usize,
    shape: Shape,
}

impl Analyze {
    pub fn compile(request: tipb::AnalyzeReq) -> Result<Analyze, Error> {
        let no_body = Error::Malformed("an analyze request lacks the message of its type");
        let buckets = |count| size(count, BUCKETS_MAX, "histogram buckets");
        match request.tp {
            analyze_type::INDEX => {
                let request = request.idx_req.ok_or(no_body)?;
                Ok(Analyze::Index(Index {
                    columns: size(request.num_columns.into(), INDEX_COLUMNS_MAX, "columns")?,
                    buckets: buckets(request.bucket_size)?,
                    shape: shape(request.cmsketch_depth, request.cmsketch_width)?,
                }))
            }
            analyze_type::COLUMNS => {
                let request = request.col_req.ok_or(no_body)?;
                Ok(Analyze::Columns(Columns {
                    columns: Column::decode_all(request.columns_info, COLUMNS_MAX)?,
                    buckets: buckets(request.bucket_size)?,
                    samples: size(request.sample_size, SAMPLES_MAX, "samples")?,
                    hashes: size(request.sketch_size, SAMPLES_MAX, "hashes in a sketch")?,
                    shape: shape(request.cmsketch_depth, request.cmsketch_width)?,
                }))
            }
            code => Err(Error::Unsupported { what: "analyze type", code: code.into() }),
        }
    }

    pub fn run<S: Source>(
        &self,
        source: &mut S,
        ranges: &[KeyRange],
        budget: &mut Budget<'_>,
    ) -> Result<Vec<u8>, Interrupted<S::Error>> {
        match self {
            Analyze::Index(index) => index.run(source, ranges, budget),
            Analyze::Columns(columns) => columns.run(source, ranges, budget),
        }
    }
}

impl Index {
    /// A histogram over all columns together, and a sketch of each prefix of the columns.
    fn run<S: Source>(
        &self,
        source: &mut S,
        ranges: &[KeyRange],
        budget: &mut Budget<'_>,
    ) -> Result<Vec<u8>, Interrupted<S::Error>> {
        let mut histogram = Histogram::new(self.buckets);
        let mut sketch = CountMin::new(self.shape, budget)?;
        walk(source, ranges, Direction::Forward, |key, _| {
            let datums = index_datums(key)?;
            let (mut prefix, mut rest) = (&[][..], datums);
            for _ in 0..self.columns {
                let length = prefix.len() + take_ordered(&mut rest).ok_or(BAD_INDEX_KEY)?.len();
                prefix = datums.get(..length).ok_or(BAD_INDEX_KEY)?;
                sketch.add(prefix);
            }
            histogram.add(prefix, budget).map(ControlFlow::Continue)
        })?;
        Ok(encode(&tipb::AnalyzeIndexResp { hist: Some(histogram.finish()), cms: sketch.finish() }, budget)?)
    }
}

impl Columns {
    /// A histogram of an integer primary key, which comes first and is sorted, and a collector for each other column.
    fn run<S: Source>(
        &self,
        source: &mut S,
        ranges: &[KeyRange],
        budget: &mut Budget<'_>,
    ) -> Result<Vec<u8>, Interrupted<S::Error>> {
        let has_primary_key = self.columns.first().is_some_and(|column| column.is_primary_key);
        let mut histogram = has_primary_key.then(|| Histogram::new(self.buckets));
        let mut collectors = Vec::new();
        for (position, column) in self.columns.iter().enumerate().skip(has_primary_key.into()) {
            collectors.push((position, column, Collector::new(self, budget)?));
        }
        let mut encoded = Vec::new();
        walk(source, ranges, Direction::Forward, |key, value| {
            let row = Row::new(Layout::Table, &self.columns, key, value)?;
            if let Some(histogram) = &mut histogram {
                encoded.clear();
                row.get(0)?.put_ordered(&mut encoded);
                histogram.add(&encoded, budget)?;
            }
            for (position, column, collector) in &mut collectors {
                let datum = row.get(*position)?;
                encoded.clear();
                if column.is_handle {
                    datum.put_ordered(&mut encoded);
                } else {
                    datum.put_compact(&mut encoded);
                }
                collector.add((!datum.is_null()).then_some(&encoded), budget)?;
            }
            Ok(ControlFlow::Continue(()))
        })?;
        let collectors = collectors.into_iter().map(|(_, _, collector)| collector.finish()).collect();
        Ok(encode(&tipb::AnalyzeColumnsResp { collectors, pk_hist: histogram.map(Histogram::finish) }, budget)?)
    }
}

fn size(count: i64, max: usize, what: &'static str) -> Result<usize, Error> {
    let count = usize::try_from(count).map_err(|_| Error::Malformed("a size is negative"))?;
    Error::check_size(count, max, what).map(|()| count)
}

fn shape(depth: i32, width: i32) -> Result<Shape, Error> {
    Ok(Shape {
        depth: size(depth.into(), SKETCH_DEPTH_MAX, "rows in a sketch")?,
        width: size(width.into(), SKETCH_WIDTH_MAX, "counters in a row of a sketch")?,
    })
}

fn encode(response: &impl Message, budget: &mut Budget<'_>) -> Result<Vec<u8>, Stop> {
    budget.charge(response.encoded_len())?;
    Ok(response.encode_to_vec())
}
