//! Commits in semi-synchronous replication: every path waits for the standby, a timeout says what is known, and the
//! asynchronous mode waits for nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use nokv_client::{
    Client, ConfirmationSource, Error, ErrorCode, MODE_LEASE_MS, Mutation, Options, OracleError, ScanRange,
    StaticDirectory, Timestamp, TimestampOracle,
};
use nokv_proto::kvrpcpb::LockInfo;
use nokv_proto::nokvpb::confirmation_request::Wait;
use nokv_proto::nokvpb::{ConfirmationRequest, ConfirmationResponse};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::{Cluster, LATENCY};
use crate::faults::{Effect, Fault};

const TIMEOUT: Duration = Duration::from_secs(2);

/// Placement's part, over the clock of a cluster.
#[derive(Clone)]
struct Placement {
    cluster: Cluster,
    /// `None` while it does not answer.
    terms: watch::Sender<Option<ConfirmationResponse>>,
    requests: Arc<AtomicUsize>,
}

impl Placement {
    fn asynchronous() -> Self {
        let cluster = Cluster::new();
        cluster.state.lock().can_choose = true;
        Self { cluster, terms: watch::Sender::new(Some(ConfirmationResponse::default())), requests: Arc::default() }
    }

    fn semi_synchronous() -> Self {
        let placement = Self::asynchronous();
        placement.confirm(Timestamp::ZERO);
        placement
    }

    fn confirm(&self, up_to: Timestamp) {
        let (acknowledge_ts, timeout_ms) = (up_to.0, TIMEOUT.as_secs() * 1_000);
        let terms = ConfirmationResponse { required: true, acknowledge_ts, timeout_ms, ..Default::default() };
        self.terms.send_replace(Some(terms));
    }

    fn client(&self, options: Options) -> Client {
        let directory = Arc::new(StaticDirectory::new(self.cluster.topology()));
        Client::new(Arc::new(self.cluster.clone()), Arc::new(self.clone()), directory, Options { seed: 42, ..options })
    }
}

impl TimestampOracle for Placement {
    fn timestamps(&self, count: u32) -> BoxFuture<'_, Result<Timestamp, OracleError>> {
        self.cluster.timestamps(count)
    }

    fn confirmation_source(&self) -> Option<Arc<dyn ConfirmationSource>> {
        Some(Arc::new(self.clone()))
    }
}

impl ConfirmationSource for Placement {
    fn ask(&self, request: ConfirmationRequest) -> BoxFuture<'_, Result<ConfirmationResponse, OracleError>> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move {
            sleep(LATENCY).await;
            if request.wait() == Wait::Progress {
                let is_due = |it: &Option<ConfirmationResponse>| {
                    it.is_none_or(|it| !it.required || it.acknowledge_ts > request.known_ts)
                };
                let _ = timeout(Duration::from_millis(500), self.terms.subscribe().wait_for(is_due)).await;
            }
            let terms = self.terms.borrow().ok_or_else(|| OracleError::Unavailable("no leader".to_owned()))?;
            let lease = self.cluster.now().later(MODE_LEASE_MS).0;
            Ok(if terms.required { terms } else { ConfirmationResponse { acknowledge_ts: lease, ..terms } })
        })
    }
}

async fn write(client: &Client, keys: &[&str], is_pessimistic: bool) -> Result<Timestamp, Error> {
    let mut transaction = if is_pessimistic { client.begin_pessimistic().await? } else { client.begin().await? };
    transaction.lock_keys(keys).await?;
    keys.iter().try_for_each(|key| transaction.put(key, "1"))?;
    transaction.commit().await
}

#[tokio::test(start_paused = true)]
async fn every_path_reports_a_commit_only_once_the_standby_has_it() {
    let two_phases = Options { one_phase_commit: false, async_commit: false, ..Options::default() };
    for options in [Options::default(), two_phases] {
        for keys in [&["apple"][..], &["apple", "kiwi", "quince"]] {
            for (is_pessimistic, lost) in [(false, ""), (true, ""), (false, "KvPrewrite"), (false, "KvCommit")] {
                let placement = Placement::semi_synchronous();
                placement.cluster.fail(Fault::once(lost, Effect::LoseReply));
                let client = placement.client(options.clone());
                let error = write(&client, keys, is_pessimistic).await.unwrap_err();
                assert_eq!(error.code(), ErrorCode::Unconfirmed, "{keys:?}, lost {lost:?}: {error}");
                assert!(error.is_undetermined() && !error.is_retryable());
                assert_eq!(placement.cluster.locked(), [""; 0], "locks would hold the standby back");

                let commit_ts = error.unconfirmed_commit().unwrap();
                let said = format!("the transaction is committed at {commit_ts}, but the standby did not confirm it");
                assert_eq!(error.to_string(), format!("{said} within 2000 ms"));
                assert_eq!(client.get_with_version(keys[0]).await.unwrap().unwrap().version, commit_ts);
                placement.confirm(Timestamp(commit_ts.0 - 1));
                assert_eq!(client.confirm(commit_ts).await.unwrap_err().unconfirmed_commit(), Some(commit_ts));
                placement.confirm(commit_ts);
                client.confirm(commit_ts).await.unwrap();
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_unconfirmed_transaction_is_not_run_again() {
    let placement = Placement::semi_synchronous();
    let (client, mut runs) = (placement.client(Options::default()), 0);
    let run = client.run(|transaction, _| {
        runs += 1;
        Box::pin(async move { transaction.put("apple", "1") })
    });
    assert_eq!(run.await.unwrap_err().code(), ErrorCode::Unconfirmed);
    assert_eq!(runs, 1);
    placement.cluster.take_trace();
    assert_eq!(client.put("apple", "2").await.unwrap_err().code(), ErrorCode::Unconfirmed);
    assert_eq!(placement.cluster.take_trace().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_range_is_deleted_completely_before_it_is_reported_as_unconfirmed() {
    let placement = Placement::semi_synchronous();
    let puts = (0..1_500).map(|number| Mutation::put(format!("key{number}"), "1")).collect();
    let client = placement.client(Options::default());
    client.without_standby_wait().write_together(puts).await.unwrap();
    assert_eq!(client.delete_range(ScanRange::prefix("key")).await.unwrap_err().code(), ErrorCode::Unconfirmed);
    assert_eq!(client.scan(ScanRange::prefix("key"), 1).await.unwrap(), []);
    assert_eq!(client.delete_range(ScanRange::prefix("key")).await.unwrap_err().code(), ErrorCode::Unconfirmed);
}

#[tokio::test(start_paused = true)]
async fn waiting_commits_share_requests_and_return_with_the_confirmation() {
    let placement = Placement::semi_synchronous();
    let client = placement.client(Options::default());
    let puts = join_all((0..200).map(|number| client.put(format!("key{number}"), "1")));
    let standby = async {
        sleep(TIMEOUT / 2).await;
        placement.confirm(placement.cluster.now());
        Instant::now()
    };
    let (puts, confirmed_at) = tokio::join!(puts, standby);
    assert!(puts.iter().all(Result::is_ok) && confirmed_at.elapsed() <= 2 * LATENCY);
    assert!(placement.requests.load(Ordering::Relaxed) <= 4);
}

#[tokio::test(start_paused = true)]
async fn the_asynchronous_mode_delays_no_commit_until_its_lease_ends() {
    let placement = Placement::asynchronous();
    let (client, plain) = (placement.client(Options::default()), placement.cluster.client_with(Options::default()));
    let took = async |client: &Client| {
        let began = Instant::now();
        client.put("apple", "1").await.map(|_| began.elapsed())
    };
    for _ in 0..100 {
        assert_eq!(took(&client).await.unwrap(), took(&plain).await.unwrap());
        sleep(Duration::from_millis(100)).await;
    }
    assert!(placement.requests.load(Ordering::Relaxed) <= 8, "one for each half of a lease");

    // The mode may have changed meanwhile.
    placement.terms.send_replace(None);
    client.put("apple", "2").await.unwrap();
    sleep(Duration::from_millis(MODE_LEASE_MS)).await;
    // The store knows that there is no standby; one that does not know holds its response.
    client.put("apple", "3").await.unwrap();
    placement.cluster.fail(Fault::always("KvCheckTxnStatus", Effect::NeverReply));
    let error = client.put("apple", "4").await.unwrap_err();
    assert!(error.unconfirmed_commit().is_some() && error.to_string().contains("no leader"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_wait_ends_with_the_mode_and_at_the_programs_deadline() {
    let placement = Placement::semi_synchronous();
    let (client, began) = (placement.client(Options::default()), Instant::now());
    let error = client.with_deadline(TIMEOUT / 4).put("apple", "1").await.unwrap_err();
    assert_eq!((error.code(), began.elapsed()), (ErrorCode::Unconfirmed, TIMEOUT / 4));
    let operator = async {
        sleep(TIMEOUT / 2).await;
        placement.terms.send_replace(Some(ConfirmationResponse::default()));
    };
    tokio::join!(client.put("apple", "2"), operator).0.unwrap();
}

/// The cluster was a standby in between, and discarded the commit when it rejoined.
#[tokio::test(start_paused = true)]
async fn a_commit_from_before_a_promotion_is_never_confirmed() {
    for required in [true, false] {
        let placement = Placement::semi_synchronous();
        let client = placement.client(Options::default());
        let commit_ts = client.put("apple", "1").await.unwrap_err().unconfirmed_commit().unwrap();
        let (promoted_ts, acknowledge_ts) = (placement.cluster.now().0, placement.cluster.now().later(9).0);
        let terms = ConfirmationResponse { required, acknowledge_ts, promoted_ts, timeout_ms: 9, ..Default::default() };
        placement.terms.send_replace(Some(terms));
        assert!(client.confirm(commit_ts).await.unwrap_err().to_string().contains("has been a standby since"));
        client.confirm_read(commit_ts, Timestamp(acknowledge_ts)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn mutate_waits_for_the_timestamp_at_which_it_has_committed() {
    let placement = Placement::semi_synchronous();
    let client = placement.client(Options::default());
    let (start_ts, asked) = (client.timestamp().await.unwrap(), client.timestamp().await.unwrap());
    placement.confirm(asked);
    // These stores do not say how far they have read, so it commits at a new timestamp.
    let error = client.mutate("apple", vec![Mutation::put("apple", "1")], start_ts, asked, 3_000).await.unwrap_err();
    let commit_ts = client.get_with_version("apple").await.unwrap().unwrap().version;
    assert!(commit_ts > asked && error.unconfirmed_commit() == Some(commit_ts), "{error}");
}

#[tokio::test(start_paused = true)]
async fn the_feed_finishes_decided_transactions_and_leaves_others_alone() {
    let cluster = Cluster::new();
    let lock = |start_ts: Timestamp| LockInfo {
        key: "quince".into(),
        primary_lock: "apple".into(),
        lock_version: start_ts.0,
        lock_ttl: 3_000,
        ..LockInfo::default()
    };
    let (feed, writer) = (cluster.client(), cluster.client());
    let mut transaction = writer.begin().await.unwrap();
    let start_ts = transaction.start_ts();
    // The primary is late, and the commit of the secondary never comes.
    cluster.fail(Fault::once("KvPrewrite", Effect::Swallow).in_region(1));
    cluster.fail(Fault::always("KvCommit", Effect::Swallow).in_region(3));
    ["apple", "quince"].into_iter().for_each(|key| transaction.put(key, "1").unwrap());
    let too_early = async {
        sleep(10 * LATENCY).await;
        feed.finish_decided_locks(vec![lock(start_ts)], cluster.now()).await;
        assert_eq!(cluster.locked(), ["quince"]);
    };
    tokio::join!(transaction.commit(), too_early).0.unwrap();
    feed.finish_decided_locks(vec![lock(start_ts)], start_ts).await;
    assert_eq!((cluster.locked().len(), cluster.committed("quince").as_deref()), (0, Some("1")));
}
