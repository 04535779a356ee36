//! A standby against a model of its primary: changes that come in any order, twice and late, with syncs, garbage
//! collection and the read cache; then a promotion. Each read must equal the model's at the same timestamp.

use std::collections::BTreeMap;

use nokv_engine::{Cf, Cursor as _, KeyRange, ReadCacheOptions, ReadView as _};
use nokv_percolator::{WriteKind, WriteRecord};
use nokv_proto::nokvpb::standby_step_request::{State, Step};
use nokv_proto::nokvpb::{StandbyChange, StandbyStepRequest};

use super::standby::{Site, request};
use super::*;
use crate::executor::RegionScan;
use crate::gc_worker::{GcMetrics, GcOptions, GcWorker};

const KEYS: u64 = 6;
const SEEDS: u64 = 12;

struct Model {
    site: Site,
    random: u64,
    /// The primary's versions. A range deletion removes them.
    history: Vec<StandbyChange>,
    now: u64,
    resolved: u64,
    epoch: u64,
    /// The last range deletion or restore, which also changes what earlier timestamps show.
    changed_at: u64,
    /// Requests that a second replicator may repeat at any time.
    sent: Vec<StandbyStepRequest>,
}

impl Model {
    fn below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % bound
    }

    fn key(&mut self) -> Bytes {
        format!("k{}", self.below(KEYS)).into()
    }

    fn pairs_at(&self, timestamp: u64) -> Vec<StandbyChange> {
        let visible = self.history.iter().filter(|change| change.commit_ts <= timestamp);
        let newest: BTreeMap<_, _> = visible.map(|change| (&change.key, change)).collect();
        newest.into_values().filter(|change| !change.delete).cloned().collect()
    }

    /// Commits on the primary, and returns the changes in some order.
    fn commit_some(&mut self) -> Vec<StandbyChange> {
        let mut changes = Vec::new();
        for _ in 0..=self.below(8) {
            self.now += 2;
            let (key, delete, repeats) = (self.key(), self.below(3) == 0, 1 + 200 * self.below(2));
            let value = if delete { Bytes::new() } else { self.now.to_string().repeat(repeats as usize).into() };
            let change = StandbyChange { key, value, delete, start_ts: self.now - 1, commit_ts: self.now };
            self.history.push(change.clone());
            changes.insert(self.below(changes.len() as u64 + 1) as usize, change);
        }
        changes
    }

    /// Runs a step to the end of the region, in small parts.
    async fn run(&mut self, mut step: StandbyStepRequest) {
        step.limit = 1 + self.below(4) as u32;
        loop {
            let resume_key = self.site.done(&step).await.resume_key;
            self.sent.push(step.clone());
            let Some(start_key) = resume_key.filter(|key| key != "m") else { return };
            step.changes.retain(|pair| pair.key >= start_key);
            step.start_key = start_key;
        }
    }

    async fn apply(&mut self, changes: Vec<StandbyChange>) -> Result<(), String> {
        for changes in changes.chunks(3) {
            self.run(StandbyStepRequest { changes: changes.to_vec(), ..request(Step::Apply, self.epoch, 0) }).await;
            self.compare(u64::MAX).await?;
        }
        Ok(())
    }

    async fn sync(&mut self) {
        (self.epoch, self.now) = (self.epoch + 1, self.now + 1);
        let (changes, after_ts) = (self.pairs_at(self.now), self.resolved);
        self.run(StandbyStepRequest { changes, after_ts, ..request(Step::Sync, self.epoch, self.now) }).await;
    }

    /// Scans and gets at `version`, which must show the primary at the resolved timestamp.
    async fn compare(&mut self, version: u64) -> Result<(), String> {
        let expected: Vec<_> = self.pairs_at(self.resolved).into_iter().map(|pair| (pair.key, pair.value)).collect();
        let scan = RegionScan { limit: 100, read: ReadPoint::snapshot(Timestamp(version)), ..RegionScan::default() };
        let pairs = self.site.rig.executor.scan(&context(1), &scan).await.unwrap().unwrap();
        let found: Vec<_> = pairs.into_iter().map(|pair| (pair.key, pair.result.unwrap().value)).collect();
        let key = self.key();
        let value = expected.iter().find(|pair| pair.0 == key).map(|pair| pair.1.clone());
        if found != expected || self.site.get(&key, version).await != Ok(value) {
            return Err(format!("a read at {version} differs from the primary at {}", self.resolved));
        }
        Ok(())
    }

    /// A read at an earlier timestamp is refused, or shows what the primary had then.
    async fn compare_earlier(&mut self) -> Result<(), String> {
        let (version, key) = (self.resolved - self.below(16), self.key());
        let expected = self.pairs_at(version).into_iter().find(|pair| pair.key == key).map(|pair| pair.value);
        match self.site.get(&key, version).await {
            Ok(found) if found != expected && version >= self.changed_at => {
                Err(format!("a read at {version} differs from the primary"))
            }
            _ => Ok(()),
        }
    }

    async fn round(&mut self) -> Result<(), String> {
        let changes = self.commit_some();
        if self.below(4) == 0 {
            // A range deletion or a restore, of which the feed tells only that the range has changed.
            let (key, restores) = (self.key(), self.below(2) == 0);
            let oldest = self.history.iter().position(|change| change.key == key).filter(|_| restores);
            let mut places = 0..;
            self.history.retain(|change| (places.next() == oldest) | (change.key != key));
            self.sync().await;
            self.changed_at = self.now;
        } else if self.below(4) == 0 {
            // The primary has collected the changes.
            self.sync().await;
            self.compare(self.resolved).await?;
        } else {
            self.apply(changes).await?;
        }
        self.resolved = self.now;
        self.site.resolve(self.resolved);
        for _ in 0..4 {
            self.compare_earlier().await?;
        }
        if self.below(3) == 0 {
            let executor = &self.site.rig.executor;
            executor.raise_safe_point(&context(1), Timestamp(self.resolved)).await.unwrap();
            GcWorker::new(executor.clone(), GcOptions::default(), Arc::new(GcMetrics::default())).visit().await;
        }
        for _ in 0..3 {
            let late = self.below(self.sent.len() as u64) as usize;
            self.site.step(&self.sent[late]).await;
        }
        self.compare(self.resolved).await
    }

    /// Scans above the resolved timestamp, as clients of a former primary did, and then discards what lies there.
    async fn promote(&mut self) -> Result<(), String> {
        let changes = self.commit_some();
        self.apply(changes).await?;
        self.site.resolve(self.now);
        let scan = RegionScan { limit: 100, read: ReadPoint::snapshot(Timestamp(self.now)), ..RegionScan::default() };
        self.site.rig.executor.scan(&context(1), &scan).await.unwrap().unwrap();
        self.run(request(Step::Trim, self.epoch + 1, self.resolved)).await;
        self.site.mark(State::Open, self.epoch + 2, self.now).await;
        for late in &self.sent {
            assert!(self.site.step(late).await.fenced);
        }
        self.compare(u64::MAX).await
    }

    /// Every large value belongs to exactly one record.
    fn check_values(&self) {
        let view = self.site.rig.raftstore.engine().view();
        let entries = |cf| {
            let (mut cursor, mut entries) = (view.cursor(cf, KeyRange::ALL).unwrap(), Vec::new());
            cursor.seek_to_first().unwrap();
            while let Some((key, value)) = cursor.item() {
                entries.push((key.to_vec(), value.to_vec()));
                cursor.next().unwrap();
            }
            entries.into_iter()
        };
        let referenced = entries(Cf::Write).filter_map(|(key, record)| {
            let (key, record) = (Key::split_ts(&key).unwrap().0.to_vec(), WriteRecord::decode(&record).unwrap());
            let is_large = record.kind == WriteKind::Put && record.short_value.is_none();
            is_large.then(|| Key::from_encoded(key).append_ts(record.start_ts))
        });
        let mut referenced: Vec<_> = referenced.collect();
        referenced.sort();
        assert_eq!(referenced, entries(Cf::Default).map(|(key, _)| key).collect::<Vec<_>>());
    }
}

async fn run(seed: u64) -> Result<(), String> {
    let site = Site::start().await;
    let cache = ReadCacheOptions { gap_steps_min: 1, ..ReadCacheOptions::default() };
    site.rig.raftstore.engine().read_cache().unwrap().resize(cache);
    site.mark(State::Standby, 1, 0).await;
    let mut model = Model {
        site,
        random: seed,
        history: Vec::new(),
        now: 100,
        resolved: 0,
        epoch: 1,
        changed_at: 0,
        sent: Vec::new(),
    };
    model.commit_some();
    model.sync().await;
    model.resolved = model.now;
    model.site.resolve(model.now);
    for _ in 0..12 {
        model.round().await?;
    }
    model.promote().await?;
    model.check_values();
    Ok(())
}

#[tokio::test]
async fn a_standby_equals_its_primary_at_the_resolved_timestamp() {
    for seed in 0..SEEDS {
        assert_eq!(run(seed).await, Ok(()), "seed {seed}");
    }
}

#[cfg(feature = "failpoints")]
#[tokio::test]
async fn planted_bugs_are_found() {
    use nokv_engine::failpoint;

    'bugs: for bug in [
        failpoint::STANDBY_APPLIES_BELOW_SAFE_POINT,
        failpoint::STANDBY_READS_ABOVE_RESOLVED,
        failpoint::STANDBY_READS_SKIPPED_VERSIONS,
        failpoint::STANDBY_SKIPS_TRIM,
    ] {
        failpoint::set(Some(bug));
        for seed in 0..SEEDS {
            if run(seed).await.is_err() {
                continue 'bugs;
            }
        }
        panic!("no seed finds the bug \"{bug}\"");
    }
}
