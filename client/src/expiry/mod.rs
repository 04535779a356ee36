//! The search for expired entries, in spaces, buckets and Redis databases alike (`docs/design/transactions.md`).
//! It relies on commit records alone, so writers need not know of it.
//!
//! | file | what |
//! | --- | --- |
//! | `section.rs` | chooses the slices that have changed or are due, and stores their summaries |
//! | `slice.rs` | reads one slice, and has its expired entries deleted |
//! | `rows.rs` | sorts the rows of a page |
//!
//! A summary only decides what is read. What is deleted is decided by the rows themselves.

mod rows;
mod section;
mod slice;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use nokv_percolator::Key;
use nokv_spaces::{Counts, Database, Kind, Section, Space};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::read::scan::behind;
use crate::{Client, Error, Isolation, Mutation, ScanRange, Transaction};

/// Tasks that run or wait for their store, and those that run on one store.
const TASKS_MAX: usize = 256;
const STORE_TASKS_MAX: usize = 2;
/// Rows that are read, and deleted together, at most.
const PAGE_ROWS_MAX: u32 = 256;

/// Planted bugs.
pub mod failpoints {
    /// A slice is read only when it is due.
    pub const IGNORE_CHANGES: &str = "expiry: ignore changes";
    /// A list of changes is trusted although garbage collection may have removed deletions from it.
    pub const TRUST_COLLECTED_CHANGES: &str = "expiry: trust changes below the safe point";
}

/// Deletes what a sweep finds.
pub trait Remover: Sync {
    /// Ends the sweep of one space.
    type Error: From<Error> + Send;

    /// Deletes entries that had expired when `transaction` began, or none and returns false if one was written since.
    fn remove(
        &self,
        space: Space,
        transaction: Transaction,
        keys: &[Bytes],
    ) -> impl Future<Output = Result<bool, Self::Error>> + Send;

    /// Takes elements whose collection is gone. Those that stay are found again by the next sweep.
    fn orphaned(&self, _keys: Vec<Bytes>) -> impl Future<Output = Result<(), Self::Error>> + Send {
        async { Ok(()) }
    }
}

/// Deletes the entries, and nothing with them.
#[derive(Debug)]
pub struct EntriesOnly;

impl Remover for EntriesOnly {
    type Error = Error;

    async fn remove(&self, _: Space, mut transaction: Transaction, keys: &[Bytes]) -> Result<bool, Error> {
        keys.iter().try_for_each(|key| transaction.delete(key))?;
        match transaction.commit().await {
            Err(Error::Aborted { .. }) => Ok(false),
            outcome => outcome.map(|_| true),
        }
    }
}

/// The result for one space.
#[derive(Clone, Copy, Debug, Default)]
pub struct Swept {
    /// Entries that were deleted.
    pub removed: u64,
    /// Entries that stay. Only a database's are current: elsewhere, deletions may go unnoticed.
    pub counts: Counts,
}

/// Sweeps `spaces` once. One that fails does not stop the others. It may be cancelled at any time.
///
/// # Errors
/// As [`Client::lineage`].
pub async fn sweep<R: Remover>(
    client: &Client,
    spaces: &[Space],
    remover: &R,
) -> Result<BTreeMap<Space, Result<Swept, R::Error>>, Error> {
    if spaces.is_empty() {
        return Ok(BTreeMap::new());
    }
    let client = client.in_one_history().with_reserved_keys().with_isolation(Isolation::Snapshot);
    // Pins the history first, so that nothing is stored under the generation of another.
    client.timestamp().await?;
    let generation = if client.is_standby() { 0 } else { client.lineage().await?.generation() };
    let page_rows = client.options().scan_page_rows.clamp(1, PAGE_ROWS_MAX);
    let results = Mutex::new(spaces.iter().map(|space| (*space, Ok(Swept::default()))).collect());
    let sweep = Sweep { client, remover, generation, page_rows, stores: Mutex::default(), results };
    let mut waiting: VecDeque<_> = spaces.iter().map(|space| (*space, Task::Plan)).collect();
    let mut running = FuturesUnordered::new();
    loop {
        while running.len() < TASKS_MAX
            && let Some((space, task)) = waiting.pop_front()
        {
            running.push(sweep.run(space, task));
        }
        let Some(more) = running.next().await else { break };
        waiting.extend(more);
    }
    drop(running);
    Ok(sweep.results.into_inner())
}

struct Sweep<'r, R: Remover> {
    client: Client,
    remover: &'r R,
    /// 0 if summaries are not kept: without histories, nothing tells when they become void.
    generation: u64,
    /// Also the weight of a slice, and the most slices in a section.
    page_rows: u32,
    stores: Mutex<BTreeMap<u64, Arc<Semaphore>>>,
    results: Mutex<BTreeMap<Space, Result<Swept, R::Error>>>,
}

enum Task {
    /// Divides the space into the tasks below.
    Plan,
    /// A range of which nothing is known.
    Gap(ScanRange),
    /// A section, and its id.
    Known(Section, Bytes),
}

impl<R: Remover> Sweep<'_, R> {
    /// Returns the tasks that follow from this one.
    async fn run(&self, space: Space, task: Task) -> Vec<(Space, Task)> {
        let more = match task {
            _ if self.has_failed(space) => Ok(Vec::new()),
            Task::Plan => self.plan(space).await.map_err(R::Error::from),
            Task::Gap(range) => self.on_store(space, range, None).await,
            Task::Known(section, id) => {
                let range = ScanRange { start: section.start.clone(), end: section.whole.end.clone() };
                self.on_store(space, range, Some((section, id))).await
            }
        };
        let more = more.unwrap_or_else(|error| {
            self.results.lock().insert(space, Err(error));
            Vec::new()
        });
        more.into_iter().map(|task| (space, task)).collect()
    }

    async fn plan(&self, space: Space) -> Result<Vec<Task>, Error> {
        let ((mut start, end), mut tasks) = (space.prefix_range(&[]), Vec::new());
        if self.generation != 0 {
            let ([first, last], now) = (Section::keys(space, &[]), self.client.timestamp().await?);
            let mut heads = Vec::new();
            for (key, record) in self.client.scan_at(ScanRange::new(&first, last), usize::MAX, now).await? {
                heads.push((Section::decode(space, &record), key.slice(first.len()..)));
            }
            heads.sort_by_key(|(section, _)| section.as_ref().map(|it| it.start.clone()));
            for (section, id) in heads {
                let section = section.filter(|it| it.generation == self.generation && it.since < now);
                let Some(section) = section.filter(|it| it.start >= start) else {
                    self.store(Section::keys(space, &id).map(Mutation::delete).into()).await?;
                    continue;
                };
                tasks.extend(gap(start, section.start.clone()));
                start = section.whole.end.clone();
                tasks.push(Task::Known(section, id));
            }
        }
        tasks.extend(gap(start, end));
        Ok(tasks)
    }

    /// Divides a gap at the end of its first region, or sweeps the range when its store has room.
    async fn on_store(
        &self,
        space: Space,
        range: ScanRange,
        known: Option<(Section, Bytes)>,
    ) -> Result<Vec<Task>, R::Error> {
        let (first, mut budget) = (Key::encode(&range.start), self.client.budget("scan"));
        let route = self.client.inner.router.locate(first.as_encoded(), &mut budget).await?;
        let middle = behind(&route.region).map(|end| bound_from(space, &end));
        if let Some(middle) = middle.filter(|it| known.is_none() && range.start < *it && *it < range.end) {
            return Ok(gap(middle.clone(), range.end).into_iter().chain(gap(range.start, middle)).collect());
        }
        let new = || Arc::new(Semaphore::new(STORE_TASKS_MAX));
        let store = self.stores.lock().entry(route.peer.store_id).or_insert_with(new).clone();
        let _turn = store.acquire().await;
        if self.has_failed(space) {
            return Ok(Vec::new());
        }
        let done = self.section(space, &range, known).await?;
        self.record(space, |swept| swept.counts.add(done.tally.counts));
        Ok(gap(done.end, range.end).into_iter().collect())
    }

    fn has_failed(&self, space: Space) -> bool {
        self.results.lock().get(&space).is_some_and(Result::is_err)
    }

    fn record(&self, space: Space, change: impl FnOnce(&mut Swept)) {
        if let Some(Ok(swept)) = self.results.lock().get_mut(&space) {
            change(swept);
        }
    }
}

fn gap(start: Bytes, end: Bytes) -> Option<Task> {
    (start < end).then_some(Task::Gap(ScanRange { start, end }))
}

fn database_of(space: Space) -> Option<Database> {
    (space.kind == Kind::Database).then_some(Database::of(space.account, space.id))
}

/// The first place from `key` on at which a slice may end. A change of an entry must lead to its elements.
fn bound_from(space: Space, key: &Bytes) -> Bytes {
    database_of(space).map_or_else(|| key.clone(), |database| database.bound_from(key))
}
