//! Transactions in their loop, and snapshots.
//! What the caller need not write any more, and what it must hear all the same.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use nokv_client::{AbortReason, Error, Options, ScanRange};

use crate::cluster::Cluster;
use crate::faults::{Effect, Fault};

#[tokio::test(start_paused = true)]
async fn work_is_done_again_when_others_were_first() {
    let cluster = Cluster::new();
    let client = cluster.client();
    client.put("visits", "1").await.unwrap();
    let other = client.clone();
    let attempts = client.run(move |transaction, attempt| {
        let other = other.clone();
        Box::pin(async move {
            let known = transaction.get("visits").await?.unwrap();
            if attempt < 3 {
                other.put("visits", [&known[..], b"1"].concat()).await?;
            }
            transaction.put("visits", [&known[..], b"!"].concat())?;
            Ok::<_, Error>(attempt)
        })
    });
    assert_eq!(attempts.await, Ok(3));
    assert_eq!(cluster.committed("visits").as_deref(), Some("111!"));
}

/// A program's own error.
#[derive(Debug)]
struct Poor;

impl std::fmt::Display for Poor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("no money")
    }
}

impl std::error::Error for Poor {}

#[tokio::test(start_paused = true)]
async fn what_the_program_refuses_is_not_written_and_what_may_be_committed_is_not_repeated() {
    let cluster = Cluster::new();
    let client = cluster.client_with(Options { one_phase_commit: false, async_commit: false, ..Options::default() });
    let refused = client.run(|transaction, _| {
        Box::pin(async move {
            transaction.put("apple", "1")?;
            Err::<(), Box<dyn std::error::Error + Send + Sync>>(Poor.into())
        })
    });
    assert_eq!(refused.await.unwrap_err().to_string(), "no money");
    assert_eq!(cluster.committed("apple"), None);

    cluster.fail(Fault::always("KvCommit", Effect::LoseReply));
    cluster.fail(Fault::always("KvCheckTxnStatus", Effect::LoseRequest));
    let unknown = client.run(|transaction, attempt| {
        Box::pin(async move {
            assert_eq!(attempt, 1, "it may have been committed");
            transaction.put("apple", "1")?;
            Ok::<_, Error>(())
        })
    });
    assert!(unknown.await.unwrap_err().is_undetermined());
}

#[derive(Debug, thiserror::Error)]
#[error("while moving money")]
struct WithContext(#[source] Error);

#[tokio::test(start_paused = true)]
async fn a_conflict_that_is_the_source_of_an_error_is_retried() {
    let client = Cluster::new().client();
    let attempts = client.run(|transaction, attempt| {
        let reason = AbortReason::Refused("deadlock".to_owned());
        let error = WithContext(Error::Aborted { start_ts: transaction.start_ts(), reason });
        let error: Box<dyn std::error::Error + Send + Sync> = error.into();
        Box::pin(async move { if attempt == 1 { Err(error) } else { Ok(attempt) } })
    });
    assert_eq!(attempts.await.unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn others_may_be_first_up_to_the_deadline() {
    let cluster = Cluster::new();
    let client = cluster.client();
    let (hasty, other) = (client.with_deadline(Duration::from_millis(700)), client.clone());
    let outcome = hasty.run(move |transaction, attempt| {
        let other = other.clone();
        Box::pin(async move {
            other.put("apple", attempt.to_string()).await?;
            transaction.put("apple", "never")?;
            Ok::<_, Error>(())
        })
    });
    let error = outcome.await.unwrap_err();
    assert!(matches!(error, Error::Aborted { reason: AbortReason::Conflict { .. }, .. }), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_stays_as_it_was() {
    let cluster = Cluster::new();
    let client = cluster.client();
    client.put("user/1", "old").await.unwrap();
    let snapshot = client.snapshot().await.unwrap();
    client.put("user/1", "new").await.unwrap();
    client.put("user/2", "new").await.unwrap();
    assert_eq!(snapshot.get("user/1").await.unwrap().unwrap(), "old");
    assert_eq!(snapshot.batch_get(["user/1", "user/2"]).await.unwrap().len(), 1);
    let rows = snapshot.scan(ScanRange::prefix("user/"), 10).await.unwrap();
    assert_eq!(rows, [("user/1".into(), "old".into())]);

    let then = UNIX_EPOCH + Duration::from_millis(snapshot.version().physical_ms());
    assert!(client.snapshot_at(then).await.unwrap().version() >= snapshot.version());
    let error = client.snapshot_at(SystemTime::now() + Duration::from_secs(1 << 40)).await.unwrap_err();
    assert!(error.to_string().contains("in the future"), "{error}");
}
