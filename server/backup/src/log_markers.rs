//! What a log is supposed to contain, so that a lost segment can be told from a shorter log.
//!
//! ```text
//!   log/CLUSTER/markers/task-ID      the interval that a task has written; updated after each segment
//!   log/CLUSTER/markers/floor-TS     segments up to TS are deleted on purpose; written before they are
//! ```
//!
//! A target has no conditional writes. A delayed writer can lower a task's end, which only weakens the check. A lower
//! floor would report intact logs as damaged, so each floor has its own name and the highest one applies.

use prost::Message;

use crate::log::{LOGS, Listed, intervals, merged, segments_folder};
use crate::{Error, Result, Storage};

const TASK: &str = "task-";
const FLOOR: &str = "floor-";

/// Segments were written for all of (`from`, `to`].
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Marker {
    #[prost(uint64, tag = "1")]
    from: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) to: u64,
}

fn markers_folder(cluster_id: u64) -> String {
    format!("{LOGS}/{cluster_id}/markers")
}

pub(crate) fn task_name(cluster_id: u64, task: u64) -> String {
    format!("{}/{TASK}{task}", markers_folder(cluster_id))
}

pub(crate) fn floor_name(cluster_id: u64, floor: u64) -> String {
    format!("{}/{FLOOR}{floor}", markers_folder(cluster_id))
}

/// The segments and markers of one cluster.
pub(crate) struct Log {
    pub(crate) cluster_id: u64,
    pub(crate) segments: Vec<Listed>,
    /// Ordered by id.
    pub(crate) tasks: Vec<(u64, Result<Marker>)>,
    pub(crate) floors: Vec<u64>,
}

impl Log {
    pub(crate) fn floor(&self) -> u64 {
        self.floors.iter().copied().max().unwrap_or(0)
    }

    /// The intervals that were written and not pruned, according to the markers.
    fn promised(&self) -> impl Iterator<Item = (u64, u64)> {
        let markers = self.tasks.iter().filter_map(|(_, marker)| marker.as_ref().ok());
        markers.map(|marker| (marker.from.max(self.floor()), marker.to)).filter(|(from, to)| from < to)
    }

    /// The intervals that the log covers, or would cover if no segment were lost.
    pub(crate) fn extent(&self) -> Vec<(u64, u64)> {
        merged(self.promised().chain(intervals(&self.segments)))
    }

    /// The latest timestamp that was written, even if its segment is lost.
    pub(crate) fn end(&self) -> u64 {
        self.extent().last().map_or(0, |&(_, end)| end)
    }

    /// The timestamp at which the last task began or continued the log, even if it has uploaded nothing yet.
    pub(crate) fn resumed_at(&self) -> u64 {
        self.tasks.last().and_then(|(_, marker)| marker.as_ref().ok()).map_or(0, |marker| marker.from)
    }

    /// An error if a marker is damaged, so that the end is unknown.
    pub(crate) fn check_markers(&self) -> Result<()> {
        self.tasks.iter().try_for_each(|(_, marker)| marker.clone().map(drop))
    }

    /// The intervals whose segments are lost.
    pub(crate) fn lost(&self) -> Vec<(u64, u64)> {
        let (present, mut lost) = (intervals(&self.segments), Vec::new());
        for (mut from, to) in merged(self.promised()) {
            for &(start, end) in present.iter().filter(|&&(start, _)| start < to) {
                lost.extend((from < start).then_some((from, start)));
                from = from.max(end);
            }
            lost.extend((from < to).then_some((from, to)));
        }
        lost
    }

    /// An error if a segment is older than every task. A task's id is below those of its runs.
    pub(crate) fn check_first_task(&self) -> Result<()> {
        let is_unknown = |segment: &&Listed| self.tasks.first().is_none_or(|&(id, _)| segment.run < id);
        self.segments.iter().find(is_unknown).map_or(Ok(()), |segment| {
            let reason = format!("the marker of the task that wrote {} is missing", segment.name);
            Err(Error::damaged(&markers_folder(self.cluster_id), reason))
        })
    }

    /// Older backups cannot be a base of this log, even if its lost files are put back.
    pub(crate) fn start(&self) -> u64 {
        let start = self.extent().first().map_or(u64::MAX, |&(from, _)| from);
        let is_known = self.check_first_task().is_ok() && self.tasks.iter().all(|(_, marker)| marker.is_ok());
        if is_known { start } else { start.min(self.floor()) }
    }
}

/// The error for the lost segments of (`from`, `to`].
pub(crate) fn lost_segments(cluster_id: u64, (from, to): (u64, u64)) -> Error {
    Error::damaged(&segments_folder(cluster_id), format!("the segments from timestamp {from} to {to} are missing"))
}

impl Storage {
    /// Writes the marker of a task that logs the commits after `from`. `task` is a new timestamp.
    pub async fn begin_log(&self, cluster_id: u64, task: u64, from: u64) -> Result<()> {
        self.write(&task_name(cluster_id, task), &Marker { from, to: from }.encode_to_vec()).await
    }

    /// True if a log was started in `history`, even if it has no segment yet.
    #[doc(hidden)]
    pub async fn has_log(&self, history: u64) -> Result<bool> {
        let log = self.log(history).await?;
        Ok(!log.tasks.is_empty() || !log.segments.is_empty())
    }

    /// The end of the log of `history`, or the start of its last task if that is later; 0 if it has no log.
    #[doc(hidden)]
    pub async fn last_logged(&self, history: u64) -> Result<u64> {
        let log = self.log(history).await?;
        Ok(log.tasks.last().map_or(0, |&(id, _)| id).max(log.end()))
    }

    /// Checks that this is the location in which `task` was started, and not, for example, an empty mount point.
    pub async fn check_log_task(&self, cluster_id: u64, task: u64) -> Result<()> {
        self.running_marker(cluster_id, task).await.map(drop)
    }

    /// Records that the segments of `task` are written up to `to`. Fails like [`Storage::check_log_task`].
    pub async fn advance_log(&self, cluster_id: u64, task: u64, to: u64) -> Result<()> {
        let marker = self.running_marker(cluster_id, task).await?;
        self.write(&task_name(cluster_id, task), &Marker { to: to.max(marker.to), ..marker }.encode_to_vec()).await
    }

    /// Checks that the location has the running `task`, and that its log reaches `checkpoint`.
    pub async fn check_log_checkpoint(&self, cluster_id: u64, task: u64, checkpoint: u64) -> Result<()> {
        let (marker, log) = (self.running_marker(cluster_id, task).await?, self.log(cluster_id).await?);
        let end = log.segments.iter().fold(marker.from.max(log.floor()), |end, segment| end.max(segment.to));
        if end < checkpoint { Err(lost_segments(cluster_id, (end, checkpoint))) } else { Ok(()) }
    }

    async fn running_marker(&self, cluster_id: u64, task: u64) -> Result<Marker> {
        self.marker(cluster_id, task).await.map_err(|error| match error {
            Error::NotFound { .. } => Error::Refused(format!(
                "{error}; check that the location is mounted on every node, or stop the log backup and start it again"
            )),
            error => error,
        })
    }

    async fn marker(&self, cluster_id: u64, task: u64) -> Result<Marker> {
        let name = task_name(cluster_id, task);
        Marker::decode(self.read(&name).await?).map_err(|_| Error::damaged(&name, "invalid marker"))
    }

    /// The tasks and the floors, each in ascending order.
    async fn list_markers(&self, cluster_id: u64) -> Result<[Vec<u64>; 2]> {
        let files = self.target.list(&markers_folder(cluster_id)).await?.files;
        Ok([TASK, FLOOR].map(|prefix| {
            let mut numbers: Vec<u64> = files.iter().filter_map(|it| it.strip_prefix(prefix)?.parse().ok()).collect();
            numbers.sort_unstable();
            numbers
        }))
    }

    /// Reads tasks, segments and floors in this order, so that concurrent writing and pruning do not look like a loss.
    pub(crate) async fn log(&self, cluster_id: u64) -> Result<Log> {
        let ([ids, mut floors], mut tasks) = (self.list_markers(cluster_id).await?, Vec::new());
        for id in ids {
            match self.marker(cluster_id, id).await {
                Err(error) if error.is_retryable() => return Err(error),
                Err(Error::NotFound { .. }) => {}
                marker => tasks.push((id, marker)),
            }
        }
        let segments = self.segments(cluster_id).await?;
        let [ids, later_floors] = self.list_markers(cluster_id).await?;
        // A task that has started meanwhile promises nothing yet.
        let newest = tasks.last().map(|&(id, _)| id);
        tasks.extend(ids.into_iter().filter(|&id| Some(id) > newest).map(|id| (id, Ok(Marker::default()))));
        floors.extend(later_floors);
        floors.sort_unstable();
        floors.dedup();
        Ok(Log { cluster_id, segments, tasks, floors })
    }
}
