//! Coprocessor requests: admitted as a scan of all their ranges is, and evaluated by `nokv-coprocessor` on one view.
//!
//! ```text
//!   view ──► small request? ──► on this task ── too many keys ──► read pool ──► response
//!                 └─ no ────────────────────────────────────────────▲   │ no memory now
//!                                                                   └───┴─ wait for room, start again
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `source.rs` | the visible pairs of a view, for the evaluator |
//! | `failpoints.rs` | mistakes for the simulator to find |

pub mod failpoints;
mod source;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nokv_coprocessor::{Failure, KeyRange, Request};
use nokv_engine::{Engine, ReadView, failpoint};
use nokv_percolator::{Isolation, Key, KeyError, ReadPoint, Reply, Timestamp};
use nokv_proto::metapb::Region;
use nokv_raftstore::{RegionError, RegionExt as _, RegionView, RequestContext};

use self::source::{Stop, ViewSource, Work};
use super::{ExecuteError, Executor, RegionScan};
use crate::read_pool::{ReadStage, Turn};
use crate::response_memory::{Growing, TooLarge};

/// A request up to this size is first tried on its own task: a lookup by primary key must not wait behind a table scan.
const SHORT_REQUEST_BYTES_MAX: usize = 4 << 10;
/// The work after which it moves to the read pool.
const SHORT_WORK_MAX: Work = Work { keys: 256, bytes: 64 << 10 };

/// A coprocessor request for one region.
#[derive(Clone, Debug)]
pub struct Coprocess {
    /// The type of `data`: a DAG or an analyze request.
    pub kind: i64,
    /// The encoded request.
    pub data: Bytes,
    /// Ranges of user keys within the region. An empty end is the region's.
    pub ranges: Vec<KeyRange>,
    /// The point in time.
    pub read: ReadPoint,
    /// How long it may take, including all waits.
    pub timeout: Duration,
}

/// Why a coprocessor request that reached its region has no result.
#[derive(Debug, thiserror::Error)]
pub enum CoprocessError {
    /// A lock is in the way, which the client resolves; or the timestamp cannot be read at.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The request or a stored row is not valid. Asking again does not help.
    #[error(transparent)]
    Invalid(#[from] nokv_coprocessor::Error),
    /// The result and what is kept to compute it exceed the size of a response. The client asks for less.
    #[error(
        "the coprocessor request needs more than {bytes_max} bytes of memory for one region; select fewer rows or \
         groups, or raise --response-max-mib"
    )]
    TooLarge {
        /// The limit.
        bytes_max: usize,
    },
    /// It was cancelled at its deadline.
    #[error("the coprocessor request exceeded its deadline of {} ms", .0.as_millis())]
    Deadline(Duration),
}

/// The encoded response, or why there is none.
type Computed = Result<Bytes, CoprocessError>;

impl<E: Engine> Executor<E> {
    /// Evaluates a coprocessor request, and returns the `data` of its response.
    ///
    /// # Errors
    /// See [`ExecuteError`].
    pub async fn coprocess(&self, context: &RequestContext, request: Coprocess) -> Result<Computed, ExecuteError> {
        let timeout = request.timeout;
        let computed = tokio::time::timeout(timeout, self.compute(context, request)).await;
        self.report_missing_value(context.region_id, computed.unwrap_or(Ok(Err(CoprocessError::Deadline(timeout)))))
    }

    async fn compute(&self, context: &RequestContext, mut request: Coprocess) -> Result<Computed, ExecuteError> {
        let mut answer = self.response_memory().of_scan();
        answer.room().await?;
        let view = match self.view_to_coprocess(context, &mut request).await? {
            Ok(view) => view,
            Err(error) => return Ok(Err(error.into())),
        };
        if failpoint::is_on(failpoints::IGNORE_LOCKS) {
            request.read.isolation = Isolation::ReadCommitted;
        }
        let job = Arc::new(Job { view, request });
        let mut outcome = job.run_if_short();
        let mut stage = ReadStage::New;
        let error = loop {
            match outcome {
                Err(Failure::OutOfMemory | Failure::Source(Stop::Interrupted)) => {}
                Err(Failure::Source(Stop::Machine(error))) => return self.checked(Err(error)),
                Err(Failure::Source(Stop::Key(error))) => break error.into(),
                Err(Failure::Request(error)) => break error.into(),
                Ok(data) => return Ok(respond(data, answer)),
            }
            answer.room().await?;
            let (job, mut lent) = (job.clone(), answer.for_other_thread());
            let run = move |turn: &Turn<'_>| (job.run_in_pool(&mut lent, turn), lent);
            let (ran, returned) = self.read_pool.run_unbroken(stage, run).await?;
            (answer, stage) = (returned, ReadStage::Continued);
            match ran {
                Ok(ran) => outcome = ran,
                Err(TooLarge(bytes_max)) => break CoprocessError::TooLarge { bytes_max },
            }
        };
        Ok(Err(error))
    }

    /// The view of a scan from the first range to the last.
    async fn view_to_coprocess(
        &self,
        context: &RequestContext,
        request: &mut Coprocess,
    ) -> Result<Reply<RegionView<E::View>>, ExecuteError> {
        let (lower, upper) = span(&request.ranges);
        let mut scan = RegionScan { lower, upper, read: request.read.clone(), ..RegionScan::default() };
        let is_planted = failpoint::is_on(failpoints::KEEP_MAX_TS) || failpoint::is_on(failpoints::IGNORE_SAFE_POINT);
        if failpoint::is_on(failpoints::KEEP_MAX_TS) {
            scan.read.version = Timestamp(1);
        }
        if is_planted {
            scan.read.version = scan.read.version.max(self.safe_point());
        }
        let ignores_epoch = failpoint::is_on(failpoints::CLIP_TO_ANY_EPOCH);
        let context = RequestContext { epoch: context.epoch.filter(|_| !ignores_epoch), ..context.clone() };
        let view = scan.view(&self.unrestricted(), &context).await?;
        if let (Ok(view), false) = (&view, ignores_epoch) {
            check_within(&view.region, &request.ranges)?;
        }
        if !is_planted {
            request.read = scan.read;
        }
        Ok(view)
    }
}

/// From the lowest start to the highest end, encoded.
fn span(ranges: &[KeyRange]) -> (Bytes, Bytes) {
    let start = ranges.iter().map(|range| range.start.as_slice()).min();
    let end = ranges.iter().map(|range| range.end.as_slice()).max_by_key(|end| (end.is_empty(), *end));
    encoded(start.unwrap_or_default(), end.unwrap_or_default())
}

fn encoded(start: &[u8], end: &[u8]) -> (Bytes, Bytes) {
    (Key::encode(start).into_encoded(), if end.is_empty() { Bytes::new() } else { Key::encode(end).into_encoded() })
}

/// A scan is clipped to its region, and its client sees where it ended. An aggregate of a clipped range is just wrong.
fn check_within(region: &Region, ranges: &[KeyRange]) -> Result<(), RegionError> {
    if region.end_key.is_empty() {
        return Ok(());
    }
    let end = Key::first_from(&region.end_key);
    let beyond = ranges.iter().flat_map(|range| [&range.start, &range.end]).find(|bound| **bound > end);
    beyond.map_or(Ok(()), |bound| region.check_key(Key::encode(bound).as_encoded()))
}

/// The result as a response that counts until it is sent.
fn respond(data: Vec<u8>, mut answer: Growing) -> Computed {
    let uncounted = data.len().saturating_sub(answer.bytes());
    answer.add(1, uncounted).map_err(|TooLarge(bytes_max)| CoprocessError::TooLarge { bytes_max })?;
    let mut data = Bytes::from(data);
    answer.finish(Some(&mut data));
    Ok(data)
}

type Outcome = Result<Vec<u8>, Failure<Stop>>;

/// A request and its view. It has no effect, so it can be interrupted and run again.
struct Job<V> {
    view: RegionView<V>,
    request: Coprocess,
}

impl<V: ReadView> Job<V> {
    fn run_if_short(&self) -> Outcome {
        if self.request.data.len() > SHORT_REQUEST_BYTES_MAX {
            return Err(Failure::Source(Stop::Interrupted));
        }
        self.run(&|work| work.keys < SHORT_WORK_MAX.keys && work.bytes < SHORT_WORK_MAX.bytes, &mut |_| false)
    }

    /// What `answer` has counted for an earlier run is used first, so each run gets further than the one before.
    fn run_in_pool(&self, answer: &mut Growing, turn: &Turn<'_>) -> Result<Outcome, TooLarge> {
        let (mut held, mut within_limit) = (0_usize, Ok(()));
        let outcome = self.run(&|_| turn.proceed(), &mut |bytes| {
            held = held.saturating_add(bytes);
            let Some(more) = held.checked_sub(answer.bytes()).filter(|more| *more > 0) else { return true };
            answer.try_room() && {
                within_limit = answer.add(0, more);
                within_limit.is_ok()
            }
        });
        within_limit.map(|()| outcome)
    }

    fn run(&self, proceed: &dyn Fn(Work) -> bool, reserve: &mut dyn FnMut(usize) -> bool) -> Outcome {
        let Coprocess { kind, data, ranges, read, .. } = &self.request;
        let request = Request::decode(*kind, data).map_err(Failure::Request)?;
        let mut source = ViewSource { view: &self.view, read, proceed, work: Work::default() };
        let outcome = request.run(&mut source, ranges, reserve);
        if let (Ok(_), Some(first)) = (&outcome, ranges.first()) {
            self.view.load().scanned(source.work.keys, source.work.bytes, Key::encode(&first.start).as_encoded());
        }
        outcome
    }
}
