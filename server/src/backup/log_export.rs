//! A store's part of the log backup: it follows the changes of some ranges, uploads them, and reports its files.
//! It keeps nothing beyond the stream of one call, and writes no segment.

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt as _, StreamExt as _};
use nokv_client::jobs::Backoff;
use nokv_client::{Changes, Client, ScanRange, Timestamp};
use nokv_engine::{Engine, failpoint};
use nokv_percolator::Key;
use nokv_proto::errors::ErrorCode;
use nokv_proto::nokvpb::export_log_response::Failure;
use nokv_proto::nokvpb::log_export_server::{LogExport, LogExportServer};
use nokv_proto::nokvpb::{ExportLogRequest, ExportLogResponse, RestoreRange};
use nokv_raftstore::{Raftstore, StoreIdent};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

use super::log_files::{LogFiles, LogRun, Meter};
use super::{ExportOptions, LogMetrics};

/// A planted bug: a store reports changes as uploaded that are only in its memory.
pub const REPORT_BEFORE_UPLOAD: &str = "log backup: report changes before they are uploaded";

/// A message may have a range for each region of a store.
pub(super) const MESSAGE_BYTES_MAX: usize = 256 << 20;
/// The shortest interval between two responses.
const REPORT_EVERY: Duration = Duration::from_millis(100);
/// How long an upload is retried before the share is left to another store.
const RETRY_MAX: Duration = Duration::from_secs(30);

pub(super) type Requests = BoxStream<'static, ExportLogRequest>;
pub(super) type Responses = BoxStream<'static, Result<ExportLogResponse, Status>>;

/// Why a share does not advance.
#[derive(Debug)]
pub(super) struct Trouble(pub(super) Failure, pub(super) String);

impl From<nokv_backup::Error> for Trouble {
    fn from(error: nokv_backup::Error) -> Self {
        let lasts = error.needs_operator() || !error.is_retryable();
        Self(if lasts { Failure::NeedsOperator } else { Failure::Retrying }, error.to_string())
    }
}

impl From<nokv_client::Error> for Trouble {
    fn from(error: nokv_client::Error) -> Self {
        let failure = match error.code() {
            ErrorCode::SnapshotTooOld => Failure::BelowSafePoint,
            _ if error.is_retryable() => Failure::Retrying,
            _ => Failure::FeedEnded,
        };
        Self(failure, error.to_string())
    }
}

impl From<Status> for Trouble {
    fn from(status: Status) -> Self {
        Self(Failure::Retrying, status.message().to_owned())
    }
}

/// The next response so far.
type Report = Mutex<ExportLogResponse>;

fn note(report: &Report, Trouble(failure, error): Trouble) {
    let mut report = report.lock();
    (report.failure, report.error) = (failure.into(), error);
}

/// Uploads the shares of one node. Clones share the rate limit.
#[derive(Clone)]
pub(crate) struct LogExporter {
    client: Client,
    options: ExportOptions,
    meter: Meter,
    /// True once the node shuts down, which waits for open streams.
    pub(crate) stopping: Arc<OnceLock<watch::Receiver<bool>>>,
}

impl LogExporter {
    pub(crate) fn new(client: Client, options: ExportOptions, metrics: LogMetrics) -> Self {
        Self { client, meter: Meter::new(options.rate.clone(), metrics), options, stopping: Arc::default() }
    }

    pub(crate) fn routes<E: Engine>(&self, raftstore: Raftstore<E>) -> Routes {
        Routes::new(LogExportServer::new(Service(self.clone(), raftstore)).max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// Works while the responses are being waited for.
    pub(super) fn export(&self, first: ExportLogRequest, requests: Requests) -> Responses {
        let report = Arc::new(Report::default());
        let (work, stopping) = (self.clone().follow(first, requests, report.clone()).boxed(), self.stopping.clone());
        let next = stream::unfold(Some(work), move |work| {
            let (report, stopping) = (report.clone(), stopping.clone());
            async move {
                let (mut work, sent) = (work?, report.lock().clone());
                while *report.lock() == sent {
                    if stopping.get().is_some_and(|it| *it.borrow()) {
                        return None;
                    }
                    if let Ok(Err(trouble)) = timeout(REPORT_EVERY, &mut work).await {
                        note(&report, trouble);
                        return Some((report.lock().clone(), None));
                    }
                }
                let mut report = report.lock();
                let (uploaded, error) = (std::mem::take(&mut report.uploaded), std::mem::take(&mut report.error));
                Some((ExportLogResponse { uploaded, error, ..report.clone() }, Some(work)))
            }
        });
        next.map(Ok).boxed()
    }

    async fn open(&self, request: &ExportLogRequest) -> nokv_backup::Result<LogFiles> {
        let ranges = user_ranges(&request.ranges);
        if ranges.is_empty() {
            return Err(nokv_backup::Error::Refused("the share has no keys".to_owned()));
        }
        let storage = self.options.locations.open(&request.location)?;
        let run = LogRun { storage, history: request.history, run: request.run, task: Some(request.task) };
        run.check_location().await?;
        let changes = Changes::of(&self.client, ScanRange::default(), ranges, Timestamp(request.from_ts));
        let mut files = LogFiles::new(changes, run, request.from_ts);
        (files.meter, files.file_number) = (self.meter.clone(), request.file_number);
        Ok(files)
    }

    async fn follow(
        self,
        first: ExportLogRequest,
        mut requests: Requests,
        report: Arc<Report>,
    ) -> Result<Infallible, Trouble> {
        let mut files = self.open(&first).await?;
        let (mut flush_ts, mut uploaded_ts) = (first.flush_ts, first.from_ts);
        loop {
            let resolved_ts = files.draft.segment.to;
            if files.file.bytes() >= self.options.file_bytes || (uploaded_ts < flush_ts && flush_ts <= resolved_ts) {
                upload(&mut files, &report).await?;
            }
            {
                let mut report = report.lock();
                // A break says up to when its range is complete, so it is not reported before those changes are.
                if files.file.is_empty() || failpoint::is_on(REPORT_BEFORE_UPLOAD) {
                    let mut uploaded = Vec::from(std::mem::take(&mut report.uploaded));
                    uploaded.extend(files.draft.take_encoded());
                    (report.uploaded, uploaded_ts) = (uploaded.into(), resolved_ts);
                }
                (report.resolved_ts, report.uploaded_ts) = (resolved_ts, uploaded_ts);
                report.break_ts = files.draft.break_ts();
            }
            tokio::select! {
                biased;
                request = requests.next() => {
                    flush_ts = request.ok_or_else(|| Status::cancelled("the stream was closed"))?.flush_ts;
                }
                read = files.read() => match read.map_err(Trouble::from) {
                    Err(trouble @ Trouble(Failure::Retrying, _)) => note(&report, trouble),
                    read => read?,
                },
            }
        }
    }
}

/// The user keys of `ranges`. Adjoining ones become one, so that a merged region needs one subscription.
pub(super) fn user_ranges(ranges: &[RestoreRange]) -> Vec<ScanRange> {
    let mut joined = Vec::<ScanRange>::new();
    for range in ranges {
        let (start, end) = (Key::first_from(&range.start), Key::first_from(&range.end));
        match joined.last_mut() {
            // It lies between two raw keys.
            _ if !range.end.is_empty() && end <= start => {}
            Some(last) if last.end == start => last.end = end.into(),
            _ => joined.push(ScanRange { start: start.into(), end: end.into() }),
        }
    }
    joined
}

async fn upload(files: &mut LogFiles, report: &Report) -> Result<(), Trouble> {
    let (mut backoff, mut failing_since) = (Backoff::default(), None);
    while let Err(error) = files.upload().await {
        if failing_since.get_or_insert_with(Instant::now).elapsed() > RETRY_MAX {
            return Err(error.into());
        }
        note(report, error.into());
        backoff.wait().await;
    }
    Ok(())
}

struct Service<E: Engine>(LogExporter, Raftstore<E>);

#[tonic::async_trait]
impl<E: Engine> LogExport for Service<E> {
    type ExportLogStream = Responses;

    async fn export_log(&self, request: Request<Streaming<ExportLogRequest>>) -> Result<Response<Responses>, Status> {
        let mut requests = request.into_inner();
        let first = requests.message().await?.unwrap_or_default();
        if !matches!(StoreIdent::load(self.1.engine()), Ok(Some(ident)) if ident.cluster == first.cluster_id) {
            return Err(Status::unavailable("the node at this address belongs to another cluster"));
        }
        Ok(Response::new(self.0.export(first, tokio_stream::StreamExt::map_while(requests, Result::ok).boxed())))
    }
}
