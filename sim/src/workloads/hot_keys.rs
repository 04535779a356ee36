//! Two keys that everybody wants at once: blind writes of one or both, optimistic and pessimistic read-modify-writes,
//! and reads at fresh timestamps. Each client runs several of them at a time.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use nokv_client::{Client, Error, Mutation};
use nokv_percolator::Timestamp;
use parking_lot::Mutex;

use super::{Ended, Workloads, number_in, value_of};
use crate::checkers::versions::{Outcome, Read, Write, check};
use crate::random::Random;

/// Far enough apart for a split between them.
const KEYS: [&str; 2] = ["bhot", "whot"];

/// The history of each key.
#[derive(Debug, Default)]
pub(super) struct HotKeys {
    histories: Mutex<BTreeMap<&'static str, History>>,
}

#[derive(Debug, Default)]
struct History {
    writes: BTreeMap<u64, Write>,
    reads: Vec<Read>,
}

#[derive(Clone, Copy)]
enum Kind {
    Blind,
    BlindOfBoth,
    Optimistic,
    Pessimistic,
    Read,
}

fn number(value: Option<bytes::Bytes>) -> u64 {
    value.as_deref().map_or(Some(0), number_in).unwrap_or(u64::MAX)
}

impl HotKeys {
    pub(super) async fn operate(&self, workloads: &Workloads, client: &Client, random: &mut Random) {
        use Kind::{Blind, BlindOfBoth, Optimistic, Pessimistic, Read};
        // A lock keeps blind writes waiting, so each kind has spells in which it leads.
        let spell = (workloads.world.now().as_secs() + workloads.world.options.seed) % 3;
        let kinds = match spell {
            0 => [Blind, Blind, Blind, BlindOfBoth, Read],
            1 => [Pessimistic, Pessimistic, Pessimistic, Blind, Read],
            _ => [Blind, BlindOfBoth, Optimistic, Pessimistic, Read],
        };
        let burst = (0..random.between(1, 5)).map(|_| {
            let [hot, warm] = KEYS;
            let (kind, key) = (kinds.get(random.index(kinds.len())), if random.chance(800) { hot } else { warm });
            let unique = workloads.unique();
            self.run(workloads, client, (kind.copied().unwrap_or(Read), key), (unique, value_of(unique, random)))
        });
        join_all(burst).await;
    }

    async fn run(&self, workloads: &Workloads, client: &Client, task: (Kind, &'static str), value: (u64, String)) {
        let ((kind, key), (unique, text), called) = (task, value, workloads.world.moment());
        let keys = if matches!(kind, Kind::BlindOfBoth) { &KEYS[..] } else { std::slice::from_ref(&key) };
        let record = |replaces, outcome| {
            let mut histories = self.histories.lock();
            for key in keys {
                histories.entry(key).or_default().writes.insert(unique, Write { called, replaces, outcome });
            }
        };
        let mut replaces = None;
        let mut modify = async |mut transaction: nokv_client::Transaction| {
            replaces = Some(number(transaction.get_for_update(key).await?));
            transaction.put(key, text.clone())?;
            transaction.commit().await
        };
        if !matches!(kind, Kind::Read) {
            record(None, Outcome::Unknown);
        }
        let result = match kind {
            Kind::Blind => client.put(key, text.clone()).await,
            Kind::BlindOfBoth => client.write_together(KEYS.map(|key| Mutation::put(key, text.clone())).into()).await,
            Kind::Optimistic => async { modify(client.begin().await?).await }.await,
            Kind::Pessimistic => async { modify(client.begin_pessimistic().await?).await }.await,
            Kind::Read => {
                if let Err(error) = self.read(workloads, client, key).await {
                    workloads.ended("read of a hot key", &error);
                }
                return;
            }
        };
        let outcome = match result {
            Ok(Timestamp(ts)) => Outcome::Committed { ts, returned: workloads.world.moment() },
            Err(error) if workloads.ended("write of a hot key", &error) == Ended::Without => Outcome::Failed,
            Err(_) => Outcome::Unknown,
        };
        workloads.world.note(format_args!("{keys:?}: {unique} in place of {replaces:?}: {outcome:?}"));
        record(replaces, outcome);
    }

    async fn read(&self, workloads: &Workloads, client: &Client, key: &'static str) -> Result<(), Error> {
        let newest = client.get_with_version(key).await?.map(|found| found.version);
        let called = workloads.world.moment();
        let ts = client.timestamp().await?;
        if newest > Some(ts) {
            workloads.world.violate("no commit is ahead of the oracle", format!("{key} had {newest:?} before {ts}"));
        }
        let value = number(client.get_at(key, ts).await?);
        self.histories.lock().entry(key).or_default().reads.push(Read { called, ts: ts.0, value });
        Ok(())
    }

    pub(super) async fn read_all(&self, workloads: &Workloads, client: &Client) -> Result<(), Error> {
        if workloads.stopping.load(std::sync::atomic::Ordering::Relaxed) {
            super::locking::clear(client, KEYS.map(String::from)).await?;
        }
        for key in KEYS {
            self.read(workloads, client, key).await?;
        }
        Ok(())
    }

    pub(super) fn judge(&self) -> Result<(), String> {
        let histories = self.histories.lock();
        histories.iter().try_for_each(|(key, it)| check(&it.writes, &it.reads).map_err(|what| format!("{key}: {what}")))
    }
}
