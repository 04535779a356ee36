//! A race on two new keys. Each of two parties writes its own key and reads the other's: in one serializable
//! transaction, or by a write and then a read without a timestamp. Snapshots that were taken meanwhile are read last.
//! All of it must be linearizable as operations on one object.

use futures_util::future::join;
use nokv_client::Isolation;
use nokv_percolator::Timestamp;
use parking_lot::Mutex;

use super::{Program, Verdict, pause};
use crate::checkers::Moment;
use crate::checkers::flags::Access;
use crate::checkers::linearizable::{Operation, check};
use crate::random::Random;
use crate::workloads::go::Outcome;

/// First letters of the keys, one in each of up to four regions.
const LETTERS: [&str; 4] = ["c", "i", "q", "v"];

struct Party<'a> {
    program: &'a Program,
    history: &'a Mutex<Vec<Operation<Access>>>,
}

impl Program {
    pub(super) async fn race(&self, id: u64, random: &mut Random) -> Verdict {
        let keys = [format!("{}{id}a", random.pick(&LETTERS)?), format!("{}{id}b", random.pick(&LETTERS)?)];
        let client = if random.chance(700) { &self.second_client } else { &self.client };
        let (other, history, [a, b]) = (Program { client: client.clone(), ..self.clone() }, Mutex::default(), &keys);
        let [first, second] = [self, &other].map(|program| Party { program, history: &history });
        let snapshots = join(first.run(a, b, random.fork()), second.run(b, a, random.fork())).await;
        for (called, version) in [snapshots.0, snapshots.1].into_iter().flatten() {
            let Some(values) = self.read(&keys, version, random).await else { continue };
            let reads = keys.iter().map(|key| (key.clone(), values.contains_key(key.as_bytes()))).collect();
            first.record(called, "snapshot", Access { reads, sets: None }, Outcome::Committed(version));
        }
        Some(check(&history.into_inner()))
    }
}

impl Party<'_> {
    /// Returns a snapshot from just before its write, with the moment at which that was asked for.
    async fn run(&self, own: &str, other: &str, mut random: Random) -> Option<(Moment, Timestamp)> {
        let program = self.program;
        pause(10, &mut random).await;
        let snapshot = (program.world().moment(), program.tikv.draw().await?);
        if random.chance(300) {
            self.transact(own, other).await;
        } else {
            self.write(own, &mut random).await;
            self.read(other, &mut random).await;
        }
        Some(snapshot)
    }

    async fn transact(&self, own: &str, other: &str) -> Option<()> {
        let (program, called) = (self.program, self.program.world().moment());
        let mut transaction = program.served(program.client.with_isolation(Isolation::Serializable).begin().await)?;
        let reads = vec![(other.to_owned(), program.served(transaction.get(other).await)?.is_some())];
        program.served(transaction.put(own, "set"))?;
        let outcome = program.outcome(transaction.commit().await);
        self.record(called, "serializable", Access { reads, sets: Some(own.to_owned()) }, outcome);
        Some(())
    }

    async fn write(&self, key: &str, random: &mut Random) -> Option<()> {
        let (program, called) = (self.program, self.program.world().moment());
        let (name, outcome) = if random.chance(750) {
            ("put", program.outcome(program.client.put(key, "set").await))
        } else {
            let versions = program.versions(random).await?;
            ("mutate", program.mutate(&[(key.to_owned(), "set".to_owned())], versions, random).await)
        };
        self.record(called, name, Access { reads: Vec::new(), sets: Some(key.to_owned()) }, outcome);
        Some(())
    }

    async fn read(&self, key: &str, random: &mut Random) -> Option<()> {
        let (program, called) = (self.program, self.program.world().moment());
        let (name, is_set) = match random.below(5) {
            0 => ("get in Go", program.go.get(key, Timestamp::ZERO).await?.is_some()),
            1 => {
                let (found, locked) = program.served(program.client.newest_of([key]).await)?;
                ("newest_of", locked.is_empty().then_some(!found.is_empty())?)
            }
            _ => ("get", program.served(program.client.get(key).await)?.is_some()),
        };
        let access = Access { reads: vec![(key.to_owned(), is_set)], sets: None };
        self.record(called, name, access, Outcome::Committed(Timestamp::MAX));
        Some(())
    }

    fn record(&self, called: Moment, name: &str, step: Access, outcome: Outcome) {
        let world = self.program.world();
        world.note(format_args!("race: {name}, {step:?}: {outcome:?}"));
        let returned = match outcome {
            Outcome::Committed(_) => Some(world.moment()),
            Outcome::Unknown => None,
            Outcome::Failed => return,
        };
        self.history.lock().push(Operation { step, called, returned });
    }
}
