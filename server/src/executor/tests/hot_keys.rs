//! Commands on a key whose earlier writes are not applied yet: they share an entry, see those writes, and neither take
//! effect nor are answered without them. The simulator's `hot_keys` scenarios add faults.

use std::pin::{Pin, pin};

use futures_util::future::{BoxFuture, join_all, poll_immediate};
use nokv_client::{OracleError, TimestampOracle};
use nokv_engine::{Cf, KeyRange, WriteBatch};
use nokv_percolator::{KeyError, KeyGuard, PessimisticLock, PrewriteReply};
use nokv_proto::version::Version;
use nokv_raftstore::marks::Step;
use nokv_raftstore::{Pipelined as _, RegionError};

use super::in_memory_locks::{Oracle, commit, with_oracle};
use super::*;
use crate::executor::PrewriteTerms;
use crate::executor::pending_writes::{KEYS_MAX, PendingWrites, QUEUE_MAX};
use nokv_raftstore::Leadership;

async fn blind(rig: &Rig, start_ts: u64) -> PrewriteReply {
    let terms = PrewriteTerms { is_blind: true, ..PrewriteTerms::default() };
    let command = Prewrite { commit_by: CommitBy::OnePhase, ..prewrite(&["k"], start_ts) };
    rig.executor.unrestricted().prewrite_with(&context(1), command, &terms).await.unwrap().0
}

async fn lock(rig: &Rig, start_ts: u64) -> (Option<Bytes>, Timestamp) {
    let (start_ts, primary) = (Timestamp(start_ts), Bytes::from_static(b"k"));
    let (keys, min_commit_ts) = (vec![(Key::encode(&primary), false)], Timestamp::ZERO);
    let (ttl_ms, for_update_ts, returns_values, only_if_exists) = (3_000, start_ts, true, false);
    let command = PessimisticLock {
        keys,
        primary,
        start_ts,
        ttl_ms,
        for_update_ts,
        min_commit_ts,
        returns_values,
        only_if_exists,
    };
    rig.executor.lock_newest(&context(1), command, Duration::from_secs(3_600)).await.unwrap().unwrap()
}

/// Polls a command once, by which it is decided and proposed, and expects it to wait.
async fn begin<F: Future>(command: &mut Pin<&mut F>) {
    assert!(poll_immediate(command).await.is_none());
}

/// Stops the raft loop before a write of the other region, so that proposals collect in its mailbox.
async fn stop_raft_loop(rig: &Rig) {
    rig.log.hold();
    let (second, command) = (context(2), prewrite(&["z"], 1));
    // Polled until the loop waits: right after the start, the write may have to wait for its view first.
    let (write, is_waiting) = (pin!(rig.executor.write(&second, &command)), pin!(rig.log.until_waited_for()));
    let _ = futures_util::future::select(write, is_waiting).await;
}

/// The oracle of these tests only counts. Right after its response, a store would assume that it goes on with time.
async fn forget_the_pace_of_the_oracle() {
    tokio::time::pause();
    tokio::time::advance(Duration::from_millis(100)).await;
    tokio::time::resume();
}

#[tokio::test]
async fn blind_writes_of_one_key_share_an_entry_and_commit_once_each_in_their_order() {
    let (rig, oracle) = with_oracle(ExecutorOptions::default()).await;
    assert_eq!(commit(&rig.executor, "k", 9, 0).await.commit_ts.0, 101);
    let before = rig.last_index(1);
    stop_raft_loop(&rig).await;
    forget_the_pace_of_the_oracle().await;
    let mut writes = pin!(join_all([30, 10, 20, 10].map(|start_ts| blind(&rig, start_ts))));
    begin(&mut writes).await;
    let next_of_oracle = 100 + oracle.0.load(Ordering::SeqCst);
    rig.log.release();
    let committed: Vec<_> = writes.await.iter().map(|reply| reply.commit_ts.0).collect();
    let first = committed[0];
    assert!(first + 2 <= next_of_oracle, "{committed:?} ran ahead of {next_of_oracle}");
    assert_eq!((committed, rig.last_index(1) - before), (vec![first, first + 1, first + 2, first + 1], 1));
    assert_eq!(blind(&rig, 30).await.commit_ts.0, first, "a late repetition");
    assert!(rig.executor.pending_writes.is_empty());

    let refused = commit(&rig.executor, "k", 40, 0).await;
    assert!(matches!(refused.errors[..], [KeyError::WriteConflict { .. }]), "only blind writes pass: {refused:?}");
}

/// An oracle whose responses take one poll.
struct Distant(Arc<Oracle>);

impl TimestampOracle for Distant {
    fn timestamps(&self, count: u32) -> BoxFuture<'_, Result<Timestamp, OracleError>> {
        Box::pin(async move {
            let response = self.0.timestamps(count).await;
            tokio::task::yield_now().await;
            response
        })
    }
}

#[tokio::test]
async fn concurrent_blind_writes_of_one_key_share_a_request_to_the_oracle() {
    let (mut rig, oracle) = with_oracle(ExecutorOptions::default()).await;
    rig.executor = rig.executor.clone().with_oracle(Arc::new(Distant(oracle.clone())));
    commit(&rig.executor, "k", 9, 0).await;
    forget_the_pace_of_the_oracle().await;
    let replies = join_all((10..30).map(|start_ts| blind(&rig, start_ts))).await;
    assert!(replies.iter().all(|reply| !reply.commit_ts.is_zero()), "{replies:?}");
    assert_eq!(oracle.0.load(Ordering::SeqCst) / 512, 1, "batches of timestamps");
}

#[tokio::test]
async fn a_prewrite_without_a_check_is_answered_once_the_oracle_is_beyond_its_keys() {
    let (rig, oracle) = with_oracle(ExecutorOptions::default()).await;
    commit(&rig.executor, "k", 9, 0).await;
    let next = Timestamp(100 + oracle.0.load(Ordering::SeqCst));
    let commit = Commit { keys: vec![Key::encode(b"j")], start_ts: Timestamp(10), commit_ts: next };
    assert_eq!(rig.prewrite("j", 10).await.unwrap(), 0);
    rig.executor.write(&context(1), &commit).await.unwrap().unwrap();
    forget_the_pace_of_the_oracle().await;
    let mut unchecked = Prewrite { for_update_ts: Timestamp(20), ..prewrite(&["j"], 20) };
    unchecked.mutations[0].guard = KeyGuard::OtherKey;
    assert!(rig.executor.prewrite(&context(1), unchecked, Timestamp::ZERO).await.unwrap().errors.is_empty());
    assert!(100 + oracle.0.load(Ordering::SeqCst) > next.0, "its client would commit at {next} too");
}

#[tokio::test]
async fn a_write_behind_the_longest_queue_keeps_its_latches() {
    let (rig, _) = with_oracle(ExecutorOptions::default()).await;
    commit(&rig.executor, "k", 1, 0).await;
    stop_raft_loop(&rig).await;
    let writes = (0..QUEUE_MAX as u64 + 9).map(|number| Box::pin(blind(&rig, 2 + number)));
    let mut writes: Vec<_> = writes.collect();
    for write in &mut writes {
        assert!(poll_immediate(tokio::task::unconstrained(write)).await.is_none());
    }
    let key = Key::encode(b"k");
    assert_eq!(rig.executor.pending_writes.of([key.as_encoded()].into_iter()).by_key[0].1.len(), QUEUE_MAX + 1);
    rig.log.release();
    assert!(join_all(writes).await.iter().all(|reply| !reply.commit_ts.is_zero()));
}

#[tokio::test]
async fn the_next_waiter_gets_its_lock_in_the_entry_that_commits_the_holder() {
    let (rig, _) = with_oracle(ExecutorOptions::default()).await;
    commit(&rig.executor, "a", 9, 0).await;
    assert_eq!(lock(&rig, 10).await, (None, Timestamp(10)));
    let mut waiter = pin!(lock(&rig, 20));
    begin(&mut waiter).await;
    let before = rig.last_index(1);
    stop_raft_loop(&rig).await;
    let mut holder = pin!(commit(&rig.executor, "k", 10, 0));
    begin(&mut holder).await;
    begin(&mut waiter).await;
    rig.log.release();
    let commit_ts = holder.await.commit_ts;
    assert_eq!(waiter.await, (Some(Bytes::from_static(b"value")), commit_ts));
    assert_eq!(rig.last_index(1) - before, 1);

    // As client-go does it: with the `for_update_ts` that it asked with.
    let mut next = Prewrite { commit_by: CommitBy::OnePhase, for_update_ts: Timestamp(20), ..prewrite(&["k"], 20) };
    next.mutations[0].guard = KeyGuard::PessimisticLock;
    assert!(rig.executor.prewrite(&context(1), next, Timestamp::ZERO).await.unwrap().commit_ts > commit_ts);
}

#[tokio::test]
async fn a_blind_write_has_its_turn_between_two_locks() {
    let (rig, _) = with_oracle(ExecutorOptions::default()).await;
    commit(&rig.executor, "a", 9, 0).await;
    lock(&rig, 10).await;
    let (mut write, mut next) = (pin!(blind(&rig, 15)), pin!(lock(&rig, 20)));
    begin(&mut write).await;
    begin(&mut next).await;
    let released = commit(&rig.executor, "k", 10, 0).await.commit_ts;
    let (written, (_, locked_at)) = tokio::join!(write, next);
    assert!(written.commit_ts > released && locked_at == written.commit_ts, "{written:?} after {released}");

    let refused = blind(&rig, 25).await;
    assert!(matches!(refused.errors[..], [KeyError::Locked(_)]), "it does not wait for ever: {refused:?}");
}

#[tokio::test]
async fn nothing_follows_a_write_that_a_restore_refuses() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    rig.raftstore.cluster_version().assume(Version::CURRENT);
    let (start, end, none, first) = (Key::encode(b"c"), Key::encode(b"e"), WriteBatch::new(), context(1));
    let range = KeyRange::new(start.as_encoded(), end.as_encoded());
    stop_raft_loop(&rig).await;
    // The second step keeps the two writes out of one entry.
    let mut mark = pin!(rig.executor.restore_step(&first, (Step::Begin, 7), range, &none));
    let mut between = pin!(rig.executor.restore_step(&first, (Step::Begin, 7), range, &none));
    let locks = prewrite(&["d", "k"], 10);
    let commit = Commit { keys: vec![Key::encode(b"k")], start_ts: Timestamp(10), commit_ts: Timestamp(11) };
    let mut refused = pin!(rig.executor.write(&first, &locks));
    let (mut with_effects, mut without) =
        (pin!(rig.executor.write(&first, &commit)), pin!(rig.executor.write(&first, &commit)));
    begin(&mut mark).await;
    begin(&mut refused).await;
    begin(&mut between).await;
    begin(&mut with_effects).await;
    begin(&mut without).await;
    rig.log.release();
    assert!(refused.await.is_err());
    for follower in [with_effects.await, without.await] {
        let Err(ExecuteError::Region(error)) = follower else { panic!("{follower:?}") };
        assert_eq!(error, RegionError::earlier_write_failed());
        let sent = nokv_proto::errorpb::Error::from(error);
        assert!(sent.stale_command.is_some() && sent.undetermined_result.is_none(), "tikv-client retries it");
    }
    assert_eq!(rig.raftstore.engine().get(Cf::Write, &Key::encode(b"k").append_ts(Timestamp(11))).unwrap(), None);
    assert_eq!(rig.prewrite("k", 20).await.unwrap(), 0, "the key is free again");
}

#[tokio::test]
async fn a_write_whose_outcome_comes_late_does_not_hide_a_newer_one() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    let leadership = Leadership::of(&rig.raftstore.view(&context(1)).await.unwrap());
    let keys: Vec<Key> = (0..=KEYS_MAX).map(|number| Key::encode(number.to_string().as_bytes())).collect();
    let table = Arc::new(PendingWrites::default());
    let enter = |keys: &[Key]| {
        table.enter(keys.iter(), &WriteBatch::new(), leadership, &table.of(keys.iter().map(Key::as_encoded)))
    };
    for count in [1, keys.len()] {
        let (_older, mut newer) = (enter(&keys[..1]), enter(&keys[..count]));
        assert_eq!(newer.keeps_latches(), count > KEYS_MAX);
        newer.applied();
        drop(newer);
        assert!(table.is_empty());
    }
}
