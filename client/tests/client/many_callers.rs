//! Thousands of concurrent callers of one client: cache misses share their lookups, and retries share one budget.
//! The clock is paused, so times are exact.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use nokv_client::{Client, DirectoryError, Error, Located, Options, RegionDirectory, StaticDirectory};
use nokv_proto::errorpb;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::faults::{Effect, Fault};

const LOOKUP_TIME: Duration = Duration::from_millis(50);

/// A slow directory that counts its lookups.
struct Counted {
    directory: StaticDirectory,
    time: Duration,
    regions: AtomicUsize,
    addresses: AtomicUsize,
}

impl RegionDirectory for Counted {
    fn region<'a>(&'a self, key: &'a [u8]) -> BoxFuture<'a, Result<Option<Located>, DirectoryError>> {
        self.regions.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move {
            sleep(self.time).await;
            self.directory.region(key).await
        })
    }

    fn address(&self, store_id: u64) -> BoxFuture<'_, Result<Option<String>, DirectoryError>> {
        self.addresses.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move {
            sleep(LOOKUP_TIME).await;
            self.directory.address(store_id).await
        })
    }
}

/// Reads `count` ascending keys concurrently, and returns the errors.
async fn failed_gets(client: &Client, count: usize) -> Vec<Error> {
    let mut tasks = JoinSet::new();
    for number in 0..count {
        let client = client.clone();
        tasks.spawn(async move { client.get(format!("k{number:05}")).await });
    }
    tasks.join_all().await.into_iter().filter_map(Result::err).collect()
}

fn busy() -> Effect {
    Effect::RegionError(Box::new(errorpb::Error { server_is_busy: Some(Default::default()), ..Default::default() }))
}

#[tokio::test(start_paused = true)]
async fn ten_thousand_first_calls_look_up_each_region_at_most_twice() {
    for regions in [1, 100] {
        let cluster = Arc::new(Cluster::new());
        (1..regions).for_each(|number| cluster.split(&format!("k{:05}", number * 100), 10 + number as u64));
        let directory = StaticDirectory::new(cluster.topology());
        let counted = Arc::new(Counted { directory, time: LOOKUP_TIME, regions: 0.into(), addresses: 0.into() });
        let client = Client::new(cluster.clone(), cluster, counted.clone(), Options::default());
        let began = Instant::now();
        assert_eq!(failed_gets(&client, 10_000).await.first(), None);
        let lookups = (counted.regions.load(Ordering::Relaxed), counted.addresses.load(Ordering::Relaxed));
        assert!(lookups.0 <= 2 * regions && lookups.1 <= 3, "{lookups:?} lookups for {regions} regions on 3 stores");
        assert!(began.elapsed() < 40 * LOOKUP_TIME, "regions are loaded concurrently: {:?}", began.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn slow_lookups_of_different_regions_run_concurrently() {
    let cluster = Arc::new(Cluster::new());
    (1..100).for_each(|number| cluster.split(&format!("k{number:05}"), 10 + number));
    let (directory, time) = (StaticDirectory::new(cluster.topology()), Duration::from_millis(800));
    let counted = Arc::new(Counted { directory, time, regions: 0.into(), addresses: 0.into() });
    let client = Client::new(cluster.clone(), cluster, counted, Options::default());
    let began = Instant::now();
    assert_eq!(failed_gets(&client, 100).await.first(), None);
    assert!(began.elapsed() < 3 * time, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn slow_reads_of_the_record_of_a_space_are_shared() {
    let cluster = Cluster::new();
    let space = cluster.client().space("space").await.unwrap();
    sleep(Duration::from_secs(2)).await;
    cluster.fail(Fault::always("KvGet", Effect::SlowReply(Duration::from_millis(1_200))));
    cluster.take_trace();
    let puts = (0..100).map(|number| space.put(format!("k{number}"), "1"));
    futures_util::future::try_join_all(puts).await.unwrap();
    // One caller repeats the read after a second.
    let reads = cluster.take_trace().iter().filter(|line| line.contains("KvGet")).count();
    assert!((1..=2).contains(&reads), "{reads} reads");
}

#[tokio::test(start_paused = true)]
async fn retries_do_not_multiply_with_the_callers() {
    let cluster = Cluster::new();
    cluster.fail(Fault::always("KvGet", busy()));
    let errors = failed_gets(&cluster.client(), 4_000).await;
    assert_eq!(errors.iter().filter(|error| matches!(error, Error::Unavailable { .. })).count(), 4_000);
    // Two attempts for each caller, a full bucket, and ten seconds of refill. Backoff alone allows about 70,000.
    let requests = cluster.take_trace().len();
    assert!((8_000..=15_000).contains(&requests), "{requests} requests");
}

#[tokio::test(start_paused = true)]
async fn all_waiting_callers_succeed_once_the_overload_ends() {
    let cluster = Cluster::new();
    cluster.fail(Fault::always("KvGet", busy()));
    let client = cluster.client();
    let recover = async {
        sleep(Duration::from_secs(5)).await;
        cluster.state.lock().faults.clear();
    };
    // The refill alone would serve only 2,500 callers before the deadline.
    let (errors, ()) = tokio::join!(failed_gets(&client, 10_000), recover);
    assert_eq!(errors.first(), None);
}
