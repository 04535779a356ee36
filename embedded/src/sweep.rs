//! Removal of what nobody sees any more: entries of spaces that have expired, and spaces that were dropped. In steps of
//! some milliseconds, so slowly that nobody notices.
//!
//! A step reads a page and removes what it may in a transaction: an entry that was written anew meanwhile is a
//! conflict, and the page is read again.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use nokv_engine::Engine;
use nokv_percolator::Key;
use nokv_spaces::{AccountId, Dropped, Lifetime, Space};

use crate::commit::Write;
use crate::expiries::{Survey, space_of};
use crate::range::behind;
use crate::store::Store;
use crate::{Db, Durability, Error, Range, Result, Snapshot};

/// A step ends after so many entries, or so many bytes of them: the same thread syncs buffered commits.
const PAGE_ROWS: usize = 512;
const PAGE_BYTES: usize = 1 << 20;
/// Steps take this part of the time at most.
const TIME_SHARE: u32 = 20;
/// Interval at which is looked whether there is something to do.
const IDLE: Duration = Duration::from_secs(1);
/// A pass begins after this time even if no entry has expired, to remove the records of dropped spaces.
const PASS_AT_LEAST: Duration = Duration::from_secs(3_600);
/// Times that a page is read again because of others, before it is left for the next pass.
const ATTEMPTS: u32 = 5;

/// Whoever sweeps in the background.
#[derive(Debug)]
pub(crate) struct Sweeper {
    pass: Option<Pass>,
    last_began: Option<Instant>,
}

/// One way through the spaces that were dropped, and those in which an entry may have expired.
#[derive(Debug)]
struct Pass {
    /// What is to be looked through, the next at the end.
    parts: Vec<Part>,
    survey: Survey,
    attempts: u32,
    removed: u64,
}

/// A range of user keys.
#[derive(Clone, Debug)]
struct Part {
    start: Bytes,
    end: Bytes,
    /// The space that was dropped, if it is one's: then all that is there goes.
    dropped: Option<Dropped>,
}

/// What was read, and what of it is to go.
struct Page<E: Engine> {
    snapshot: Snapshot<E>,
    expired: Vec<Bytes>,
    /// The entries that expire later.
    later: Vec<(Space, u64)>,
    /// Where the rest begins, if there is one.
    next: Option<Bytes>,
}

impl Sweeper {
    pub(crate) fn new() -> Self {
        Self { pass: None, last_began: None }
    }

    /// Takes a step, if there is anything to sweep, and returns the time until the next.
    ///
    /// # Errors
    /// Those of the engine.
    pub(crate) fn step<E: Engine>(&mut self, store: &Store<E>) -> Result<Duration> {
        let began = Instant::now();
        store.record_present()?;
        if self.pass.is_none() {
            let since = self.last_began.map(|last| last.elapsed());
            let is_due = since.is_none_or(|since| since >= store.options.sweep_interval);
            let is_overdue = since.is_some_and(|since| since >= PASS_AT_LEAST);
            let has_work = || store.spaces.has_unswept_drop() || store.spaces.expiries.is_any_due(store.present());
            if !is_due || !(is_overdue || has_work()) {
                return Ok(IDLE.min(store.options.sweep_interval));
            }
            self.pass = Some(Pass::begin(store)?);
            self.last_began = Some(began);
        }
        let Some(pass) = &mut self.pass else { return Ok(IDLE) };
        match pass.step(store) {
            Ok(true) => {}
            Ok(false) => self.pass = None,
            // Others go first.
            Err(Error::Busy { .. } | Error::HotKey { .. }) => return Ok(IDLE),
            Err(error) => return Err(error),
        }
        Ok(began.elapsed() * (TIME_SHARE - 1))
    }
}

impl Pass {
    fn begin<E: Engine>(store: &Store<E>) -> Result<Self> {
        let _upkeep = store.upkeep.lock();
        store.spaces.set_unswept_drop(false);
        let survey = store.begin_survey();
        let ranges = match &survey.spaces {
            Some(spaces) => spaces.iter().map(|space| space.prefix_range(&[])).collect(),
            None => vec![Space::all_entries(AccountId::NONE)],
        };
        let mut parts: Vec<_> = ranges.into_iter().map(|(start, end)| Part { start, end, dropped: None }).collect();
        for pair in Range::of_space(store.snapshot(), Dropped::all(AccountId::NONE)) {
            let (key, record) = pair?;
            // What a newer version has written is its business.
            let Ok(dropped) = Dropped::decode(&key, &record) else { continue };
            let (start, end) = dropped.space.prefix_range(&[]);
            parts.push(Part { start, end, dropped: Some(dropped) });
        }
        Ok(Self { parts, survey, attempts: 0, removed: 0 })
    }

    /// Takes a step, and returns whether there is another.
    fn step<E: Engine>(&mut self, store: &Store<E>) -> Result<bool> {
        let _upkeep = store.upkeep.lock();
        let Some(part) = self.parts.last_mut() else { return Ok(false) };
        let page = Page::read(store, part)?;
        match page.remove(store) {
            Ok(()) => self.removed += page.expired.len() as u64,
            Err(Error::Conflict { .. }) if self.attempts < ATTEMPTS => {
                self.attempts += 1;
                return Ok(true);
            }
            // They are still there for the next pass.
            Err(Error::Conflict { .. }) if part.dropped.is_some() => store.spaces.set_unswept_drop(true),
            Err(Error::Conflict { .. }) => {
                page.expired.iter().filter_map(|key| space_of(key)).for_each(|space| self.survey.left.lower(space, 0));
            }
            Err(error) => return Err(error),
        }
        self.attempts = 0;
        page.later.iter().for_each(|(space, ms)| self.survey.left.lower(*space, *ms));
        match page.next {
            Some(next) => part.start = next,
            None => {
                part.dropped.into_iter().try_for_each(|dropped| forget(store, &dropped))?;
                self.parts.pop();
            }
        }
        if self.parts.is_empty() {
            store.end_survey(&self.survey)?;
        }
        Ok(!self.parts.is_empty())
    }
}

impl<E: Engine> Page<E> {
    fn read(store: &Store<E>, part: &Part) -> Result<Self> {
        let snapshot = store.snapshot();
        let now = snapshot.present();
        let mut page = Self { snapshot: snapshot.clone(), expired: Vec::new(), later: Vec::new(), next: None };
        let mut entries = Range::of_space(snapshot, (part.start.clone(), part.end.clone()));
        if part.dropped.is_some() {
            entries.skip_values();
        }
        let mut read_bytes = 0;
        for (rows, pair) in (1..).zip(entries) {
            let (key, bytes) = pair?;
            read_bytes += key.len() + bytes.len();
            page.next = (rows == PAGE_ROWS || read_bytes >= PAGE_BYTES).then(|| behind(&key).into());
            let lifetime = if part.dropped.is_some() { Lifetime::Expired } else { Lifetime::of(&bytes, now) };
            match lifetime {
                Lifetime::Expired => page.expired.push(key),
                Lifetime::Until(ms) => page.later.extend(space_of(&key).map(|space| (space, ms))),
                Lifetime::Unlimited => {}
            }
            if page.next.is_some() {
                break;
            }
        }
        Ok(page)
    }

    /// Removes what has expired, unless somebody has written any of it since it was read.
    fn remove(&self, store: &Store<E>) -> Result<()> {
        if self.expired.is_empty() {
            return Ok(());
        }
        let writes: BTreeMap<_, _> = self.expired.iter().map(|key| (Key::encode(key), Write::Delete)).collect();
        store.commit(Some(&self.snapshot), writes, Durability::Buffered).map(drop)
    }
}

/// Removes the record of a dropped space once nothing can come any more.
fn forget<E: Engine>(store: &Store<E>, dropped: &Dropped) -> Result<()> {
    if !dropped.is_over(store.present()) {
        return Ok(());
    }
    let writes = [(Key::encode(&dropped.key()), Write::Delete)];
    store.commit(None, writes, Durability::Buffered).map(drop)
}

impl<E: Engine> Db<E> {
    /// Deletes expired entries and the data of dropped spaces, and returns the number of entries. The store also does
    /// this in the background ([`Builder::sweep_interval`](crate::Builder::sweep_interval)). Disk space is reclaimed
    /// when old versions are garbage collected.
    ///
    /// # Errors
    /// As [`Db::put`].
    pub fn sweep_spaces(&self) -> Result<u64> {
        self.store().check_process()?;
        let mut pass = Pass::begin(self.store())?;
        while pass.step(self.store())? {}
        Ok(pass.removed)
    }
}

#[cfg(test)]
mod tests {
    use nokv_engine::MemoryEngine;

    use super::*;

    #[test]
    fn a_step_reads_about_a_megabyte_however_large_the_values_are() {
        let db = Db::unkept(MemoryEngine::new()).unwrap();
        let files = db.space("files").unwrap();
        for key in 0..8u8 {
            files.put_with_ttl([key], vec![key; 600 << 10], Duration::from_secs(3_600)).unwrap();
        }
        let (start, end) = files.layout.space.prefix_range(&[]);
        let page = Page::read(db.store(), &Part { start, end, dropped: None }).unwrap();
        assert_eq!((page.later.len(), page.next), (2, Some(files.layout.space.key(&[1, 0]))));
    }

    /// Between reading and removing somebody may log in again.
    #[test]
    fn an_entry_that_was_written_anew_meanwhile_stays() {
        // Nobody else sweeps meanwhile.
        let db = Db::unkept(MemoryEngine::new()).unwrap();
        let sessions = db.space("sessions").unwrap();
        for name in ["alice", "bob"] {
            sessions.put_with_ttl(name, "old", Duration::from_millis(1)).unwrap();
        }
        let (mut pass, page) = loop {
            let pass = Pass::begin(db.store()).unwrap();
            let Some(part) = pass.parts.first() else { continue };
            let page = Page::read(db.store(), part).unwrap();
            if page.expired.len() == 2 {
                break (pass, page);
            }
        };
        sessions.put_with_ttl("alice", "new", Duration::from_secs(60)).unwrap();
        assert!(matches!(page.remove(db.store()), Err(Error::Conflict { .. })));
        while pass.step(db.store()).unwrap() {}
        assert_eq!(pass.removed, 1, "the other one");
        assert_eq!(sessions.get("alice").unwrap().unwrap(), "new");
    }
}
