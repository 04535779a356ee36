//! Spaces in a cluster: entries that end by its clock, transactions over several of them, and what is left of dropped
//! ones. Time is the test's.

use std::time::Duration;

use nokv_client::{AbortReason, Client, Error, InvalidInput, Options, Refusal, Result, Space, SpaceRange};
use nokv_engine::{Cf, WriteBatch};
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::faults::{Effect, Fault};
use crate::scans::shown;

const MINUTE: Duration = Duration::from_secs(60);

async fn all(mut range: SpaceRange) -> Vec<String> {
    let mut pairs = Vec::new();
    while let Some(pair) = range.next().await {
        pairs.push(pair.unwrap());
    }
    shown(&pairs)
}

#[tokio::test(start_paused = true)]
async fn an_entry_is_there_until_its_time_is_over_and_one_snapshot_never_changes_its_mind() {
    let cluster = Cluster::new();
    let client = cluster.client_with(Options { scan_page_rows: 2, ..Options::default() });
    let sessions = client.space("sessions").await.unwrap();
    sessions.put_with_ttl("alice", "1", MINUTE).await.unwrap();
    sessions.put_with_ttl("bob", "2", MINUTE * 3).await.unwrap();
    sessions.put("carol", "3").await.unwrap();
    let snapshot = sessions.snapshot().await.unwrap();
    let mut transaction = client.begin().await.unwrap();
    let everybody = ["alice=1", "bob=2", "carol=3"];
    assert_eq!(all(sessions.iter()).await, everybody);
    let left = sessions.get_with_ttl("alice").await.unwrap().unwrap().1.unwrap();
    assert!(left <= MINUTE && left > MINUTE / 2, "{left:?}");
    assert_eq!(sessions.get_with_ttl("carol").await.unwrap(), Some(("3".into(), None)));

    sleep(MINUTE).await;
    assert_eq!(sessions.get("alice").await.unwrap(), None);
    assert_eq!(all(sessions.iter()).await, everybody[1..]);
    assert_eq!(all(sessions.range("alice"..="bob")).await, ["bob=2"]);
    assert_eq!(all(sessions.prefix("al")).await, [""; 0]);
    assert_eq!(sessions.get("bob").await.unwrap().unwrap(), "2");
    assert_eq!(
        (snapshot.get("alice").await.unwrap().unwrap(), all(snapshot.iter()).await),
        ("1".into(), everybody.map(Into::into).into())
    );
    assert_eq!(transaction.space(&sessions).get("alice").await.unwrap().unwrap(), "1", "it began before");
}

#[tokio::test(start_paused = true)]
async fn a_slow_read_finds_an_entry_that_is_renewed_in_time() {
    let cluster = Cluster::new();
    let reader = cluster.client().space("leases").await.unwrap();
    let holder = cluster.client().space("leases").await.unwrap();
    holder.put_with_ttl("door", "alice", Duration::from_secs(2)).await.unwrap();
    // It reads the entry, and gets its timestamp only after that entry would have expired.
    cluster.state.lock().oracle_down = true;
    let mut reading = Box::pin(reader.get("door"));
    tokio::time::timeout(Duration::from_millis(100), &mut reading).await.unwrap_err();
    sleep(Duration::from_millis(100)).await;
    cluster.state.lock().oracle_down = false;
    holder.put_with_ttl("door", "alice", MINUTE).await.unwrap();
    sleep(Duration::from_secs(3)).await;
    assert_eq!(reading.await.unwrap().unwrap(), "alice");
}

#[tokio::test(start_paused = true)]
async fn a_pessimistic_lock_finds_no_entry_that_has_expired_since_the_start() {
    let cluster = Cluster::new();
    let client = cluster.client();
    let leases = client.space("leases").await.unwrap();
    leases.put_with_ttl("door", "alice", MINUTE).await.unwrap();
    leases.put_with_ttl("gate", "alice", MINUTE * 3).await.unwrap();
    let mut optimistic = client.begin().await.unwrap();
    let mut transaction = client.begin_pessimistic().await.unwrap();
    sleep(MINUTE * 2).await;
    assert_eq!(optimistic.space(&leases).get_for_update("door").await.unwrap().unwrap(), "alice");
    assert_eq!(transaction.space(&leases).get_for_update("door").await.unwrap(), None);
    assert_eq!(transaction.space(&leases).get_for_update("gate").await.unwrap().unwrap(), "alice");
    transaction.space(&leases).insert("door", "bob").await.unwrap();
    transaction.commit().await.unwrap();
    assert_eq!(leases.get("door").await.unwrap().unwrap(), "bob");
}

/// However many have expired in between, there are as many entries as were asked for, if there are so many.
#[tokio::test(start_paused = true)]
async fn a_limit_counts_what_is_there() {
    let cluster = Cluster::new();
    let client = cluster.client();
    let space = client.space("space").await.unwrap();
    for number in 0..40 {
        let (key, ttl) = (format!("{number:02}"), if number % 8 == 0 { MINUTE * 9 } else { MINUTE });
        space.put_with_ttl(key, "", ttl).await.unwrap();
    }
    sleep(MINUTE).await;
    let mut transaction = client.begin().await.unwrap();
    let mut within = transaction.space(&space);
    within.put("17", "own").unwrap();
    within.delete("24").unwrap();
    assert_eq!(shown(&within.scan("01".., 3).await.unwrap()), ["08=", "16=", "17=own"]);
    assert_eq!(shown(&within.scan_reverse(..="32", 3).await.unwrap()), ["32=", "17=own", "16="]);
    assert_eq!(within.scan("00"..="99", 40).await.unwrap().len(), 5);
    assert_eq!(within.scan("33"..="99", 1).await.unwrap(), []);
    assert_eq!(within.scan("00".., 0).await.unwrap(), []);
    let snapshot = space.snapshot().await.unwrap();
    assert_eq!(shown(&snapshot.scan_reverse("01".., 2).await.unwrap()), ["32=", "24="]);
}

async fn take(client: &Client, locks: &Space, who: &'static str) -> Result<()> {
    let locks = locks.clone();
    let taken = client.run(move |transaction, _attempt| {
        let locks = locks.clone();
        Box::pin(async move {
            transaction.put(format!("last/{who}"), "now")?;
            transaction.space(&locks).insert_with_ttl("door", who, MINUTE).await
        })
    });
    taken.await
}

#[tokio::test(start_paused = true)]
async fn a_lock_that_has_expired_is_taken_by_one() {
    let cluster = Cluster::new();
    let client = cluster.client();
    let locks = client.space("locks").await.unwrap();
    take(&client, &locks, "alice").await.unwrap();
    let exists = Some(Refusal::AlreadyExists { key: "door".into() });
    assert_eq!(take(&client, &locks, "bob").await.unwrap_err().refusal(), exists);
    assert_eq!(cluster.committed("last/bob"), None, "all or nothing");
    sleep(MINUTE).await;
    let (mut bob, mut carol) = (client.begin().await.unwrap(), client.begin_pessimistic().await.unwrap());
    bob.space(&locks).insert("door", "bob").await.unwrap();
    carol.space(&locks).insert("door", "carol").await.unwrap();
    carol.commit().await.unwrap();
    let error = bob.commit().await.unwrap_err();
    assert!(matches!(error, Error::Aborted { reason: AbortReason::Conflict { .. }, .. }), "{error}");
    assert_eq!(locks.get("door").await.unwrap().unwrap(), "carol");
}

#[tokio::test(start_paused = true)]
async fn sweeping_removes_what_has_expired_and_nothing_that_was_written_anew() {
    let cluster = Cluster::new();
    let client = cluster.client();
    let (sessions, other) = (client.space("sessions").await.unwrap(), client.space("other").await.unwrap());
    for name in ["alice", "bob", "carol"] {
        sessions.put_with_ttl(name, "old", MINUTE).await.unwrap();
    }
    other.put("key", "stays").await.unwrap();
    assert_eq!(client.sweep_spaces().await, Ok(0));
    sleep(MINUTE).await;
    // The sweeper has read, and is about to write, when alice comes back.
    cluster.fail(Fault::once("KvPrewrite", Effect::Swallow));
    let (sweeper, again) = (client.clone(), sessions.clone());
    let swept = tokio::spawn(async move { sweeper.sweep_spaces().await });
    sleep(Duration::from_millis(300)).await;
    again.put("alice", "new").await.unwrap();
    assert_eq!(swept.await.unwrap(), Ok(2));
    assert_eq!(all(sessions.iter()).await, ["alice=new"]);
    assert_eq!(all(other.iter()).await, ["key=stays"]);
}

#[tokio::test(start_paused = true)]
async fn dropping_a_space_reads_none_of_its_values() {
    let cluster = Cluster::new();
    let client = cluster.client();
    client.space("files").await.unwrap().put("large", vec![7_u8; 1 << 20]).await.unwrap();
    client.drain().await;
    // Whoever reads the value fails.
    let mut batch = WriteBatch::new();
    batch.delete_range(Cf::Default, b"\0", b"\xff\xff");
    cluster.state.lock().apply(&batch);
    assert_eq!(client.drop_space("files").await, Ok(true));
}

#[tokio::test(start_paused = true)]
async fn a_dropped_space_is_gone_for_other_clients_too() {
    let cluster = Cluster::new();
    let (client, other) = (cluster.client(), cluster.client());
    let (old, others) = (client.space("cache").await.unwrap(), other.space("cache").await.unwrap());
    old.put("key", "1").await.unwrap();
    assert_eq!(others.get("key").await.unwrap().unwrap(), "1");
    assert_eq!((client.drop_space("cache").await, client.drop_space("cache").await), (Ok(true), Ok(false)));
    assert_eq!(client.spaces().await.unwrap(), [""; 0]);
    let new = client.space("cache").await.unwrap();
    new.put("key", "2").await.unwrap();
    let dropped = Some(Refusal::SpaceDropped { name: "cache".to_owned() });
    assert_eq!(old.put("key", "lost").await.unwrap_err().refusal(), dropped);
    assert_eq!(others.get("key").await.unwrap_err().refusal(), dropped);
    assert_eq!(others.put("key", "lost").await.unwrap_err().refusal(), dropped);
    assert_eq!(others.iter().next().await.unwrap().unwrap_err().refusal(), dropped);
    // One that only writes learns of it as well.
    let mut transaction = other.begin().await.unwrap();
    transaction.put("plain", "1").unwrap();
    transaction.space(&others).put("key", "lost").unwrap();
    assert_eq!(transaction.commit().await.unwrap_err().refusal(), dropped);
    assert_eq!(cluster.committed("plain"), None);
    assert_eq!(all(new.iter()).await, ["key=2"]);
    assert_eq!(client.spaces().await.unwrap(), ["cache"]);
}

#[tokio::test(start_paused = true)]
async fn what_cannot_be_meant_is_refused_before_anything_is_sent() {
    let cluster = Cluster::new();
    let client = cluster.client_with(Options { key_bytes_max: 108, value_bytes_max: 110, ..Options::default() });
    let space = client.space("space").await.unwrap();
    cluster.take_trace();
    for (ttl, advice) in [(Duration::ZERO, "delete the key instead"), (Duration::MAX, "omit it to keep the entry")] {
        let error = space.put_with_ttl("key", "1", ttl).await.unwrap_err();
        assert!(error.to_string().contains(advice), "{error}");
    }
    let refused = |error| match error {
        Error::InvalidInput(input) => input,
        other => panic!("{other}"),
    };
    assert_eq!(refused(space.get("").await.unwrap_err()), InvalidInput::EmptyKey);
    assert_eq!(
        refused(space.delete([7; 101]).await.unwrap_err()),
        InvalidInput::KeyTooLong { bytes: 101, bytes_max: 100 }
    );
    let too_large = refused(space.put("key", vec![7; 101]).await.unwrap_err());
    assert!(matches!(too_large, InvalidInput::ValueTooLarge { bytes: 101, bytes_max: 100, .. }));
    assert!(client.space("").await.unwrap_err().to_string().contains("1 to 98 bytes"));
    assert_eq!(cluster.take_trace(), [""; 0]);
    space.put_with_ttl([7; 100], vec![7; 100], MINUTE).await.unwrap();
    assert_eq!(space.get([7; 100]).await.unwrap().unwrap().len(), 100);

    // Somebody who knows nothing of spaces has written there.
    let mut foreign = b"\xffNK\x01\0\0\0\x01".to_vec();
    foreign.push(b'k');
    client.put(&foreign, "plain").await.unwrap();
    let error = space.get("k").await.unwrap_err();
    assert!(error.to_string().contains("overwrite or delete it"), "{error}");
    assert!(space.range("k".."l").next().await.unwrap().is_err());
    space.put("k", "1").await.unwrap();
    assert_eq!(space.get("k").await.unwrap().unwrap(), "1");
}

#[test]
fn spaces_work_without_a_runtime() {
    let cluster = Cluster::new();
    let client = nokv_client::blocking::Client::over(cluster.client()).unwrap();
    let space = client.space("space").unwrap();
    space.put_with_ttl("a", "1", MINUTE).unwrap();
    client
        .update(|transaction| {
            let mut within = transaction.space(&space);
            let value = within.get("a")?.unwrap();
            within.insert("b", value)?;
            within.put("c", "3")
        })
        .unwrap();
    space.delete("a").unwrap();
    let entries: Vec<_> = space.iter().collect::<Result<_>>().unwrap();
    assert_eq!(shown(&entries), ["b=1", "c=3"]);
    let snapshot = client.snapshot().unwrap().space(&space);
    assert_eq!(snapshot.scan_reverse("a".., 1).unwrap(), entries[1..]);
    assert_eq!((client.spaces().unwrap(), client.drop_space("space")), (vec!["space".to_owned()], Ok(true)));
    assert_eq!(client.sweep_spaces(), Ok(0));
    client.drain();
}

#[tokio::test(start_paused = true)]
async fn deleting_the_results_of_a_scan_spares_spaces() {
    let client = Cluster::new().client();
    let users = client.space("users").await.unwrap();
    users.put("alice", "1").await.unwrap();
    let found = client.scan(nokv_client::ScanRange::new("tmp/", ""), usize::MAX).await.unwrap();
    assert!(found.len() > 1);
    for (key, _) in found {
        let errors = [
            client.delete(&key).await.unwrap_err(),
            client.begin().await.unwrap().delete(&key).unwrap_err(),
            client.write_together(vec![nokv_client::Mutation::delete(&key)]).await.unwrap_err(),
        ];
        assert_eq!(errors.map(|error| error.code()), [nokv_client::ErrorCode::InvalidInput; 3]);
    }
    assert_eq!(all(users.iter()).await, ["alice=1"]);
    client.delete(b"\xffNK\xf0").await.expect("no space uses this key");
    client.with_reserved_keys().delete(users.layout().space.key(b"alice")).await.unwrap();
    assert_eq!(users.get("alice").await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn deleting_plain_ranges_spares_spaces() {
    let cluster = Cluster::new();
    let client = cluster.client();
    let users = client.space("users").await.unwrap();
    users.put("alice", "1").await.unwrap();
    for key in [&b"a"[..], b"z", b"\xffZ"] {
        client.put(key, "1").await.unwrap();
    }
    assert_eq!(client.delete_range(.."").await, Ok(0));
    assert_eq!(client.delete_range("z"..).await, Ok(2));
    assert_eq!(client.delete_range(..).await, Ok(1));
    assert_eq!(client.spaces().await.unwrap(), ["users"]);
    assert_eq!(all(users.iter()).await, ["alice=1"]);
    assert_eq!(all(client.space("orders").await.unwrap().iter()).await, [""; 0], "it has an id of its own");
}

#[tokio::test(start_paused = true)]
async fn an_empty_range_has_no_pairs() {
    let cluster = Cluster::new();
    let client = cluster.client();
    let space = client.space("space").await.unwrap();
    client.put("a", "1").await.unwrap();
    client.raw_put("a", "1").await.unwrap();
    space.put("a", "1").await.unwrap();
    let mut transaction = client.begin().await.unwrap();
    transaction.put("a", "2").unwrap();
    for range in [nokv_client::ScanRange::from("a".."a"), (.."").into()] {
        assert_eq!(client.scan(range.clone(), 9).await, Ok(Vec::new()));
        assert_eq!(client.scan_reverse(range.clone(), 9).await, Ok(Vec::new()));
        assert_eq!(client.raw_scan(range.clone(), 9).await, Ok(Vec::new()));
        assert_eq!(client.scan_stream(range.clone()).next().await, None);
        assert_eq!(transaction.scan(range.clone(), 9).await, Ok(Vec::new()));
        assert_eq!(transaction.scan_reverse(range.clone(), 9).await, Ok(Vec::new()));
        assert_eq!(client.delete_range(range).await, Ok(0));
    }
    assert_eq!(all(space.range("a".."a")).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_dropped_commit_runs_to_its_end_while_its_space_is_looked_up() {
    let cluster = Cluster::new();
    let client = cluster.client();
    let space = client.space("space").await.unwrap();
    let mut transaction = client.begin().await.unwrap();
    transaction.space(&space).put("a", "1").unwrap();
    sleep(MINUTE).await;
    cluster.fail(Fault::once("KvGet", Effect::Swallow));
    assert!(futures_util::FutureExt::now_or_never(transaction.commit()).is_none());
    client.drain().await;
    assert_eq!(all(space.iter()).await, ["a=1"]);
}

#[tokio::test(start_paused = true)]
async fn a_short_scan_passes_many_expired_entries_in_few_requests() {
    let cluster = Cluster::new();
    let client = cluster.client();
    let space = client.space("jobs").await.unwrap();
    let mut transaction = client.begin().await.unwrap();
    for number in 0..203 {
        let ttl = if (100..103).contains(&number) { MINUTE * 60 } else { MINUTE };
        transaction.space(&space).put_with_ttl(format!("{number:03}"), "v", ttl).unwrap();
    }
    transaction.commit().await.unwrap();
    sleep(MINUTE * 2).await;
    let mut transaction = client.begin().await.unwrap();
    cluster.take_trace();
    assert_eq!(shown(&transaction.space(&space).scan::<&str>(.., 1).await.unwrap()), ["100=v"]);
    assert_eq!(shown(&transaction.space(&space).scan_reverse::<&str>(.., 2).await.unwrap()), ["102=v", "101=v"]);
    let requests = cluster.take_trace().iter().filter(|line| line.starts_with("KvScan")).count();
    assert!(requests < 20, "{requests} requests");
}

#[tokio::test(start_paused = true)]
async fn a_serializable_scan_past_expired_entries_does_not_depend_on_what_follows_its_limit() {
    for (reverse, written, commits) in
        [(false, "cc", true), (false, "bb", false), (true, "bb", true), (true, "cc", false)]
    {
        let client = Cluster::new().client().with_isolation(nokv_client::Isolation::Serializable);
        let space = client.space("jobs").await.unwrap();
        for (key, ttl) in [("b", MINUTE), ("c", MINUTE * 60), ("d", MINUTE)] {
            space.put_with_ttl(key, "v", ttl).await.unwrap();
        }
        sleep(MINUTE * 2).await;
        let mut transaction = client.begin().await.unwrap();
        let jobs = transaction.space(&space);
        let first = if reverse { jobs.scan_reverse::<&str>(.., 1).await } else { jobs.scan::<&str>(.., 1).await };
        assert_eq!(shown(&first.unwrap()), ["c=v"]);
        transaction.put("taken", "c").unwrap();
        space.put(written, "v").await.unwrap();
        assert_eq!(transaction.commit().await.is_ok(), commits, "{written}, reverse: {reverse}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_serializable_transaction_notices_a_drop_before_the_entries_are_deleted() {
    let client = Cluster::new().client().with_isolation(nokv_client::Isolation::Serializable);
    let mut earlier = client.begin().await.unwrap();
    let space = client.space("cache").await.unwrap();
    earlier.space(&space).insert("key", "1").await.unwrap();
    earlier.commit().await.expect("a space may be newer than the transaction");

    let (mut getting, mut scanning) = (client.begin().await.unwrap(), client.begin().await.unwrap());
    assert_eq!(getting.space(&space).get("key").await.unwrap().unwrap(), "1");
    assert_eq!(shown(&scanning.space(&space).scan::<&str>(.., 9).await.unwrap()), ["key=1"]);
    // The first step of a drop.
    client.with_reserved_keys().delete(nokv_spaces::Directory::SPACES.key("cache")).await.unwrap();
    for (mut transaction, copy) in [(getting, "one"), (scanning, "other")] {
        transaction.put(copy, "1").unwrap();
        assert!(matches!(transaction.commit().await, Err(Error::Aborted { .. })), "{copy}");
    }
    let refused = client.begin().await.unwrap().space(&space).get("key").await.unwrap_err();
    assert_eq!(refused.refusal(), Some(Refusal::SpaceDropped { name: "cache".to_owned() }));
}

#[tokio::test(start_paused = true)]
async fn a_sweep_leaves_a_deleted_bucket_alone_while_gateways_may_still_serve_it() {
    use nokv_spaces::{AccountId, Directory, Dropped, Kind};
    let cluster = Cluster::new();
    let client = cluster.client_with(Options::default());
    let id = Directory::next_id(None).unwrap().0;
    client.put(Directory::ACCOUNTS.key("shop"), Directory::record_of(id, &Default::default())).await.unwrap();
    // The earliest buckets are outside their account's part.
    for (account, commit_s) in [(AccountId(id.0), 0), (AccountId(id.0), 10), (AccountId::NONE, 0)] {
        let space = nokv_spaces::Space { account, kind: Kind::Space, id };
        client.put(space.key(b"key"), "1").await.unwrap();
        let dropped = Dropped { space, dropped_at_ms: client.timestamp().await.unwrap().physical_ms() };
        sleep(Duration::from_secs(commit_s)).await;
        client.put(dropped.key(), dropped.record()).await.unwrap();
        let read = async {
            sleep(Duration::from_secs(5)).await;
            client.get(space.key(b"key")).await
        };
        assert_eq!(tokio::join!(client.sweep_spaces(), read), (Ok(1), Ok(Some("1".into()))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_space_is_empty_and_its_own_after_the_counter_was_lost() {
    let expected = (vec!["own=1".to_owned()], vec![]);
    assert_eq!(new_and_old_space_after_a_lost_counter().await, expected);
    nokv_percolator::failpoint::set(Some(nokv_client::failpoints::TRUST_ID_COUNTER));
    let planted = new_and_old_space_after_a_lost_counter().await;
    nokv_percolator::failpoint::set(None);
    assert_ne!(planted, expected);
}

async fn new_and_old_space_after_a_lost_counter() -> (Vec<String>, Vec<String>) {
    use nokv_spaces::{AccountId, Directory};
    let cluster = Cluster::new();
    let client = cluster.client_with(Options::default());
    let empty = client.space("empty").await.unwrap();
    client.space("salaries").await.unwrap().put("ann", "9000").await.unwrap();
    for lost in [Directory::last_id_key(AccountId::NONE), Directory::SPACES.key("salaries")] {
        client.with_reserved_keys().delete(lost).await.unwrap();
    }
    let scratch = client.space("scratch").await.unwrap();
    scratch.put("own", "1").await.unwrap();
    (all(scratch.iter()).await, all(empty.iter()).await)
}

/// The first space of each cluster has the same id, and these clusters have no histories that would tell them apart.
#[tokio::test(start_paused = true)]
async fn the_space_of_one_static_cluster_leads_to_no_entries_of_another() {
    let (east, west) = (Cluster::new(), Cluster::new());
    let client = west.client();
    let orders = east.client().space("orders").await.unwrap();
    let salaries = client.space("salaries").await.unwrap();
    orders.put("ann", "2 apples").await.unwrap();
    salaries.put("ann", "9000").await.unwrap();
    let (mut alone, mut mixed) = (client.begin().await.unwrap(), client.begin().await.unwrap());
    alone.space(&orders).put("ann", "1 pear").unwrap();
    mixed.space(&salaries).put("bob", "8000").unwrap();
    let errors = [
        client.snapshot().await.unwrap().space(&orders).get("ann").await.unwrap_err(),
        alone.commit().await.unwrap_err(),
        mixed.space(&orders).put("ann", "1 pear").unwrap_err(),
    ];
    for error in errors {
        assert!(error.to_string().contains("opened in another cluster"), "{error}");
    }
    let second = east.client().snapshot().await.unwrap();
    assert_eq!(second.space(&orders).get("ann").await.unwrap().unwrap(), "2 apples");
}
