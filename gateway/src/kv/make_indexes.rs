//! Making and removing indexes of a bucket while it is used. Its record says what is to be done; the owner of the
//! index's job does it, and may stop at any moment: the next one resumes at the job's checkpoint.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nokv_client::jobs::{Backoff, Owner};
use nokv_client::{Client, ScanRange, ShownKey};
use nokv_percolator::failpoint;
use nokv_proto::nokvpb::{Job, job};
use nokv_spaces::{Index, IndexState};
use slog::{Logger, warn};

use super::area::Area;
use super::bucket::Bucket;
use super::buckets::{BucketName, read_record};
use super::error::{KvError, Result};
use super::indexes::{Place, document_with, places};
use super::range::behind;
use crate::testing::failpoints::FILL_WITH_SHARD_NUMBERS;
use crate::waits::WAITS;

/// Indexes of a bucket.
pub(crate) const INDEXES_MAX: usize = 8;
/// Bytes of a name, and of a path.
const NAME_BYTES_MAX: usize = 63;
const PATH_BYTES_MAX: usize = 255;
/// Entries that are added in one transaction, and times that it is tried.
const PAGE_ROWS: usize = 64;
const ATTEMPTS: usize = 20;

/// An index that a bucket is to have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IndexWanted {
    pub(crate) name: String,
    /// A JSON Pointer.
    pub(crate) path: String,
    pub(crate) is_unique: bool,
}

impl IndexWanted {
    /// True if `index` has the entries of this one, under whichever name, and is of use.
    fn is(&self, index: &Index) -> bool {
        let is_alive = matches!(index.state, IndexState::Filling | IndexState::Ready);
        is_alive && (&index.path, index.is_unique) == (&self.path, self.is_unique)
    }

    fn check(&self) -> Result<()> {
        let Self { name, path, .. } = self;
        let fault = if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            format!("invalid index name {name:?}: it must be 1 to {NAME_BYTES_MAX} bytes long")
        } else if !path.is_empty() && !path.starts_with('/') || path.len() > PATH_BYTES_MAX {
            format!(
                "{path:?} is not a JSON Pointer of at most {PATH_BYTES_MAX} bytes: use /email for the member \"email\""
            )
        } else {
            return Ok(());
        };
        Err(KvError::Invalid(fault))
    }
}

/// # Errors
/// What cannot be, before anything is done.
pub(crate) fn check_wanted(wanted: &[IndexWanted]) -> Result<()> {
    if wanted.len() > INDEXES_MAX {
        return Err(KvError::Invalid(format!("{} indexes exceed the limit of {INDEXES_MAX} per bucket", wanted.len())));
    }
    for (at, index) in wanted.iter().enumerate() {
        index.check()?;
        if wanted.iter().take(at).any(|before| before.name == index.name) {
            return Err(KvError::Invalid(format!("duplicate index name {:?}", index.name)));
        }
    }
    Ok(())
}

/// The indexes of a new bucket, which has nothing that could be missing in them.
pub(crate) fn first_indexes(wanted: &[IndexWanted], first_id: u64) -> Vec<Index> {
    wanted.iter().zip(first_id..).map(|(index, id)| new(index, id, IndexState::Ready)).collect()
}

/// What a bucket's record names once `wanted` are to be its indexes. An index whose name alone changes keeps its
/// entries, so that a unique one is never suspended.
pub(crate) fn next_indexes(bucket: &Bucket, wanted: &[IndexWanted], first_id: u64) -> Vec<Index> {
    let is_same = |wanted: &IndexWanted, index: &Index| wanted.name == index.name && wanted.is(index);
    let mut missing: Vec<_> = wanted.iter().filter(|it| !bucket.indexes.iter().any(|has| is_same(it, has))).collect();
    let mut next = Vec::new();
    for index in &bucket.indexes {
        let kept = Index { since_ms: bucket.since_ms(index), ..index.clone() };
        next.push(if index.state == IndexState::Dropped || wanted.iter().any(|wanted| is_same(wanted, index)) {
            kept
        } else if let Some(at) = missing.iter().position(|wanted| wanted.is(index)) {
            Index { name: missing.remove(at).name.clone(), ..kept }
        } else {
            Index { state: IndexState::Dropped, since_ms: 0, ..kept }
        });
    }
    next.extend(missing.into_iter().zip(first_id..).map(|(index, id)| new(index, id, IndexState::Filling)));
    next
}

fn new(wanted: &IndexWanted, id: u64, state: IndexState) -> Index {
    let IndexWanted { name, path, is_unique } = wanted.clone();
    Index { id, name, path, is_unique, state, since_ms: 0 }
}

/// True if the index has yet to be built or removed.
pub(super) fn is_unfinished(index: &Index) -> bool {
    matches!(index.state, IndexState::Filling | IndexState::Dropped)
}

/// The job of an index. Its range is that of the index's entries, so only who may write them can set its checkpoint.
pub(super) fn job_of(client: &Client, bucket: &Bucket, index: &Index) -> Owner {
    let (kind, (start_key, end_key)) = (job::Kind::IndexBuild.into(), index.entries(bucket.layout.space));
    let (subject, owner) = (format!("index {:?} of {}", index.name, bucket.name), "gateway".to_owned());
    client.job_owner(Job { kind, object_id: index.id, start_key, end_key, subject, owner, ..Job::default() })
}

/// Does all that is to be done for the indexes of a bucket, one after the other, unless another process is at it.
pub(crate) async fn finish_indexes(client: &Client, name: &BucketName, log: &Logger) -> Result<()> {
    let client = &client.in_one_history();
    loop {
        let Some(bucket) = read_record(client, name).await?.filter(|_| !client.is_standby()) else { return Ok(()) };
        let Some(index) = bucket.indexes.iter().find(|index| is_unfinished(index)).cloned() else { return Ok(()) };
        let job = job_of(client, &bucket, &index);
        let is_same = |it: &Index| (it.id, it.state) == (index.id, index.state);
        let is_needed = || async {
            read_record(client, name).await.ok().flatten().is_some_and(|it| it.indexes.iter().any(is_same))
        };
        let Some(checkpoint) = job.acquire_while(is_needed).await else { return Ok(()) };
        let (start, end) = bucket.layout.space.prefix_range(&[]);
        let left = ScanRange { start: if start < checkpoint && checkpoint < end { checkpoint } else { start }, end };
        let build = Build { client, job: &job, bucket, index: &index, left, keys: 0, log };
        match job.until_fenced(Box::pin(build.run())).await {
            Some(Ok(step)) => {
                let outcome = match step {
                    Step::Becomes(Some(IndexState::Refused)) => "refused: a value is a duplicate, too long or invalid",
                    Step::Unwanted => "the index is no longer needed",
                    _ => "",
                };
                // In this order, a crash in between repeats the build, and leaves no job that nobody would end.
                if let (true, Step::Becomes(next)) = (job.finish(outcome).await, step) {
                    replace(client, name, &index, next).await?;
                }
            }
            Some(Err(error)) => {
                job.give_up().await;
                return Err(error);
            }
            None => {}
        }
    }
}

/// One owner's work on an index.
struct Build<'a> {
    client: &'a Client,
    job: &'a Owner,
    bucket: Bucket,
    index: &'a Index,
    /// The keys that may be missing in the index.
    left: ScanRange,
    keys: usize,
    log: &'a Logger,
}

enum Step {
    GoesOn,
    /// The index is ready for its next state, or to be forgotten.
    Becomes(Option<IndexState>),
    /// The index has changed its state meanwhile, or the bucket is gone.
    Unwanted,
}

impl Build<'_> {
    async fn run(mut self) -> Result<Step> {
        let mut backoff = Backoff::default();
        loop {
            match self.step().await {
                Ok(Step::GoesOn) => backoff.reset(),
                Ok(step) => return Ok(step),
                Err(error) => {
                    // A single write conflict is usual.
                    if error.is_permanent() || backoff.failures() > 0 {
                        self.job.set_error(error.without_keys(), error.is_permanent());
                    }
                    if error.is_permanent() || backoff.failures() == ATTEMPTS {
                        return Err(error);
                    }
                    backoff.wait().await;
                }
            }
        }
    }

    /// Writers maintain the index meanwhile, so it does not matter that the pages are of different moments.
    async fn step(&mut self) -> Result<Step> {
        let Self { client, job, index, .. } = *self;
        if self.bucket.read_at.elapsed() >= WAITS.trusted {
            let is_wanted = |now: &Bucket| {
                let has_index = now.indexes.iter().any(|it| (it.id, it.state) == (index.id, index.state));
                has_index && now.layout == self.bucket.layout && !client.is_standby()
            };
            let Some(now) = read_record(client, &self.bucket.name).await?.filter(is_wanted) else {
                return Ok(Step::Unwanted);
            };
            self.bucket.read_at = now.read_at;
        }
        if self.keys == 0 {
            let due_ms = self.bucket.since_ms(index) + WAITS.complete_after_ms();
            let wait = Duration::from_millis(due_ms.saturating_sub(client.timestamp().await?.physical_ms()));
            if !wait.is_zero() {
                job.set_progress(self.left.start.clone(), "waiting for earlier writes to end".to_owned());
                tokio::time::sleep(wait.min(WAITS.trusted)).await;
                return Ok(Step::GoesOn);
            }
        }
        if index.state == IndexState::Dropped {
            let (start, end) = index.entries(self.bucket.layout.space);
            client.delete_range(ScanRange { start, end }).await?;
            return Ok(Step::Becomes(None));
        }
        Ok(match fill_page(client, &self.bucket, index, self.left.clone()).await? {
            Filled::Until(next) if next < self.left.end => {
                (self.left.start, self.keys) = (next.clone(), self.keys + PAGE_ROWS);
                job.set_progress(next, format!("{} keys read by this owner", self.keys));
                Step::GoesOn
            }
            Filled::Until(_) => Step::Becomes(Some(IndexState::Ready)),
            Filled::Refused(reason) => {
                warn!(self.log, "failed to build an index";
                    "bucket" => %self.bucket.name, "index" => ?index.name, "error" => reason);
                Step::Becomes(Some(IndexState::Refused))
            }
        })
    }
}

/// Notes that an index has come into its next state, or is gone, if nobody has changed it meanwhile.
async fn replace(client: &Client, name: &BucketName, index: &Index, next: Option<IndexState>) -> Result<()> {
    let changed = client.run(|transaction, _attempt| {
        let (name, index) = (name.clone(), index.clone());
        Box::pin(async move {
            let Some((directory, bucket)) = name.find(transaction).await? else { return Ok::<_, KvError>(()) };
            let indexes = bucket.indexes.iter().filter_map(|known| {
                let known = Index { since_ms: bucket.since_ms(known), ..known.clone() };
                if known.id != index.id || known.state != index.state {
                    return Some(known);
                }
                next.map(|state| Index { state, since_ms: 0, ..known })
            });
            name.write(transaction, directory, &bucket.layout, indexes.collect())?;
            Ok(())
        })
    });
    changed.await
}

enum Filled {
    /// The first key of the next page.
    Until(Bytes),
    /// The index cannot take a value. The text names the keys.
    Refused(String),
}

/// Adds the entries of the first page of `range`.
async fn fill_page(client: &Client, bucket: &Bucket, index: &Index, range: ScanRange) -> Result<Filled> {
    let area = Area::Bucket(Arc::new(bucket.clone()));
    let mut transaction = client.begin().await?;
    let now = transaction.start_ts();
    let rows = client.scan_at(range.clone(), PAGE_ROWS, now).await?;
    let next = match rows.last() {
        Some((last, _)) if rows.len() == PAGE_ROWS => behind(last),
        _ => range.end,
    };
    for (whole_key, value) in rows {
        let key = match failpoint::is_on(FILL_WITH_SHARD_NUMBERS) {
            true => whole_key.slice(bucket.layout.space.prefix_bytes()..),
            false => area.strip(&whole_key),
        };
        let found = nokv_client::Versioned { value, version: now };
        let Some(entry) = area.entry(&key, found, now)? else { continue };
        let refused = |why: &str| Ok(Filled::Refused(format!("the value of key {:?} {why}", ShownKey::new(&key))));
        let value = match places(&entry.value, std::iter::once(index)).pop() {
            Some(Place::At(value)) => value,
            Some(Place::TooLong) => return refused("has a string that is too long"),
            Some(Place::Malformed(_)) => return refused("is not valid JSON"),
            Some(Place::None) | None => continue,
        };
        let (entry, to) = index.entry(bucket.layout.space, &value, &key);
        let holder = match index.is_unique {
            true => transaction.get(&entry).await?.filter(|holder| *holder != key),
            false => None,
        };
        if let Some(holder) = holder
            && document_with(client, bucket, index, &value, &holder, now).await?.is_some()
        {
            return refused(&format!("has the same field as that of key {:?}", ShownKey::new(&holder)));
        }
        transaction.put(entry, to)?;
    }
    transaction.commit().await?;
    Ok(Filled::Until(next))
}
