//! The files of a log backup, and which of them a restore to a point in time reads.
//!
//! ```text
//!   log/CLUSTER/data/RUN-NUMBER          commits of any keys, in any order, some of them twice
//!   log/CLUSTER/segments/FROM-TO-RUN     the data files that hold the commits in (FROM, TO]; written after them
//!   log/CLUSTER/segments/FROM-TO-RUN-breaks     the same, if it has a range deletion or a restore
//! ```
//!
//! A segment is complete by itself. Segments of different runs may overlap; each moment is read from the best one.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::try_join_all;
use nokv_engine::failpoint;
use nokv_percolator::Key;
use prost::Message;

use crate::catalog::READS_MAX;
use crate::failpoints::PREFER_LONGEST_SEGMENT;
use crate::{Error, FileInfo, Manifest, Result, Storage};

pub(crate) const LOGS: &str = "log";
/// Ends the name of a segment with breaks, so that they are found without reading every segment.
const BREAKS: &str = "-breaks";

/// Every commit of a cluster within an interval of timestamps.
#[derive(Clone, PartialEq, Message)]
pub struct Segment {
    /// Exclusive.
    #[prost(uint64, tag = "1")]
    pub from: u64,
    /// Inclusive.
    #[prost(uint64, tag = "2")]
    pub to: u64,
    /// The files that hold them. They may hold other commits too.
    #[prost(message, repeated, tag = "3")]
    pub files: Vec<FileInfo>,
    /// Ranges whose changes are incomplete.
    #[prost(message, repeated, tag = "4")]
    pub breaks: Vec<Break>,
}

/// A range deletion or a restore. The range cannot be restored to a time above `after` from a backup below `timestamp`.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Break {
    /// The first user key.
    #[prost(bytes = "bytes", tag = "1")]
    pub start: Bytes,
    /// The first user key behind the range; empty means no upper limit.
    #[prost(bytes = "bytes", tag = "2")]
    pub end: Bytes,
    /// The last timestamp up to which the range's changes are complete.
    #[prost(uint64, tag = "3")]
    pub after: u64,
    /// The time of the operation.
    #[prost(uint64, tag = "4")]
    pub timestamp: u64,
}

/// Further fields of a [`Segment`], which release 0.3 ignores.
#[doc(hidden)]
#[derive(Clone, PartialEq, Message)]
pub struct Extension {
    /// The breaks that are known to have left their ranges empty.
    #[prost(message, repeated, tag = "5")]
    pub deletions: Vec<Break>,
    /// Users, roles, tokens and keyspaces, as the server encodes them; empty if they are not recorded.
    #[prost(bytes = "bytes", tag = "15")]
    pub metadata: Bytes,
}

impl Break {
    /// Its range as region bounds.
    #[doc(hidden)]
    pub fn bounds(&self) -> [Bytes; 2] {
        [&self.start, &self.end].map(|key| if key.is_empty() { Bytes::new() } else { Key::encode(key).into_encoded() })
    }

    /// False if the log continues `base` past it: it is older, or a deletion after which `base` has read its range.
    pub(crate) fn blocks(&self, base: &Manifest, is_deletion: bool) -> bool {
        let is_in_base = || {
            let [start, end] = self.bounds();
            base.parts_in((&start, &end)).all(|part| part.history >= self.timestamp)
        };
        self.timestamp > base.timestamp && !(is_deletion && is_in_base())
    }
}

/// What a restore reads to get from a backup to a later time.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// Each file once. The reader keeps the records within the interval.
    pub files: Vec<FileInfo>,
    /// A restore must be refused if one of these overlaps its keys.
    pub breaks: Vec<Break>,
}

/// The name of a data file. `run` tells one writer from all others.
pub fn data_name(cluster_id: u64, run: u64, number: u64) -> String {
    format!("{}/{run}-{number}", data_folder(cluster_id))
}

pub(crate) fn data_folder(cluster_id: u64) -> String {
    format!("{LOGS}/{cluster_id}/data")
}

fn segment_name(cluster_id: u64, (from, to): (u64, u64), run: u64) -> String {
    format!("{}/{from:020}-{to:020}-{run}", segments_folder(cluster_id))
}

pub(crate) fn segments_folder(cluster_id: u64) -> String {
    format!("{LOGS}/{cluster_id}/segments")
}

/// A segment as its name describes it.
pub(crate) struct Listed {
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) run: u64,
    pub(crate) has_breaks: bool,
    pub(crate) name: String,
}

/// An interval (from, to] between two segments that no segment covers.
pub(crate) struct Gap {
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// A run leaves no gap. So if one wrote the segments on both sides, this is the name of what is lost.
    pub(crate) missing: Option<String>,
}

/// The intervals (from, to] that `listed` covers, oldest first.
pub(crate) fn intervals(listed: &[Listed]) -> Vec<(u64, u64)> {
    merged(listed.iter().map(|segment| (segment.from, segment.to)))
}

/// The union of `parts`, oldest first.
pub(crate) fn merged(parts: impl Iterator<Item = (u64, u64)>) -> Vec<(u64, u64)> {
    let (mut parts, mut intervals) = (Vec::from_iter(parts), Vec::<(u64, u64)>::new());
    parts.sort_unstable();
    for (from, to) in parts {
        match intervals.last_mut().filter(|(_, end)| from <= *end) {
            Some((_, end)) => *end = to.max(*end),
            None => intervals.push((from, to)),
        }
    }
    intervals
}

/// An interval (from, to] that is read from one segment.
pub(crate) struct Step<'a> {
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) listed: &'a Listed,
}

impl Step<'_> {
    /// The last moment that a break of its segment leaves restorable. Earlier steps report their own breaks.
    pub(crate) fn before(&self, it: &Break) -> u64 {
        it.after.max(self.from)
    }
}

/// The best segment for each moment, in order: one without breaks, or else that of the earliest run. A run that starts
/// after a range deletion finds the versions before it gone, which an earlier run may have read.
pub(crate) fn steps(listed: &[Listed]) -> Vec<Step<'_>> {
    let counts_breaks = !failpoint::is_on(PREFER_LONGEST_SEGMENT);
    let rank = |it: &&Listed| ((it.has_breaks && counts_breaks).then_some(it.run), Reverse(it.to));
    let bounds = BTreeSet::from_iter(listed.iter().flat_map(|it| [it.from, it.to]));
    let (mut steps, mut open, mut rest) = (Vec::<Step<'_>>::new(), Vec::new(), listed.iter().peekable());
    for (&from, &to) in bounds.iter().zip(bounds.iter().skip(1)) {
        open.extend(std::iter::from_fn(|| rest.next_if(|it| it.from <= from)));
        open.retain(|it| it.to > from);
        let Some(listed) = open.iter().copied().min_by_key(rank) else { continue };
        match steps.last_mut().filter(|last| last.listed.name == listed.name) {
            Some(last) => last.to = to,
            None => steps.push(Step { from, to, listed }),
        }
    }
    steps
}

/// The steps that a restore reads for (`after`, `to`], up to the first gap.
pub(crate) fn path(listed: &[Listed], after: u64, to: u64) -> Vec<Step<'_>> {
    let mut reached = after;
    let later = steps(listed).into_iter().skip_while(|step| step.to <= after);
    later.take_while(|step| (step.from..to).contains(&std::mem::replace(&mut reached, step.to))).collect()
}

/// The gaps between the [`intervals`].
pub(crate) fn gaps(cluster_id: u64, listed: &[Listed]) -> Vec<Gap> {
    let intervals = intervals(listed);
    let gap = |(&(_, from), &(to, _))| {
        let has_ended = |run| listed.iter().any(|before| before.run == run && before.to <= from);
        let run = listed.iter().find(|after| after.from == to && has_ended(after.run)).map(|after| after.run);
        Gap { from, to, missing: run.map(|run| segment_name(cluster_id, (from, to), run)) }
    };
    intervals.iter().zip(intervals.iter().skip(1)).map(gap).collect()
}

impl Storage {
    /// Writes a segment whose data files are written.
    pub async fn write_segment(&self, cluster_id: u64, run: u64, segment: &Segment) -> Result<()> {
        self.write_segment_with(cluster_id, run, segment, &Extension::default()).await
    }

    /// The same, with further fields.
    #[doc(hidden)]
    pub async fn write_segment_with(
        &self,
        cluster_id: u64,
        run: u64,
        segment: &Segment,
        extension: &Extension,
    ) -> Result<()> {
        let mut name = segment_name(cluster_id, (segment.from, segment.to), run);
        name.extend((!segment.breaks.is_empty()).then_some(BREAKS));
        self.write(&name, &[segment.encode_to_vec(), extension.encode_to_vec()].concat()).await
    }

    /// The intervals (from, to] that the log covers without a gap, oldest first.
    pub async fn log_intervals(&self, cluster_id: u64) -> Result<Vec<(u64, u64)>> {
        Ok(intervals(&self.segments(cluster_id).await?))
    }

    /// The latest timestamp that was written to the log, even if its segment is lost; at least `after`.
    pub async fn log_end(&self, cluster_id: u64, after: u64) -> Result<u64> {
        let log = self.log(cluster_id).await?;
        log.check_markers().map(|()| log.end().max(after))
    }

    /// The files that hold the commits in (`after`, `to`].
    ///
    /// # Errors
    /// [`Error::Refused`] if the log has a gap in the interval, or ends before `to`; errors of reading a segment.
    pub async fn log_plan(&self, cluster_id: u64, after: u64, to: u64) -> Result<Plan> {
        Ok(self.log_plan_from(&Manifest::empty(cluster_id, after), to).await?.0)
    }

    /// [`Storage::log_plan`] on top of a backup. The range deletions that it overlapped are no breaks, and are returned
    /// newest first: a restore must skip the commits in their ranges up to their timestamps. Last come the start
    /// and the metadata of each segment.
    #[doc(hidden)]
    pub async fn log_plan_from(&self, base: &Manifest, to: u64) -> Result<(Plan, Vec<Break>, Vec<(u64, Bytes)>)> {
        let (after, listed) = (base.timestamp, self.segments(base.cluster_id).await?);
        let path = path(&listed, after, to);
        let reached = path.last().map_or(after, |segment| segment.to);
        if reached < to {
            let until = listed.iter().find(|segment| segment.from > reached).map_or(to, |segment| segment.from.min(to));
            let gap = gaps(base.cluster_id, &listed).into_iter().find(|gap| (gap.from..gap.to).contains(&reached));
            let cause = gap.and_then(|gap| gap.missing).map(|file| format!(" ({})", Error::NotFound { file }));
            return Err(Error::Refused(format!(
                "the log backup does not cover the timestamps from {reached} to {until}{}; restore to an earlier time, \
                 or from a later backup (see `nokv backup list`)",
                cause.unwrap_or_default()
            )));
        }
        let mut segments = Vec::new();
        for chunk in path.chunks(READS_MAX) {
            let reads = Vec::from_iter(chunk.iter().map(|step| self.extended_segment(step.listed)));
            segments.extend(try_join_all(reads).await?);
        }
        let (mut plan, mut deleted, mut logged) = (Plan::default(), Vec::new(), Vec::new());
        for (step, (Segment { from, files, breaks, .. }, Extension { deletions, metadata })) in
            path.iter().zip(segments)
        {
            logged.push((from, metadata));
            plan.files.extend(files.into_iter().filter(|it| it.commit_ts_max > after && it.commit_ts_min <= to));
            for it in breaks.into_iter().filter(|it| it.timestamp > after && it.after < to) {
                match it.timestamp > to || it.blocks(base, deletions.contains(&it)) {
                    true => plan.breaks.push(Break { after: step.before(&it), ..it }),
                    false => deleted.push(it),
                }
            }
        }
        deleted.sort_by_key(|it| Reverse(it.timestamp));
        plan.files.sort_by(|one, other| one.name.cmp(&other.name));
        plan.files.dedup_by(|one, other| one.name == other.name);
        // A break is repeated in each segment up to its timestamp.
        plan.breaks.dedup_by_key(|it| (it.start.clone(), it.end.clone(), it.timestamp));
        Ok((plan, deleted, logged))
    }

    /// Ordered by `from`. Other files in the folder are ignored.
    pub(crate) async fn segments(&self, cluster_id: u64) -> Result<Vec<Listed>> {
        let folder = segments_folder(cluster_id);
        let parse = |file: &String| {
            let numbers = file.strip_suffix(BREAKS).unwrap_or(file).split('-');
            let numbers: Vec<u64> = numbers.map(|number| number.parse().ok()).collect::<Option<_>>()?;
            let [from, to, run] = numbers.try_into().ok()?;
            Some(Listed { from, to, run, has_breaks: file.ends_with(BREAKS), name: format!("{folder}/{file}") })
        };
        let mut listed: Vec<_> = self.target.list(&folder).await?.files.iter().filter_map(parse).collect();
        listed.sort_by_key(|segment| segment.from);
        Ok(listed)
    }

    pub(crate) async fn segment(&self, listed: &Listed) -> Result<Segment> {
        Ok(self.extended_segment(listed).await?.0)
    }

    pub(crate) async fn extended_segment(&self, listed: &Listed) -> Result<(Segment, Extension)> {
        let (payload, damaged) =
            (self.read(&listed.name).await?, |reason: String| Error::damaged(&listed.name, reason));
        let segment = Segment::decode(payload.clone()).map_err(|error| damaged(error.to_string()))?;
        if (segment.from, segment.to) != (listed.from, listed.to) {
            return Err(damaged("it describes another interval".to_owned()));
        }
        Ok((segment, Extension::decode(payload).map_err(|error| damaged(error.to_string()))?))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::MemoryTarget;

    fn file(name: &str, commit_ts_min: u64, commit_ts_max: u64) -> FileInfo {
        FileInfo { name: name.to_owned(), commit_ts_min, commit_ts_max, ..FileInfo::default() }
    }

    /// Two runs overlap from 20 to 25; nothing covers 30 to 40.
    async fn log() -> (MemoryTarget, Storage) {
        let target = MemoryTarget::default();
        let storage = Storage::new(Arc::new(target.clone()), None);
        let breaks = vec![Break { after: 42, timestamp: 45, ..Break::default() }];
        let segments = [
            (1, Segment { from: 10, to: 20, files: vec![file("a", 11, 12), file("b", 15, 23)], breaks: Vec::new() }),
            (1, Segment { from: 20, to: 25, files: vec![file("b", 15, 23)], breaks: Vec::new() }),
            (2, Segment { from: 20, to: 30, files: vec![file("c", 23, 29)], breaks: Vec::new() }),
            (3, Segment { from: 40, to: 50, files: Vec::new(), breaks }),
        ];
        for (run, segment) in segments {
            storage.write_segment(7, run, &segment).await.unwrap();
        }
        (target, storage)
    }

    #[tokio::test]
    async fn a_plan_has_the_files_of_its_interval_or_names_the_gap() {
        let (_, storage) = log().await;
        let names = async |after, to| {
            let plan = storage.log_plan(7, after, to).await.map_err(|error| error.to_string())?;
            Ok::<String, String>(plan.files.into_iter().map(|file| file.name).collect())
        };
        assert_eq!(names(10, 30).await.unwrap(), "abc");
        assert_eq!(names(12, 22).await.unwrap(), "b");
        for (after, to, gap) in [(9, 20, "from 9 to 10"), (25, 45, "from 30 to 40"), (40, 51, "from 50 to 51")] {
            assert!(names(after, to).await.unwrap_err().contains(gap), "{gap}");
        }
        assert!(storage.log_plan(8, 10, 11).await.is_err(), "another cluster's log");
        assert_eq!(storage.log_intervals(7).await.unwrap(), [(10, 30), (40, 50)]);
        assert_eq!([storage.log_end(7, 10).await, storage.log_end(7, 55).await], [Ok(50), Ok(55)]);
        for (after, to, breaks) in [(40, 42, 0), (40, 43, 1), (44, 50, 1), (45, 50, 0)] {
            assert_eq!(storage.log_plan(7, after, to).await.unwrap().breaks.len(), breaks, "({after}, {to}]");
        }
    }

    #[tokio::test]
    async fn every_damaged_byte_of_a_segment_is_reported_with_its_name() {
        let (target, storage) = log().await;
        let name = target.names().into_iter().next().unwrap();
        let intact = target.file(&name).unwrap();
        for at in 0..intact.len() {
            let mut damaged = intact.to_vec();
            damaged[at] ^= 1;
            target.set_file(&name, Some(damaged.into()));
            let error = storage.log_plan(7, 10, 20).await.unwrap_err().to_string();
            assert!(error.contains(&name), "byte {at}: {error}");
        }
    }
}
