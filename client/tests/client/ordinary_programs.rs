//! Programs as users write them: async closures that borrow, the caller's error types, and every form of value, range
//! and address. Most of the point is that they compile, also where a future must be `Send`.

use std::ops::Bound::{Excluded, Unbounded};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use axum::extract::Path;
use nokv_client::{AbortReason, Bytes, Client, Error, Mutation, Options, ScanRange, Sharding, blocking};

use crate::cluster::Cluster;
use crate::faults::{Effect, Fault};
use crate::scans::shown;

fn number(value: Option<Bytes>) -> u64 {
    value.map_or(0, |value| u64::from_be_bytes(value[..].try_into().unwrap()))
}

async fn transfer(client: &Client, from: &str, to: &str, amount: u64) -> anyhow::Result<()> {
    let transferred = client.transact(async |txn| {
        let balance = number(txn.get(from).await?);
        anyhow::ensure!(balance >= amount, "{from} has only {balance}");
        txn.set(from, (balance - amount).to_be_bytes())?;
        txn.set(to, (number(txn.get(to).await?) + amount).to_be_bytes())?;
        Ok(())
    });
    transferred.await
}

#[tokio::test(start_paused = true)]
async fn concurrent_transfers_are_retried_until_the_money_runs_out() {
    let client = Cluster::new().client();
    client.set("alice", 30u64.to_be_bytes()).await.unwrap();
    let mut tasks = tokio::task::JoinSet::new();
    for client in vec![client.clone(); 4] {
        tasks.spawn(async move { transfer(&client, "alice", "zoe", 10).await });
    }
    let errors = tasks.join_all().await.into_iter().filter_map(|outcome| Some(outcome.err()?.to_string()));
    assert_eq!(Vec::from_iter(errors), ["alice has only 0"]);
    assert_eq!(number(client.get("zoe").await.unwrap()), 30);
}

static CLIENT: LazyLock<Client> = LazyLock::new(|| Cluster::new().client());

async fn visit(Path(page): Path<String>) -> Result<String, String> {
    let visits = CLIENT.update(async |txn| {
        let visits = number(txn.get(&page).await?) + 1;
        txn.set(&page, visits.to_be_bytes())?;
        Ok(visits.to_string())
    });
    visits.await.map_err(|error| error.to_string())
}

#[tokio::test(start_paused = true)]
async fn a_closure_that_borrows_works_in_an_axum_handler() {
    let _routes: axum::Router = axum::Router::new().route("/{page}", axum::routing::post(visit));
    assert_eq!(visit(Path("home".to_owned())).await.unwrap(), "1");
    assert_eq!(visit(Path("home".to_owned())).await.unwrap(), "2");
}

async fn take_jobs(client: &Client, names: &[&str]) -> Result<(), Box<dyn std::error::Error>> {
    let taken = client.transact_pessimistic(async |txn| {
        for name in names {
            txn.get_for_update(name).await?.ok_or("no such job")?;
            txn.delete(name)?;
        }
        Ok(())
    });
    taken.await
}

#[tokio::test(start_paused = true)]
async fn an_error_that_is_not_send_rolls_back_in_a_spawned_task() {
    let cluster = Cluster::new();
    let client = cluster.client();
    client.set("a", "1").await.unwrap();
    let spawned = client.clone();
    let task = tokio::spawn(async move { take_jobs(&spawned, &["a", "b"]).await.map_err(|error| error.to_string()) });
    assert_eq!(task.await.unwrap().unwrap_err(), "no such job");
    client.drain().await;
    assert_eq!((cluster.committed("a").as_deref(), cluster.locked().len()), (Some("1"), 0));
}

#[tokio::test(start_paused = true)]
async fn the_loop_ends_at_the_deadline_and_after_an_undetermined_commit() {
    let cluster = Cluster::new();
    let client = cluster.client_with(Options { one_phase_commit: false, async_commit: false, ..Options::default() });
    let hasty = client.with_deadline(Duration::from_millis(700));
    let outcome = hasty.update(async |txn| client.set("apple", "first").await.and(txn.set("apple", "never"))).await;
    assert!(matches!(outcome, Err(Error::Aborted { reason: AbortReason::Conflict { .. }, .. })), "{outcome:?}");

    client.drain().await;
    cluster.fail(Fault::always("KvCommit", Effect::LoseReply));
    cluster.fail(Fault::always("KvCheckTxnStatus", Effect::LoseRequest));
    let attempts = AtomicU32::new(0);
    let outcome = client.update(async |txn| txn.set("pear", attempts.fetch_add(1, Ordering::SeqCst).to_string())).await;
    assert!(outcome.unwrap_err().is_undetermined());
    assert_eq!(attempts.into_inner(), 1);
}

/// Another writer changes `from` during the first attempt.
async fn rename(client: &Client, from: &str, to: &str) -> nokv_client::Result<nokv_client::Timestamp> {
    let renamed = client.mutate_with(async |txn| {
        let value = txn.get(from).await?.unwrap_or_default();
        if value == "old" {
            client.set(from, "new").await?;
        }
        Ok(vec![Mutation::delete(from), Mutation::set(to, &value), Mutation::lock(to)])
    });
    renamed.await
}

#[tokio::test(start_paused = true)]
async fn mutations_are_computed_again_after_a_conflict() {
    let client = Cluster::new().client();
    client.set("alfa", "old").await.unwrap();
    let spawned = client.clone();
    let commit_ts = tokio::spawn(async move { rename(&spawned, "alfa", "zenith").await }).await.unwrap().unwrap();
    let found = client.get_with_version("zenith").await.unwrap().unwrap();
    assert_eq!((found.value, found.version), ("new".into(), commit_ts));
    assert_eq!(client.get("alfa").await, Ok(None));
}

async fn try_lock(client: &Client, name: &str, owner: &str) -> nokv_client::Result<bool> {
    let locks = client.space("locks").await?;
    let taken = client.update(async |txn| {
        let is_free = txn.space(&locks).get(name).await?.is_none();
        if is_free {
            txn.space(&locks).set_with_ttl(name, owner, Duration::from_secs(30))?;
        }
        Ok(is_free)
    });
    taken.await
}

#[tokio::test(start_paused = true)]
async fn a_lock_has_one_owner_until_it_expires() {
    let client = Cluster::new().client();
    assert_eq!(try_lock(&client, "leader", "ann").await, Ok(true));
    assert_eq!(try_lock(&client, "leader", "bob").await, Ok(false));
    tokio::time::advance(Duration::from_secs(31)).await;
    assert_eq!(tokio::spawn(async move { try_lock(&client, "leader", "bob").await }).await.unwrap(), Ok(true));
}

#[tokio::test(start_paused = true)]
async fn values_ranges_and_addresses_have_many_forms() -> nokv_client::Result<()> {
    let (client, text) = (Cluster::new().client(), "1".to_owned());
    let mut txn = client.begin().await?;
    txn.set("a", text.as_str())?;
    txn.set(b"b", *b"2")?;
    txn.set(String::from("c"), &text.as_bytes()[..1])?;
    txn.set(Bytes::from("d"), Bytes::from("4"))?;
    assert_eq!(shown(&txn.scan_forward(..="b", 9).await?), ["a=1", "b=2"]);
    txn.commit().await?;
    assert_eq!(shown(&client.scan_forward("b".."d", 9).await?), ["b=2", "c=1"]);
    assert_eq!(shown(&client.scan_forward((Excluded("b"), Unbounded), 1).await?), ["c=1"]);
    client.raw_set("r", &text).await?;
    assert_eq!(shown(&client.raw_scan_forward(.., 9).await?), ["r=1"]);

    let space = client.space("space").await?;
    space.set("k/1", &text).await?;
    space.set("l/1", &text).await?;
    let mut txn = client.begin().await?;
    assert_eq!(shown(&txn.space(&space).scan(ScanRange::prefix("k/"), 9).await?), ["k/1=1"]);
    assert_eq!(txn.space(&space).scan(ScanRange::all(), 9).await?.len(), 2);

    // No connection is made.
    let addresses = vec!["127.0.0.1:1".to_owned()];
    drop([Client::open(["127.0.0.1:1"]), Client::open(&addresses), Client::open_with(addresses, Options::default())]);
    Ok(())
}

#[test]
#[allow(clippy::reversed_empty_ranges, reason = "the ranges under test")]
fn range_returns_nothing_if_it_ends_before_it_starts() -> nokv_client::Result<()> {
    let client = blocking::Client::over(Cluster::new().client())?;
    client.transact(|txn| txn.set("b", "1"))?;
    assert!(client.snapshot()?.range("c".."a").next().is_none());
    for space in [client.space("plain")?, client.sharded_space("sharded", Sharding::hash())?] {
        space.set("b", "1")?;
        assert!(space.range("c".."a").next().is_none());
        assert!(space.range("a".."").next().is_none());
    }
    Ok(())
}
