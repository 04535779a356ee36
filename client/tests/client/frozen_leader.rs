//! A leader that hangs is left as soon as another peer is elected; one that is only slow keeps its time.
//! The clock is paused, so the times are exact.

use std::time::Duration;

use futures_util::future::join_all;
use nokv_client::Options;
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::faults::{Effect, Fault};

const MS: Duration = Duration::from_millis(1);

fn cluster() -> Cluster {
    let cluster = Cluster::new();
    cluster.state.lock().reports_regions = true;
    cluster
}

/// Freezes store 1, which leads region 1, and has store 3 elected after `election`.
fn freeze(cluster: &Cluster, election: Duration) {
    cluster.state.lock().frozen.insert(1);
    let cluster = cluster.clone();
    tokio::spawn(async move {
        sleep(election).await;
        cluster.lead(1, Some(3));
    });
}

#[tokio::test(start_paused = true)]
async fn a_write_goes_on_soon_after_the_election_whenever_that_is() {
    for election_ms in (0..5_000).step_by(130) {
        let cluster = cluster();
        let client = cluster.client();
        client.put("apple", "1").await.unwrap();
        freeze(&cluster, election_ms * MS);
        let began = Instant::now();
        client.put("apple", "2").await.unwrap();
        let took = began.elapsed();
        assert!(took <= (election_ms + 350) * MS, "elected after {election_ms} ms, written after {took:?}");
        assert_eq!(cluster.committed("apple").as_deref(), Some("2"));
    }
}

#[tokio::test(start_paused = true)]
async fn requests_to_one_region_share_the_questions() {
    let cluster = cluster();
    let client = cluster.client();
    freeze(&cluster, 1_000 * MS);
    let began = Instant::now();
    for read in join_all((0..200).map(|_| client.get("apple"))).await {
        assert_eq!(read.unwrap(), None);
    }
    assert!(began.elapsed() < 1_200 * MS, "{:?}", began.elapsed());
    let asked = cluster.state.lock().regions_asked;
    assert!(asked <= 25, "{asked} questions");
}

#[tokio::test(start_paused = true)]
async fn a_slow_leader_keeps_its_timeout_and_is_seldom_asked() {
    let cluster = cluster();
    let client = cluster.client_with(Options { request_timeout: 5_000 * MS, ..Options::default() });
    cluster.fail(Fault::once("KvGet", Effect::Swallow));
    let began = Instant::now();
    assert_eq!(client.get("apple").await.unwrap(), None);
    assert!(began.elapsed() >= 5_000 * MS, "{:?}", began.elapsed());
    let asked = cluster.state.lock().regions_asked;
    assert!((1..=15).contains(&asked), "{asked} questions");
}
