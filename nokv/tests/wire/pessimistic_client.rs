//! Pessimistic transactions of our client against the real service: whoever comes later waits, sees what was committed,
//! and need not begin again.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::try_join_all;
use nokv_client::{AbortReason, Client, Error, Options};

use super::batch_client::{client, client_with};
use super::rig::{Counter, Rig};

/// One more than the number at `name`.
async fn count(client: Client, name: &str) -> Result<(), Error> {
    let mut transaction = client.begin_pessimistic().await?;
    let known = transaction.get_for_update(name).await?;
    let known: u64 = known.map_or(0, |value| std::str::from_utf8(&value).unwrap().parse().unwrap());
    transaction.put(name, (known + 1).to_string())?;
    transaction.commit().await.map(drop)
}

async fn number(client: &Client, name: &str) -> String {
    client.get(name).await.unwrap().map_or_else(String::new, |value| String::from_utf8(value.to_vec()).unwrap())
}

#[tokio::test]
async fn nobody_who_waits_has_to_begin_again() {
    let rig = Rig::start().await;
    let client = client(&rig);
    try_join_all((0..40).map(|_| count(client.clone(), "visits"))).await.unwrap();
    assert_eq!(number(&client, "visits").await, "40");
    drop(client);
    rig.stop().await;
}

#[tokio::test]
async fn a_value_read_for_update_is_the_newest_and_stays() {
    let rig = Rig::start().await;
    let client = client(&rig);
    client.put("apple", "old").await.unwrap();
    let mut transaction = client.begin_pessimistic().await.unwrap();
    client.put("apple", "new").await.unwrap();
    assert_eq!(transaction.get("apple").await.unwrap().unwrap(), "old", "its snapshot");
    assert_eq!(transaction.get_for_update("apple").await.unwrap().unwrap(), "new");
    assert_eq!(transaction.get_for_update("apple").await.unwrap().unwrap(), "new", "once more");
    transaction.put("quince", "q").unwrap();
    let values = transaction.batch_get_for_update(["apple", "kiwi", "quince"]).await.unwrap();
    assert_eq!(values.into_iter().collect::<Vec<_>>(), [("apple".into(), "new".into()), ("quince".into(), "q".into())]);

    // Others get past only when it has ended; to drop it is enough.
    let waiting = tokio::spawn({
        let client = client.clone();
        async move { client.put("apple", "newer").await }
    });
    drop(transaction);
    waiting.await.unwrap().unwrap();
    assert_eq!(number(&client, "apple").await, "newer");
    assert_eq!(number(&client, "quince").await, "", "it did not commit");
    client.drain().await;
    drop(client);
    rig.stop().await;
}

#[tokio::test]
async fn what_was_not_locked_is_a_conflict_if_others_have_written_it() {
    let rig = Rig::start().await;
    let client = client(&rig);
    let mut guard = client.begin_pessimistic().await.unwrap();
    let mut writer = client.begin_pessimistic().await.unwrap();
    assert_eq!(writer.get("apple").await.unwrap(), None);
    client.put("apple", "1").await.unwrap();
    writer.put("apple", "from what it read").unwrap();
    guard.lock_key("apple").unwrap();
    for (mut transaction, locked) in [(writer, "banana"), (guard, "cherry")] {
        transaction.lock_keys([locked]).await.unwrap();
        transaction.put(locked, "never").unwrap();
        let error = transaction.commit().await.unwrap_err();
        assert!(matches!(error, Error::Aborted { reason: AbortReason::Conflict { .. }, .. }), "{error}");
        assert_eq!(number(&client, locked).await, "");
    }
    assert_eq!(number(&client, "apple").await, "1");
    client.drain().await;
    drop(client);
    rig.stop().await;
}

#[tokio::test]
async fn a_lock_call_that_is_given_up_leaves_nothing_behind() {
    let rig = Rig::start().await;
    let client = client(&rig);
    let mut holder = client.begin_pessimistic().await.unwrap();
    holder.lock_keys(["apple"]).await.unwrap();
    let mut transaction = client.begin_pessimistic().await.unwrap();
    let given_up = tokio::time::timeout(Duration::from_millis(50), transaction.lock_keys(["apple"])).await;
    given_up.unwrap_err();
    // It goes on with another key, which is its primary now; the first one may still be granted to it.
    transaction.lock_keys(["kiwi"]).await.unwrap();
    drop(holder);
    transaction.put("kiwi", "1").unwrap();
    transaction.commit().await.unwrap();
    client.drain().await;
    client.put("apple", "free").await.unwrap();
    assert_eq!((number(&client, "apple").await, number(&client, "kiwi").await), ("free".into(), "1".into()));
    drop(client);
    rig.stop().await;
}

#[tokio::test]
async fn of_two_who_wait_for_each_other_one_is_refused_and_the_other_commits() {
    let rig = Rig::start().await;
    let client = client(&rig);
    let transfer = |[first, second]: [&'static str; 2]| {
        let client = client.clone();
        async move {
            let mut transaction = client.begin_pessimistic().await?;
            transaction.lock_keys([first]).await?;
            // Both have theirs before either wants the other's.
            let mine = transaction.start_ts();
            client.put(format!("{first} is taken"), "").await?;
            while client.get(format!("{second} is taken")).await?.is_none() {}
            transaction.get_for_update(second).await?;
            transaction.put(second, mine.0.to_string())?;
            transaction.commit().await
        }
    };
    let (one, other) = tokio::join!(transfer(["apple", "quince"]), transfer(["quince", "apple"]));
    let outcomes = [one, other];
    let refused = outcomes.iter().filter(
        |it| matches!(it, Err(Error::Aborted { reason: AbortReason::Refused(why), .. }) if why.contains("deadlock")),
    );
    assert_eq!((refused.count(), outcomes.iter().filter(|it| it.is_ok()).count()), (1, 1), "{outcomes:?}");
    client.drain().await;
    drop(client);
    rig.stop().await;
}

#[tokio::test]
async fn keys_are_locked_all_or_none() {
    let rig = Rig::start().await;
    let oracle = Arc::new(Counter::from_ms(1_000));
    let [client, hasty] = [120_000, 500].map(|deadline_ms| {
        let deadline = Duration::from_millis(deadline_ms);
        client_with(&rig, Options { deadline, ..Options::default() }, oracle.clone())
    });
    let mut holder = client.begin_pessimistic().await.unwrap();
    holder.lock_keys(["quince"]).await.unwrap();
    let mut second = hasty.begin_pessimistic().await.unwrap();
    let error = second.lock_keys(["apple", "quince"]).await.unwrap_err();
    assert!(matches!(error, Error::Locked { .. } | Error::Unavailable { .. }), "{error}");
    hasty.drain().await;
    // It goes on, and holds neither.
    let mut third = client.begin_pessimistic().await.unwrap();
    third.lock_keys(["apple"]).await.unwrap();
    drop((holder, third));
    client.drain().await;
    second.lock_keys(["apple", "quince"]).await.unwrap();
    second.put("apple", "second").unwrap();
    second.commit().await.unwrap();
    assert_eq!(number(&client, "apple").await, "second");
    hasty.drain().await;
    drop((client, hasty));
    rig.stop().await;
}

/// An error that keeps nothing of the client's error.
#[derive(Debug)]
struct Opaque;

impl From<Error> for Opaque {
    fn from(_: Error) -> Self {
        Opaque
    }
}

#[tokio::test]
async fn the_victim_of_a_deadlock_runs_again_whatever_its_error_type() {
    let rig = Rig::start().await;
    let client = client(&rig);
    let (attempts, both_hold_a_lock) = (AtomicU32::new(0), tokio::sync::Barrier::new(2));
    let lock = async |first: &str, second: &str| {
        let locked = client.transact_pessimistic(async |txn| {
            let is_first_attempt = attempts.fetch_add(1, Ordering::SeqCst) < 2;
            txn.get_for_update(first).await?;
            if is_first_attempt {
                both_hold_a_lock.wait().await;
            }
            txn.get_for_update(second).await?;
            Ok::<_, Opaque>(())
        });
        locked.await
    };
    tokio::try_join!(lock("a", "b"), lock("b", "a")).unwrap();
    assert!(attempts.load(Ordering::SeqCst) > 2);
    client.drain().await;
    drop(client);
    rig.stop().await;
}
