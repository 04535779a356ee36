//! Contract of every network for a snapshot: its chunks arrive in order and whole, or its sender is notified that they
//! did not; and it is notified exactly once.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use nokv_transport::{OutgoingSnapshot, SnapshotReport, SnapshotSink, SnapshotSource};

use crate::contract::{FOUR, ONE, Rig, THREE, TWO};
use crate::recorder::message;

/// Snapshots that arrived whole.
pub type Received = Arc<Mutex<Vec<(u64, Vec<Bytes>)>>>;

/// The number of a message whose snapshot is refused.
const REFUSED: u64 = 404;
/// A chunk that is not taken.
const WRONG: &[u8] = b"wrong";

/// Keeps the chunks until the end; but one.
#[derive(Debug)]
pub struct KeepingSink {
    number: u64,
    chunks: Vec<Bytes>,
    received: Received,
}

impl KeepingSink {
    pub fn begin(number: u64, received: &Received) -> Result<Box<dyn SnapshotSink>, String> {
        if number == REFUSED {
            return Err("no room for it".to_owned());
        }
        Ok(Box::new(KeepingSink { number, chunks: Vec::new(), received: Arc::clone(received) }))
    }
}

impl SnapshotSink for KeepingSink {
    fn chunk(&mut self, chunk: Bytes) -> Result<(), String> {
        if chunk == WRONG {
            return Err("a chunk is wrong".to_owned());
        }
        self.chunks.push(chunk);
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<(), String> {
        if self.chunks.last().is_some_and(|last| last != "end") {
            return Err("the end is missing".to_owned());
        }
        self.received.lock().unwrap().push((self.number, self.chunks));
        Ok(())
    }
}

/// Chunks from memory; after the last one it ends, or fails.
#[derive(Debug)]
struct Chunks {
    rest: std::collections::VecDeque<Bytes>,
    fails: bool,
}

impl SnapshotSource for Chunks {
    fn next_chunk(&mut self) -> Result<Option<Bytes>, String> {
        match self.rest.pop_front() {
            None if self.fails => Err("the disk is broken".to_owned()),
            next => Ok(next),
        }
    }
}

type Outcomes = Arc<Mutex<Vec<Result<(), String>>>>;

fn snapshot(chunks: &[Bytes], fails: bool) -> (OutgoingSnapshot, Outcomes) {
    let outcomes = Outcomes::default();
    let reported = Arc::clone(&outcomes);
    let report = SnapshotReport::new(move |outcome| reported.lock().unwrap().push(outcome));
    let source = Box::new(Chunks { rest: chunks.iter().cloned().collect(), fails });
    (OutgoingSnapshot { source, report }, outcomes)
}

fn chunks() -> Vec<Bytes> {
    let mut chunks: Vec<Bytes> = (0..40u8).map(|number| vec![number; 100_000].into()).collect();
    chunks.push(Bytes::from_static(b"end"));
    chunks
}

fn outcome_of<R: Rig>(rig: &mut R, outcomes: &Outcomes) -> Result<(), String> {
    rig.wait_until(|| !outcomes.lock().unwrap().is_empty());
    (0..3).for_each(|_| rig.tick());
    let reported = outcomes.lock().unwrap().clone();
    assert_eq!(reported.len(), 1, "notified more than once");
    reported[0].clone()
}

pub fn snapshots_arrive_whole_and_in_order<R: Rig>() {
    let mut rig = R::new();
    rig.start(ONE);
    rig.start(TWO);
    let (one, at_two) = (rig.network(ONE), rig.inbox(TWO));
    let sent: Vec<_> = (1..=2)
        .map(|number| {
            let (snapshot, outcomes) = snapshot(&chunks(), false);
            one.send_snapshot(TWO, message(ONE, TWO, number), snapshot);
            outcomes
        })
        .collect();
    for outcomes in sent {
        assert_eq!(outcome_of(&mut rig, &outcomes), Ok(()));
    }
    let mut received = at_two.snapshots();
    received.sort_by_key(|(number, _)| *number);
    assert_eq!(received, [(1, chunks()), (2, chunks())]);
}

pub fn more_snapshots_than_are_sent_at_once_all_arrive<R: Rig>() {
    let mut rig = R::new();
    rig.start(ONE);
    rig.start(TWO);
    let one = rig.network(ONE);
    let send = |number| {
        let (snapshot, outcomes) = snapshot(&chunks()[38..], false);
        one.send_snapshot(TWO, message(ONE, TWO, number), snapshot);
        outcomes
    };
    for outcomes in (1..=12).map(send).collect::<Vec<_>>() {
        assert_eq!(outcome_of(&mut rig, &outcomes), Ok(()));
    }
    assert_eq!(rig.inbox(TWO).snapshots().len(), 12);
}

pub fn the_sender_learns_why_a_snapshot_was_not_taken<R: Rig>() {
    let mut rig = R::new();
    rig.start(ONE);
    rig.start(TWO);
    let one = rig.network(ONE);
    let (refused, outcomes) = snapshot(&chunks(), false);
    one.send_snapshot(TWO, message(ONE, TWO, REFUSED), refused);
    assert_eq!(outcome_of(&mut rig, &outcomes), Err("no room for it".to_owned()));

    let mut wrong = chunks();
    wrong[7] = Bytes::from_static(WRONG);
    let (wrong, outcomes) = snapshot(&wrong, false);
    one.send_snapshot(TWO, message(ONE, TWO, 1), wrong);
    assert_eq!(outcome_of(&mut rig, &outcomes), Err("a chunk is wrong".to_owned()));
    assert_eq!(rig.inbox(TWO).snapshots(), []);
}

pub fn a_snapshot_that_cannot_be_read_does_not_arrive<R: Rig>() {
    let mut rig = R::new();
    rig.start(ONE);
    rig.start(TWO);
    let (broken, outcomes) = snapshot(&chunks()[..7], true);
    rig.network(ONE).send_snapshot(TWO, message(ONE, TWO, 1), broken);
    assert_eq!(outcome_of(&mut rig, &outcomes), Err("the disk is broken".to_owned()));
    assert_eq!(rig.inbox(TWO).snapshots(), []);
}

pub fn a_snapshot_to_a_store_that_is_not_there_fails<R: Rig>() {
    let mut rig = R::new();
    rig.start(ONE);
    rig.start(THREE);
    rig.kill(THREE);
    for to in [THREE, FOUR] {
        let (snapshot, outcomes) = snapshot(&chunks(), false);
        rig.network(ONE).send_snapshot(to, message(ONE, to, 1), snapshot);
        outcome_of(&mut rig, &outcomes).unwrap_err();
    }
}

/// All cases about snapshots, on one rig.
macro_rules! contract {
    ($rig:ty) => {
        $crate::snapshots::contract!(
            $rig,
            snapshots_arrive_whole_and_in_order,
            more_snapshots_than_are_sent_at_once_all_arrive,
            the_sender_learns_why_a_snapshot_was_not_taken,
            a_snapshot_that_cannot_be_read_does_not_arrive,
            a_snapshot_to_a_store_that_is_not_there_fails
        );
    };
    ($rig:ty, $($case:ident),+) => {
        $(
            #[test]
            fn $case() {
                $crate::snapshots::$case::<$rig>();
            }
        )+
    };
}
pub(crate) use contract;
