//! A store's side of a restore: it runs a step in the regions that it leads, and reports where it did.
//! A file is downloaded once for all of them, and verified completely before any of its records is proposed.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use nokv_backup::{Checksum, DataFile, FileInfo, Locations, Record, RecordKind, is_before_end};
use nokv_engine::{Engine, KeyRange, WriteBatch};
use nokv_percolator::{Error as MvccError, Key, Timestamp};
use nokv_proto::metapb::Region;
use nokv_proto::nokvpb::restore_job::Phase;
use nokv_proto::nokvpb::restore_step_request::Step;
use nokv_proto::nokvpb::{RestoreMapping, RestoreRange, RestoreStepRequest, RestoreStepResponse};
use nokv_proto::version::Feature;
use nokv_raftstore::marks::Stage;
use nokv_raftstore::{RegionError, RegionExt as _, RequestContext, Role, marks};
use prometheus::IntCounter;
use prost::Message;
use tokio::sync::{Mutex, OwnedMutexGuard, Semaphore};

use super::forward::Forwarder;
use super::mapping::{restored_key, within};
use super::{RestoreError, Result, old_versions, records, refused};
use crate::executor::{ExecuteError, Executor};
use crate::uncached::Uncached;

/// Files that a store has in memory at a time. One is decoded, which takes several times its size; the other is
/// downloaded meanwhile.
const FILES_MAX: usize = 2;
/// Size of a proposal, in bytes, unless one record is larger.
const BATCH_BYTES: usize = 1 << 20;
/// Regions of one request without a file.
pub(super) const REGIONS_MAX: usize = 64;
/// Regions to which one request writes at a time.
const WRITES_MAX: usize = 32;

/// Runs the steps of restores on one store. Cheap to clone.
#[derive(Clone, Debug)]
pub struct RestoreSteps<E: Engine> {
    executor: Executor<E>,
    locations: Locations,
    files: Arc<Semaphore>,
    decoded: Arc<Mutex<()>>,
    batch_bytes: usize,
    has_threads: bool,
    pub(super) downloaded_bytes: IntCounter,
    pub(super) forwarder: Option<Arc<Forwarder>>,
}

/// The records of a file that are to be written, in key order.
#[derive(Default)]
struct Selected {
    file: String,
    records: Vec<Placed>,
    _turn: Option<OwnedMutexGuard<()>>,
}

pub(super) struct Placed {
    /// Where it is restored, in the form of region bounds.
    pub(super) position: Bytes,
    /// With its new key.
    pub(super) record: Record,
    /// Its part of the manifest's checksum.
    sum: u64,
}

/// One region's part of a request.
struct Part<'a> {
    request: &'a RestoreStepRequest,
    mapping: &'a RestoreMapping,
    region: &'a Region,
    context: RequestContext,
    range: KeyRange<'a>,
}

impl<E: Engine> RestoreSteps<E> {
    /// For the regions of `executor`, reading only below `locations`.
    pub fn new(executor: Executor<E>, locations: Locations) -> Self {
        let help = "Bytes of backup files that this node has downloaded to write their records";
        let downloaded_bytes = IntCounter::new("nokv_restore_downloaded_bytes_total", help).expect("the name is valid");
        let files = Arc::new(Semaphore::new(FILES_MAX));
        Self {
            executor,
            locations,
            files,
            decoded: Arc::default(),
            batch_bytes: BATCH_BYTES,
            has_threads: true,
            downloaded_bytes,
            forwarder: None,
        }
    }

    /// The same for the simulator: on the calling thread only, and with proposals of `batch_bytes`.
    #[must_use]
    pub fn simulated(self, batch_bytes: usize) -> Self {
        Self { batch_bytes, has_threads: false, ..self }
    }

    /// Runs a step.
    pub async fn step(&self, request: &RestoreStepRequest) -> RestoreStepResponse {
        let mut response = RestoreStepResponse::default();
        match self.in_regions(request, &mut response).await {
            Ok(()) => {}
            Err(RestoreError::Unavailable(reason)) => response.unavailable = reason,
            Err(RestoreError::Refused(reason)) => response.refused = reason,
        }
        response
    }

    async fn in_regions(&self, request: &RestoreStepRequest, response: &mut RestoreStepResponse) -> Result<()> {
        let (Some(mapping), Ok(step)) = (&request.mapping, Step::try_from(request.step)) else {
            return refused("invalid restore step");
        };
        if let Some(forwarder) = self.forwarder.as_ref().filter(|_| request.forwards && step == Step::Write) {
            let _permit = self.files.acquire().await;
            *response = forwarder.forward(request, &self.download(request, mapping).await?.records).await;
            return Ok(());
        }
        if request.payload.is_empty() && self.led_parts(request).is_empty() {
            return Ok(());
        }
        if request.backup != 0 {
            self.locations.open(&request.location)?.manifest(request.backup).await?;
        }
        let (_permit, selected) = match step {
            // Its sender has a permit, and may be this store.
            Step::Write if !request.payload.is_empty() => (None, forwarded(request, mapping)?),
            Step::Write => (self.files.acquire().await.ok(), self.download(request, mapping).await?),
            _ => (None, Selected::default()),
        };
        let (parts_max, at_once) = if step == Step::Write { (usize::MAX, WRITES_MAX) } else { (REGIONS_MAX, 1) };
        let parts = self.led_parts(request).into_iter().take(parts_max);
        let steps = Vec::from_iter(parts.map(|part| self.in_part(request, mapping, part, &selected).boxed()));
        let mut steps = stream::iter(steps).buffer_unordered(at_once).boxed();
        while response.found.is_none()
            && let Some(result) = steps.next().await
        {
            match result {
                Ok(part) => add(response, part),
                Err(RestoreError::Unavailable(reason)) => response.unavailable = reason,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// The parts of the request's ranges that lie in regions led here, in key order.
    fn led_parts(&self, request: &RestoreStepRequest) -> Vec<(Arc<Region>, RestoreRange)> {
        let mut parts = Vec::<(Arc<Region>, RestoreRange)>::new();
        for status in self.executor.raftstore().regions().iter().filter(|status| status.state.role == Role::Leader) {
            let region = &status.state.region;
            let ranges = within(&request.ranges, (&region.start_key, &region.end_key));
            parts.extend(ranges.into_iter().map(|range| (region.clone(), range)));
        }
        parts.sort_by(|(_, one), (_, other)| one.start.cmp(&other.start));
        // Regions are listed one by one, so two may overlap after a split or merge.
        parts.dedup_by(|(_, next), (_, last)| is_before_end(&next.start, &last.end));
        parts
    }

    async fn in_part(
        &self,
        request: &RestoreStepRequest,
        mapping: &RestoreMapping,
        (region, part): (Arc<Region>, RestoreRange),
        selected: &Selected,
    ) -> Result<RestoreStepResponse> {
        let (region_id, epoch) = (region.region_id(), region.region_epoch);
        let context = RequestContext { region_id, epoch, ..RequestContext::default() };
        let (range, mut response) = (KeyRange::new(&part.start, &part.end), RestoreStepResponse::default());
        self.in_region(&Part { request, mapping, region: &region, context, range }, selected, &mut response).await?;
        response.done.extend(response.found.is_none().then_some(part));
        Ok(response)
    }

    async fn in_region(&self, part: &Part<'_>, selected: &Selected, response: &mut RestoreStepResponse) -> Result<()> {
        if part.request.phase() == Phase::Removing && self.was_opened(part).await? {
            return Ok(());
        }
        match part.request.step() {
            Step::Inspect if part.request.phase() == Phase::Opening => self.seal(part).await?,
            Step::Inspect => self.inspect(part, response).await?,
            Step::Mark => self.mark(part).await?,
            Step::Unmark => self.propose(part, marks::Step::Finish, WriteBatch::new()).await?,
            Step::Clear => self.clear(part).await?,
            Step::Write => {
                let placed = placed_in(&selected.records, part.range.start, part.range.end);
                self.write(part, placed).await?;
                if part.request.verify {
                    self.verify(part, placed, &selected.file).await?;
                }
                response.records += placed.len() as u64;
                response.checksum = placed.iter().fold(response.checksum, |sum, it| sum.wrapping_add(it.sum));
            }
        }
        Ok(())
    }

    async fn inspect(&self, part: &Part<'_>, response: &mut RestoreStepResponse) -> Result<()> {
        let view = self.executor.raftstore().view(&part.context).await?.view;
        response.found = records::any_key(&view, part.mapping, part.range).await?;
        let total = response.old_versions.get_or_insert_default();
        if response.found.is_none() && part.mapping.txn {
            let (found, key) = old_versions::count(&view, part.range, &part.request.snapshots).await?;
            old_versions::add(total, found);
            response.found = key.filter(|_| part.request.finds_deleted);
        }
        Ok(())
    }

    /// True if the restore that is being aborted has opened the part to clients, which a recovered placement may not
    /// know. It did that under the id before that of the abort.
    async fn was_opened(&self, part: &Part<'_>) -> Result<bool> {
        let marks = self.executor.raftstore().view(&part.context).await?.marks_record()?;
        Ok(marks.finished.saturating_add(1) >= part.request.restore && marks.check_open(part.range).is_ok())
    }

    async fn mark(&self, part: &Part<'_>) -> Result<()> {
        let step = self.closing_step(part);
        let after_ts = if step == marks::Step::Replace { part.request.up_to_ts } else { 0 };
        let instruction = marks::Instruction::of_range(step, part.request.restore, 0, part.range);
        let (instruction, none) = (marks::Instruction { after_ts, ..instruction }, WriteBatch::new());
        Ok(self.executor.instruct(&part.context, instruction, &none).await?)
    }

    /// True if the request names its phase, and regions may record what it does to their ranges.
    fn records_ranges(&self, request: &RestoreStepRequest) -> bool {
        request.phase.is_some() && self.executor.raftstore().cluster_version().require(Feature::RangeHistory).is_ok()
    }

    /// The step that marks a part. Copies wait for the restore of a whole cluster: a backup made meanwhile would be
    /// empty, and the newest in its location.
    fn closing_step(&self, Part { request, mapping, .. }: &Part<'_>) -> marks::Step {
        let is_partial = !mapping.to.is_empty() && !mapping.raw && mapping.txn != mapping.raw_v2;
        match request.phase() {
            _ if !self.records_ranges(request) => marks::Step::Begin,
            Phase::Writing if !is_partial && mapping.txn => marks::Step::Replace,
            _ if !is_partial => marks::Step::Begin,
            Phase::Checking => marks::Step::Close,
            _ if mapping.txn => marks::Step::Hide,
            _ => marks::Step::HideRaw,
        }
    }

    /// Makes copies wait for a hidden part, so that none has only those regions that open first.
    async fn seal(&self, part: &Part<'_>) -> Result<()> {
        let spans = self.executor.raftstore().view(&part.context).await?.marks_record()?.spans(part.range);
        if spans.iter().any(|span| matches!(span.stage, Stage::Hidden | Stage::HiddenRaw)) {
            self.propose(part, marks::Step::Seal, WriteBatch::new()).await?;
        }
        Ok(())
    }

    /// Deletes the keys of a part. Its mark keeps commands out.
    async fn clear(&self, part: &Part<'_>) -> Result<()> {
        let view = self.executor.raftstore().view(&part.context).await?;
        if part.mapping.txn {
            // Copies that read the range must learn that its versions go. They do so only from cluster version 0.4 on.
            let record = view.marks_record()?;
            if !record.covers(part.request.restore, part.range) {
                return Err(not_marked());
            }
            let is_read = record.spans(part.range).iter().any(|it| matches!(it.stage, Stage::Plain | Stage::Restored));
            // The step also refuses clients' reads at earlier timestamps, so it is needed where copies wait, too.
            let is_read = is_read || self.records_ranges(part.request) && part.request.phase() == Phase::Checking;
            let step = (if is_read { marks::Step::Erase } else { marks::Step::Write }, part.request.restore);
            let replicate =
                |ops| async move { self.executor.restore_step(&part.context, step, part.range, &ops).await };
            self.executor.erase(&part.context, &view, part.range, replicate).await?;
        }
        self.propose(part, marks::Step::Write, records::clear_raw(&view.view, part.mapping, part.range)?).await
    }

    async fn download(&self, request: &RestoreStepRequest, mapping: &RestoreMapping) -> Result<Selected> {
        let Ok(file) = <FileInfo as Message>::decode(request.file.clone()) else {
            return refused("invalid restore step");
        };
        let storage = self.locations.open(&request.location)?;
        let content = storage.target.get(&file.name).await?;
        self.downloaded_bytes.inc_by(content.len() as u64);
        let turn = self.decoded.clone().lock_owned().await;
        let (mapping, window) = (mapping.clone(), request.after_ts.saturating_add(1)..=request.up_to_ts);
        let select = move || {
            let records = file.decode(&content, storage.key.as_ref())?.into_iter();
            drop(content);
            let records = records.filter(|record| !record.is_transactional() || window.contains(&record.commit_ts));
            let mut records: Vec<_> = records.filter_map(|record| place(&mapping, record)).collect();
            if records.iter().any(|it| it.record.key.len() > Key::USER_KEY_BYTES_MAX) {
                return refused(format!("a key in backup file {} is too long under the new prefix", file.name));
            }
            records.sort_by(|one, other| one.position.cmp(&other.position));
            Ok(Selected { file: file.name, records, _turn: Some(turn) })
        };
        if !self.has_threads {
            return select();
        }
        crate::blocking::run(select).await.map_err(|error| RestoreError::Unavailable(error.to_string()))?
    }

    async fn write(&self, part: &Part<'_>, placed: &[Placed]) -> Result<()> {
        if !part.region.encodes_raw_v2 && placed.iter().any(|it| it.record.kind == RecordKind::RawV2) {
            return refused("a cluster created from a topology file or by release 0.1 cannot store raw keys of API V2");
        }
        let mut batch = WriteBatch::new();
        for (number, Placed { position, record, .. }) in placed.iter().enumerate() {
            records::put(record, position, &mut batch);
            let next = placed.get(number + 1).map(|next| next.position.len() + next.record.value.len());
            if next.is_none_or(|next| batch.encoded_bytes() + next > self.batch_bytes) {
                self.executor.admit_restored_data(part.region, &part.context, batch.encoded_bytes()).await?;
                self.propose(part, marks::Step::Write, std::mem::take(&mut batch)).await?;
            }
        }
        Ok(())
    }

    /// Reads the range back at the backup's timestamp.
    async fn verify(&self, part: &Part<'_>, placed: &[Placed], file: &str) -> Result<()> {
        let mut expected = Checksum::default();
        let pairs = placed.iter().map(|it| &it.record).filter(|record| record.kind != RecordKind::Delete);
        pairs.for_each(|record| expected.add(&record.key, &record.value));
        let view = self.executor.raftstore().view(&part.context).await?;
        if !view.marks()?.covers(part.request.restore, part.range) {
            return Err(not_marked());
        }
        let found =
            records::checksum(&Uncached(view.view), part.mapping, part.range, Timestamp(part.request.up_to_ts)).await?;
        if found == expected {
            return Ok(());
        }
        refused(format!("verification failed: region {} differs from backup file {file}", part.region.id))
    }

    async fn propose(&self, part: &Part<'_>, step: marks::Step, ops: WriteBatch) -> Result<()> {
        Ok(self.executor.restore_step(&part.context, (step, part.request.restore), part.range, &ops).await?)
    }
}

/// Adds the response for other ranges.
pub(super) fn add(total: &mut RestoreStepResponse, part: RestoreStepResponse) {
    total.done.extend(part.done);
    total.found = total.found.take().or(part.found);
    total.records += part.records;
    total.checksum = total.checksum.wrapping_add(part.checksum);
    if let Some(counted) = part.old_versions {
        old_versions::add(total.old_versions.get_or_insert_default(), counted);
    }
}

/// Those of sorted `records` that lie in a range.
pub(super) fn placed_in<'a>(records: &'a [Placed], start: &[u8], end: &[u8]) -> &'a [Placed] {
    let first = records.partition_point(|it| it.position < start);
    records.get(first..records.partition_point(|it| is_before_end(&it.position, end))).unwrap_or_default()
}

/// The records that another store has selected and sorted.
fn forwarded(request: &RestoreStepRequest, mapping: &RestoreMapping) -> Result<Selected> {
    let Some(records) = DataFile::records(request.payload.clone()) else { return refused("invalid restore step") };
    Ok(Selected { records: records.into_iter().filter_map(|it| place(mapping, it)).collect(), ..Selected::default() })
}

fn not_marked() -> RestoreError {
    RestoreError::Unavailable("the key range is not marked for this restore".to_owned())
}

pub(super) fn place(mapping: &RestoreMapping, record: Record) -> Option<Placed> {
    let key = restored_key(mapping, &record)?;
    let mut checksum = Checksum::default();
    if record.kind != RecordKind::Delete {
        checksum.add(&record.key, &record.value);
    }
    let record = Record { key, ..record };
    Some(Placed { position: record.position(), record, sum: checksum.sum })
}

impl From<ExecuteError> for RestoreError {
    fn from(error: ExecuteError) -> Self {
        match error {
            ExecuteError::Region(RegionError::RaftEntryTooLarge { .. }) => Self::Refused(error.to_string()),
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<RegionError> for RestoreError {
    fn from(error: RegionError) -> Self {
        ExecuteError::from(error).into()
    }
}

impl From<MvccError> for RestoreError {
    fn from(error: MvccError) -> Self {
        ExecuteError::Machine(error).into()
    }
}
