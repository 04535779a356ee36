//! A node's part of a backup: it reads one file's worth of a range that it leads, and uploads it.
//! One range is read at a time and few files are in memory, whatever the number of requests.

use std::sync::Arc;

use nokv_backup::{FILE_BYTES, FileInfo, Locations, Part, RawDigest, Storage, data_name};
use nokv_engine::failpoint::{self, BACK_UP_BELOW_SAFE_POINT, BACK_UP_WITHOUT_HISTORY};
use nokv_engine::{Engine, KeyRange};
use nokv_percolator::Timestamp;
use nokv_proto::nokvpb::{ExportRangeRequest, ExportRangeResponse};
use nokv_proto::version::Feature;
use nokv_raftstore::marks::{Span, Stage};
use nokv_raftstore::{RegionId, RequestContext, StoreIdent};
use prometheus::IntCounter;
use prost::Message as _;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Instant, sleep_until};

use super::read_range::RangeRead;
use super::restorable::read_paced;
use super::{BackupError, BackupRate};
use crate::executor::{ExecuteError, Executor};
use crate::service::lock_to_wire;
use crate::uncached::Uncached;

/// Files that are being read or uploaded.
const FILES_MAX: usize = 3;

/// How a node exports.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ExportOptions {
    /// Where it may write.
    pub locations: Locations,
    /// How fast it may read.
    pub rate: BackupRate,
    /// The size before compression at which a file ends.
    pub file_bytes: usize,
    /// Read and compress on a thread that serves no requests. The simulator has no other thread.
    pub in_background: bool,
}

impl Default for ExportOptions {
    fn default() -> Self {
        Self {
            locations: Locations::default(),
            rate: BackupRate::default(),
            file_bytes: FILE_BYTES,
            in_background: true,
        }
    }
}

/// Exports the ranges of one store.
#[derive(Debug)]
pub struct Exporter<E: Engine> {
    executor: Executor<E>,
    pub(super) options: ExportOptions,
    /// When the rate limit allows the next read. Locked while a range is read.
    next_read: Mutex<Instant>,
    files: Arc<Semaphore>,
    /// Locked while a file is verified. Verification has its own share of the rate, so that it delays no backup.
    verifying: Mutex<()>,
    pub(super) uploaded_bytes: IntCounter,
}

pub(super) fn counter(name: &str, help: &str) -> IntCounter {
    IntCounter::new(name, help).expect("the name is a valid constant")
}

impl<E: Engine> Exporter<E> {
    /// The exporter of the store of `executor`.
    pub fn new(executor: Executor<E>, options: ExportOptions) -> Self {
        let uploaded_bytes = counter("nokv_backup_uploaded_bytes_total", "Bytes of backup files that were uploaded");
        let files = Arc::new(Semaphore::new(FILES_MAX));
        let (next_read, verifying) = (Mutex::new(Instant::now()), Mutex::default());
        Self { executor, options, next_read, files, verifying, uploaded_bytes }
    }

    /// Exports the beginning of a range.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub async fn export(&self, request: &ExportRangeRequest) -> Result<ExportRangeResponse, BackupError> {
        // Region ids are the same in every new cluster, and another one's node may have taken over an address.
        let ident = StoreIdent::load(self.executor.raftstore().engine()).ok().flatten();
        if request.cluster_id != 0 && ident.is_none_or(|ident| ident.cluster != request.cluster_id) {
            return Err(BackupError::Unavailable("the node at this address belongs to another cluster".to_owned()));
        }
        if !request.probe.is_empty() || !request.verify_file.is_empty() {
            return self.check(request).await.map(|()| ExportRangeResponse::default());
        }
        // Until this store has learned the cluster version, its range deletions leave the history number unchanged.
        if let Err(disabled) = self.executor.raftstore().cluster_version().require(Feature::Restore) {
            return Err(BackupError::Unavailable(disabled.to_string()));
        }
        let context = RequestContext { region_id: RegionId(request.region_id), ..RequestContext::default() };
        let (range, timestamp) = ((request.start.clone(), request.end.clone()), Timestamp(request.timestamp));
        let mut part = Part { start: request.start.to_vec(), ..Part::default() };
        if request.history_only {
            let (view, end) = self.executor.view_to_export(&context, range, timestamp).await?;
            (part.end, part.history) = (end.to_vec(), view.history().map_err(ExecuteError::from)?);
            return Ok(ExportRangeResponse { part: part.encode_to_vec().into(), ..ExportRangeResponse::default() });
        }
        let storage = self.open(request).await?;
        let permit = self.files.clone().acquire_owned().await.map_err(|_| BackupError::NotLeader)?;
        let mut next_read = self.next_read.lock().await;
        sleep_until(*next_read).await;
        let began = Instant::now();
        let (view, end) = self.executor.view_to_export(&context, range, timestamp).await?;
        part.history = view.history().map_err(ExecuteError::from)?;
        let has_new_history = part.history != request.since_history && !failpoint::is_on(BACK_UP_WITHOUT_HISTORY);
        part.replaces = request.since == 0 || has_new_history;
        let since = (!part.replaces).then_some(Timestamp(request.since));
        let missing = self.executor.missing_up_to(&view, since, timestamp)?;
        if let Some(safe_point) = missing.filter(|_| !failpoint::is_on(BACK_UP_BELOW_SAFE_POINT)) {
            return Ok(ExportRangeResponse { safe_point: safe_point.0, ..ExportRangeResponse::default() });
        }
        let (start, file_bytes) = (request.start.clone(), self.options.file_bytes);
        let bypass_locks = request.bypass_locks.iter().copied().collect();
        let hidden = |span: &Span| matches!(span.stage, Stage::Hidden | Stage::HiddenRaw).then_some(span.stage);
        let (hidden, end) = Executor::<E>::leading_spans(&view, KeyRange::new(&start, &end), hidden)?;
        let (is_incremental, known) = (request.since != 0, request.raw_digest.map(RawDigest));
        let with_raw = !is_incremental || known.is_some();
        let read = RangeRead { start, end, timestamp, since, with_raw, hidden, file_bytes, bypass_locks };
        let name = data_name(request.timestamp, &format!("{:x}-{}", request.coordinator, request.sequence));
        let (key, executor, region) = (storage.key.clone(), self.executor.clone(), context.region_id);
        // The permit goes with the work, which continues if the request is cancelled.
        let work = move || {
            let found = read.execute_comparing(&Uncached(view.view), known).map_err(ExecuteError::Machine);
            let found = executor.report_missing_value(region, found);
            let mut found = found.map_err(|error| BackupError::Failed(error.to_string()))?;
            let file = Some(std::mem::take(&mut found.file)).filter(|file| !file.is_empty() || found.raw.is_some());
            let name = name + &found.raw.map(|digest| digest.suffix(is_incremental)).unwrap_or_default();
            Ok::<_, BackupError>((found, file.map(|file| file.finish(&name, key.as_ref())).transpose()?, permit))
        };
        let (found, file, _permit) = match self.options.in_background {
            true => crate::low_priority::run(work).await.map_err(|it| BackupError::Unavailable(it.to_string()))??,
            false => work()?,
        };
        *next_read = began + self.options.rate.time_for(found.bytes_read as u64);
        drop(next_read);
        if let Some((info, content)) = file {
            storage.target.put(&info.name, content).await?;
            self.uploaded_bytes.inc_by(info.size);
            part.file = Some(info);
        }
        let part = found.end.map(|end| Part { end: end.to_vec(), ..part }.encode_to_vec()).unwrap_or_default();
        let locks = found.locks.into_iter().map(lock_to_wire).collect();
        Ok(ExportRangeResponse { part: part.into(), locks, safe_point: 0 })
    }

    /// Serves a request that only reads a file of the location.
    async fn check(&self, request: &ExportRangeRequest) -> Result<(), BackupError> {
        let ExportOptions { locations, rate, .. } = &self.options;
        if request.verify_file.is_empty() {
            return super::owner::probe(locations, &request.location, &request.probe).await;
        }
        let file = <FileInfo as prost::Message>::decode(request.verify_file.clone());
        let file = file.map_err(|error| BackupError::Failed(error.to_string()))?;
        Ok(read_paced(&self.verifying, rate, &locations.open(&request.location)?, &file).await?)
    }

    /// Opens the location, and checks that it is the one in which the coordinator has put the backup's plan.
    async fn open(&self, request: &ExportRangeRequest) -> Result<Storage, BackupError> {
        let storage = self.options.locations.open(&request.location)?;
        match storage.run(request.timestamp).await {
            Ok(_) => Ok(storage),
            Err(nokv_backup::Error::NotFound { file }) => Err(BackupError::Failed(format!(
                "{file} not found in {}: all nodes must reach the same files at this location",
                request.location
            ))),
            Err(error) => Err(error.into()),
        }
    }
}
