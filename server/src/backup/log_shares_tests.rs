//! The shares against a model, with stores that lag, die, and write to a copy of the location, and leaders that move.
//! Every key has a commit at every timestamp.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use nokv_backup::log::data_name;
use nokv_backup::{DataFile, MemoryTarget, Record};
use nokv_engine::KeyRange;
use nokv_percolator::Key;
use nokv_proto::nokvpb::ExportLogResponse;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::backup::log_files::LogRun;

const KEYS: u8 = 12;
/// The store that has a copy of the location.
const ASTRAY: u64 = 4;

fn storage() -> Storage {
    Storage::new(Arc::new(MemoryTarget::default()), None)
}

struct Stores(Storage, Mutex<StdRng>);

struct Store {
    request: ExportLogRequest,
    rest: Requests,
    storage: Storage,
    random: StdRng,
    resolved_ts: u64,
}

impl Store {
    async fn respond(mut self) -> Option<(Result<ExportLogResponse, Status>, Self)> {
        tokio::time::sleep(Duration::from_millis(self.random.random_range(1..100))).await;
        let (request, mut draft) = (&mut self.request, Draft::default());
        while let Some(next) = self.rest.next().now_or_never() {
            request.flush_ts = next?.flush_ts;
        }
        self.resolved_ts += 1;
        if (request.from_ts + 1..=self.resolved_ts).contains(&request.flush_ts) || self.random.random_bool(0.1) {
            let (mut file, ranges) = (DataFile::default(), user_ranges(&request.ranges));
            for key in
                (0..KEYS).filter(|&key| ranges.iter().any(|it| KeyRange::new(&it.start, &it.end).contains(&[key])))
            {
                (request.from_ts..self.resolved_ts).for_each(|ts| file.push(&Record::put(vec![key], "", ts, ts + 1)));
            }
            (request.from_ts, request.file_number) = (self.resolved_ts, request.file_number + 1);
            draft
                .segment
                .files
                .push(self.storage.write_data(&data_name(0, 0, request.file_number), file).await.unwrap());
        }
        let (resolved_ts, uploaded_ts, uploaded) = (self.resolved_ts, request.from_ts, draft.take_encoded().into());
        let response = ExportLogResponse { resolved_ts, uploaded_ts, uploaded, ..Default::default() };
        self.random.random_bool(0.9).then_some((Ok(response), self))
    }
}

impl Uploaders for Stores {
    fn substitute(&self, _: &[RestoreRange], _: usize) -> Option<u64> {
        Some(self.1.lock().random_range(1..=ASTRAY))
    }

    fn open(&self, store: u64, request: ExportLogRequest, rest: Requests) -> BoxFuture<'_, Result<Responses, Status>> {
        let storage = if store == ASTRAY { storage() } else { self.0.clone() };
        let random = StdRng::seed_from_u64(self.1.lock().random());
        let store = Store { resolved_ts: request.from_ts, request, rest, storage, random };
        std::future::ready(Ok(stream::unfold(store, Store::respond).boxed())).boxed()
    }
}

/// Some bounds are raw keys, and the first region may be unknown.
fn leaders(random: &mut StdRng) -> Leaders {
    let mut leaders = BTreeMap::new();
    for _ in 0..random.random_range(0..10) {
        let key = [random.random_range(0..KEYS)];
        let start = if random.random() { Key::encode(&key).into_encoded() } else { Bytes::copy_from_slice(&key) };
        leaders.insert(start, random.random_range(1..=ASTRAY));
    }
    Leaders(leaders)
}

#[tokio::test(start_paused = true)]
async fn every_segment_names_all_commits_of_its_interval() {
    let mut astray = 0;
    for seed in 0..20 {
        let (run, mut random) =
            (LogRun { storage: storage(), history: 0, run: 0, task: None }, StdRng::seed_from_u64(seed));
        let stores = Arc::new(Stores(run.storage.clone(), Mutex::new(StdRng::seed_from_u64(seed))));
        let mut shares = Shares::new(stores, run.storage.clone(), ExportLogRequest::default(), leaders(&mut random));
        for _ in 0..10 {
            let due = Instant::now() + Duration::from_millis(200);
            while shares.collect(due).await.is_err() || shares.flush().await.is_err() {
                astray += 1;
            }
            let segment = run.write_segment(&mut shares.draft).await.unwrap();
            let mut missing =
                BTreeSet::from_iter((segment.from..segment.to).flat_map(|ts| (0..KEYS).map(move |key| (key, ts + 1))));
            assert!(!missing.is_empty());
            for file in &segment.files {
                for record in run.storage.read_data(file).await.unwrap() {
                    missing.remove(&(record.key[0], record.commit_ts));
                }
            }
            assert_eq!(missing, BTreeSet::new(), "seed {seed}");
            if random.random_bool(0.3) {
                shares.rebalance(leaders(&mut random));
            }
        }
    }
    assert!(astray > 20, "{astray}");
}

#[tokio::test(start_paused = true)]
async fn a_break_that_was_reported_after_the_flush_postpones_a_new_division() {
    let stores = Arc::new(Stores(storage(), Mutex::new(StdRng::seed_from_u64(0))));
    let mut shares = Shares::new(stores, storage(), ExportLogRequest::default(), Leaders::default());
    let (sender, updates) = mpsc::channel(1);
    shares.updates = updates;
    let progress = Progress { break_ts: Some(5), ..Progress::default() };
    assert!(sender.try_send(Ok((0, progress, Draft::default()))).is_ok());
    shares.rebalance(Leaders(BTreeMap::from([(Bytes::new(), 1)])));
    assert_eq!(shares.break_ts(), Some(5));
}

/// Stores whose feed makes no progress, and fails at this interval. It notes when each stream begins.
struct CutOff(Duration, Mutex<Vec<(u64, Instant)>>);

impl Uploaders for CutOff {
    fn substitute(&self, _: &[RestoreRange], failures: usize) -> Option<u64> {
        Some(2 + failures as u64)
    }

    fn open(&self, store: u64, _: ExportLogRequest, _: Requests) -> BoxFuture<'_, Result<Responses, Status>> {
        self.1.lock().push((store, Instant::now()));
        let failed = |()| Ok(ExportLogResponse { error: "timed out".to_owned(), ..Default::default() });
        std::future::ready(Ok(stream::repeat(self.0).then(tokio::time::sleep).map(failed).boxed())).boxed()
    }
}

#[tokio::test(start_paused = true)]
async fn a_share_leaves_a_store_that_keeps_failing_but_ever_less_often() {
    let streams = async |homes: &[u64], interval_s: u64| {
        let (stores, began) = (Arc::new(CutOff(Duration::from_secs(interval_s), Mutex::default())), Instant::now());
        let starts = [Bytes::new()].into_iter().chain((0..KEYS).map(|key| Key::encode(&[key]).into_encoded()));
        let leaders = Leaders(starts.zip(homes.iter().copied()).collect());
        let mut shares = Shares::new(stores.clone(), storage(), ExportLogRequest::default(), leaders);
        while began.elapsed() < Duration::from_secs(300) {
            shares.collect(began).await.unwrap_err();
        }
        let mut streams = Vec::from_iter(stores.1.lock().iter().map(|(store, at)| (*store, (*at - began).as_secs())));
        streams.sort_unstable();
        streams
    };
    assert_eq!(streams(&[1], 10).await, [(0, 40), (1, 0)]);
    assert_eq!(streams(&[7, 8, 9], 10).await, [(0, 40), (0, 40), (2, 40), (3, 110), (4, 240), (7, 0), (8, 0), (9, 0)]);
    assert_eq!(streams(&[1], 60).await, [(1, 0)], "a long catch-up outlasts single errors");
    assert_eq!(streams(&[0], 10).await, [(0, 0)], "the only uploader");
}
