//! One key in two clusters with skewed clocks, against a model that knows which write succeeded which. Three
//! replicators begin, read each cluster and commit at random moments between the programs' writes.

use std::collections::BTreeSet;

use fastrand::Rng;

use super::*;

#[derive(Clone, Default)]
struct Cluster {
    entry: Option<Versioned>,
    stamp: Option<(Stamp, Timestamp)>,
    clock_ms: u64,
    /// The timestamp of the last commit, which is what transactions conflict on.
    committed: Timestamp,
    /// The programs' writes that it has ever held, by their timestamps.
    held: BTreeSet<Timestamp>,
}

/// The entry, the stamp, and the timestamp of the read.
type Read = (Option<Versioned>, Option<(Stamp, Timestamp)>, Timestamp);

#[derive(Clone, Default)]
struct Replicator {
    began: Option<[Timestamp; 2]>,
    read: [Option<Read>; 2],
}

#[derive(Clone, Copy, PartialEq)]
enum Policy {
    LastWriteWins,
    /// Each write adds a bit to the value.
    Union,
    /// Neither commutative nor idempotent, and with deletions.
    WeightedSum,
}

struct Model {
    clusters: [Cluster; 2],
    policy: Policy,
    /// The programs' writes that no other has succeeded.
    latest: Vec<(Timestamp, Bytes)>,
    bits: u64,
    receipts: [Option<Receipt>; 2],
}

fn number(stored: &Bytes) -> u64 {
    Value::decode_entry(stored).unwrap().payload[..].try_into().map_or(0, u64::from_be_bytes)
}

fn entry(number: u64, ends_at_ms: Option<u64>) -> Bytes {
    Value::bytes(number.to_be_bytes().to_vec().into(), ends_at_ms).encode_kept()
}

impl Model {
    fn tick(&mut self, side: Side) -> Timestamp {
        self.clusters.iter_mut().for_each(|cluster| cluster.clock_ms += 1);
        Timestamp::compose(side.of(&self.clusters).clock_ms, if side == Side::First { 0 } else { 100 })
    }

    fn write(&mut self, side: Side, random: &mut Rng) {
        let version = self.tick(side);
        let cluster = side.of_mut(&mut self.clusters);
        let bit = self.bits + 1;
        self.bits |= bit;
        let value = match (self.policy, random.u8(..5)) {
            (Policy::Union, _) => entry(cluster.entry.as_ref().map_or(0, |it| number(&it.value)) | bit, None),
            (_, 0 | 1) => tombstone(),
            (_, 2) => entry(bit, Some(cluster.clock_ms + random.u64(1..30))),
            _ => entry(bit, None),
        };
        self.latest.retain(|(written, _)| !cluster.held.contains(written));
        self.latest.push((version, value.clone()));
        cluster.held.insert(version);
        (cluster.entry, cluster.committed) = (Some(Versioned { value, version }), version);
    }

    /// Lets a replicator do the next thing. True if it has found nothing to do.
    fn advance(&mut self, replicator: &mut Replicator, random: &mut Rng) -> bool {
        let Some(began) = replicator.began else {
            replicator.began = Some(self.clusters.each_ref().map(|cluster| cluster.committed));
            return false;
        };
        let [Some(first), Some(second)] = replicator.read.clone() else {
            let side = Side::BOTH[random.usize(..2)];
            let (now, cluster) = (self.tick(side), side.of(&self.clusters));
            side.of_mut(&mut replicator.read).get_or_insert((cluster.entry.clone(), cluster.stamp, now));
            return false;
        };
        *replicator = Replicator::default();
        let (start_ts, now) = (first.2, first.2.min(second.2));
        let replicas = [first, second].map(|(entry, stamp, _)| Replica::new(entry, stamp, now));
        let (side, new) = match next_step(&replicas, &self.receipts, self.policy != Policy::LastWriteWins) {
            None | Some(Step::AwaitReceipts | Step::InDoubt(_)) => return true,
            Some(Step::Remove(side)) => (side, None),
            Some(Step::CopyTo(side) | Step::Overrule(side)) => (side, Some(side.other().of(&replicas).copy())),
            Some(Step::Merge) => {
                let [first, second] = replicas.each_ref().map(|it| it.stored.as_ref().map_or(0, number));
                let is_union = self.policy == Policy::Union;
                let merged = if is_union { first | second } else { first.wrapping_mul(3).wrapping_add(second) };
                (Side::First, Some((entry(merged, None), merged_stamp(&replicas, start_ts))))
            }
        };
        if side.of(&self.clusters).committed == *side.of(&began) {
            self.commit(side, new);
        }
        false
    }

    fn commit(&mut self, side: Side, new: Option<(Bytes, Stamp)>) {
        let version = self.tick(side);
        let cluster = side.of_mut(&mut self.clusters);
        cluster.held.extend(new.as_ref().map(|(_, stamp)| stamp.written));
        cluster.stamp = new.as_ref().map(|(_, stamp)| (*stamp, version));
        (cluster.entry, cluster.committed) = (new.map(|(value, _)| Versioned { value, version }), version);
    }
}

fn check(seed: u64, policy: Policy) -> Result<(), String> {
    let random = &mut Rng::with_seed(seed);
    let clusters = [(); 2].map(|()| Cluster { clock_ms: 1_000 + random.u64(..40), ..Cluster::default() });
    let mut model = Model { clusters, policy, latest: Vec::new(), bits: 0, receipts: [None, None] };
    let mut replicators = [(); 3].map(|()| Replicator::default());
    let pace = random.u8(2..30);
    for _ in 0..random.usize(..60) {
        match random.u8(..pace) {
            0 => model.write(Side::BOTH[random.usize(..2)], random),
            // The first is fast and the last slow.
            turn => {
                _ = model.advance(&mut replicators[usize::from(turn % 4 == 2) + 2 * usize::from(turn == 1)], random)
            }
        }
    }
    let settle = |model: &mut Model, random: &mut Rng| {
        let mut fresh = Replicator::default();
        (0..200).any(|_| model.advance(&mut fresh, random)).then_some(()).ok_or("the steps never end")
    };
    for late in &mut replicators {
        if random.bool() {
            settle(&mut model, random)?;
        }
        while late.began.is_some() {
            model.advance(late, random);
        }
    }
    model.clusters.iter_mut().for_each(|cluster| cluster.clock_ms += 1_000);
    settle(&mut model, random)?;
    let [first, second] = model.clusters.each_ref().map(|it| it.entry.as_ref().map(|entry| entry.value.clone()));
    let lives = |stored: &Bytes| !is_dead(stored, Timestamp::MAX);
    let expected = match policy {
        Policy::LastWriteWins => model.latest.iter().max().map(|(_, stored)| stored.clone()).filter(lives),
        Policy::Union => (model.bits != 0).then(|| entry(model.bits, None)),
        Policy::WeightedSum => first.clone().filter(lives),
    };
    if (&first, &second) != (&expected, &expected) {
        return Err(format!("expected {expected:?}, found {first:?} and {second:?}"));
    }
    let is_left = |cluster: &Cluster| cluster.entry.is_none() && cluster.stamp.is_some();
    if model.clusters.iter().any(is_left) { Err("a stamp is left".to_owned()) } else { Ok(()) }
}

impl Model {
    fn settle(&mut self, random: &mut Rng) {
        let mut replicator = Replicator::default();
        assert!((0..400).any(|_| self.advance(&mut replicator, random)), "the steps never end");
    }

    /// Takes all steps, and stores the receipts.
    fn confirm(&mut self, random: &mut Rng) {
        self.settle(random);
        let receipt = |received| Some(Receipt { histories: vec![(1, received)], ..Receipt::default() });
        self.receipts = Side::BOTH.map(|side| receipt(self.tick(side.other())));
    }

    fn lasting(&self, side: Side) -> Option<Bytes> {
        side.of(&self.clusters).entry.clone().map(|it| it.value).filter(|it| !is_dead(it, Timestamp::MAX))
    }
}

#[test]
fn a_cluster_that_goes_back_gets_the_state_of_the_other_and_keeps_its_new_writes() {
    for seed in 0..seeds() {
        let random = &mut Rng::with_seed(seed);
        let (policy, side) = ([Policy::LastWriteWins, Policy::Union][random.usize(..2)], Side::BOTH[random.usize(..2)]);
        let clusters = [(); 2].map(|()| Cluster { clock_ms: 1_000 + random.u64(..400), ..Cluster::default() });
        let mut model = Model { clusters, policy, latest: Vec::new(), bits: 0, receipts: [None, None] };
        let mut copies = Vec::new();
        model.confirm(random);
        for _ in 0..random.usize(1..8) {
            model.write(Side::BOTH[random.usize(..2)], random);
            copies.push((side.of(&model.clusters).clone(), side.of(&model.receipts).clone()));
            if random.bool() {
                model.confirm(random);
            }
            model.settle(random);
            copies.push((side.of(&model.clusters).clone(), side.of(&model.receipts).clone()));
        }
        let (survived, bit) = (model.lasting(side.other()), model.bits + 1);
        let is_own = side
            .other()
            .of(&model.clusters)
            .stamp
            .is_none_or(|(_, at)| at != side.other().of(&model.clusters).committed);
        // Its clock goes back too.
        (*side.of_mut(&mut model.clusters), *side.of_mut(&mut model.receipts)) = random.choice(copies).unwrap();
        let (began, noticed) = (model.tick(side), model.tick(side.other()));
        let receipt = side.other().of_mut(&mut model.receipts).as_mut().unwrap();
        (receipt.histories, receipt.rewind) = (vec![(2, receipt.received().min(began))], Some((began, noticed)));
        let writes_again = policy == Policy::Union && random.bool();
        if writes_again {
            model.write(side, random);
        }
        model.settle(random);
        let [first, second] = Side::BOTH.map(|side| model.lasting(side));
        assert_eq!(first, second, "seed {seed}");
        if writes_again {
            let kept = if is_own { bit | bit >> 1 } else { bit };
            assert_eq!(number(&first.unwrap()) & kept, kept, "seed {seed}");
        } else {
            assert_eq!(first, survived, "seed {seed}");
        }
    }
}

fn seeds() -> u64 {
    std::env::var("NOKV_MODEL_SEEDS").map_or(20_000, |seeds| seeds.parse().unwrap())
}

fn check_all(policy: Policy) {
    (0..seeds()).for_each(|seed| check(seed, policy).unwrap_or_else(|wrong| panic!("seed {seed}: {wrong}")));
}

#[test]
fn the_latest_write_that_has_no_successor_wins_and_nothing_dead_remains() {
    check_all(Policy::LastWriteWins);
}

#[test]
fn a_union_loses_no_write() {
    check_all(Policy::Union);
}

#[test]
fn a_merge_that_is_neither_commutative_nor_idempotent_converges() {
    check_all(Policy::WeightedSum);
}

#[test]
fn a_key_that_one_cluster_has_lost_is_copied_again_and_equal_vectors_do_not_hide_a_difference() {
    let at = |ms| Timestamp::compose(ms, 0);
    let stamp = Stamp { own: at(1), seen: at(2), written: at(2) };
    let stored = |number| Some(Versioned { value: entry(number, None), version: at(3) });
    let received = Replica::new(stored(1), Some((stamp, at(3))), at(4));
    let lost = Replica::new(None, Some((received.copy().1, at(3))), at(4));
    assert_eq!(step_by_vectors(&[received.clone(), lost], false), Some(Step::CopyTo(Side::Second)));
    let restored = Replica::new(stored(2), Some((received.copy().1, at(3))), at(4));
    assert_eq!(step_by_vectors(&[received, restored], true), Some(Step::Merge));
}
