//! Episodes: a few operations that one program runs at the same time on the same keys, while its requests are delayed
//! at random. Independent clients would meet within the same milliseconds too seldom.
//!
//! | file | what |
//! | --- | --- |
//! | `mutate.rs` | transactions that take their commit timestamp before they lock, beside readers |
//! | `nokv_go.rs` | a client that sends the requests of NoKV's client in Go |
//! | `order.rs` | reads without a timestamp, beside writers and snapshots of two keys |
//! | `ranges.rs` | range deletions, beside transactions with keys inside and outside |

mod mutate;
mod nokv_go;
mod order;
mod ranges;

use std::sync::Arc;

use nokv_client::{Client, Error, ErrorCode};
use nokv_percolator::Timestamp;

use self::nokv_go::NokvGoClient;
use super::client::client_on;
use super::go::Outcome;
use super::{Ended, TikvClient, Workloads};
use crate::random::Random;
use crate::world::{ClientLink, World};

pub(crate) use ranges::is_doomed;

/// A program that uses our client, NoKV's client in Go, and TiKV's range deletions.
#[derive(Clone)]
pub(crate) struct Program {
    workloads: Arc<Workloads>,
    client: Client,
    link: Arc<ClientLink>,
    tikv: Arc<TikvClient>,
    go: NokvGoClient,
    /// For the second party of a race: stores treat a client's own reads differently.
    second_client: Client,
}

impl Program {
    /// A program with `client` and its links.
    pub(crate) fn new(workloads: &Arc<Workloads>, number: u64, (client, link): (Client, Arc<ClientLink>)) -> Self {
        let tikv = Arc::new(TikvClient::new(&workloads.world, link.clone(), number));
        let go = NokvGoClient::new(&workloads.world, link.clone(), tikv.clone());
        let second_client = client_on(&workloads.world, number, link.clone(), &mut workloads.world.random());
        Program { workloads: workloads.clone(), client, link, tikv, go, second_client }
    }

    /// One episode in a cluster without a standby.
    pub(super) async fn operate(&self, random: &mut Random) {
        self.link.set_jitter(true);
        if random.chance(350) {
            self.workloads.ledgers.mutate(self, random).await;
        } else if let Err((rule, what)) = self.episode(self.workloads.unique(), random).await {
            self.world().violate(rule, what);
        }
        self.link.set_jitter(false);
    }

    /// One of the episodes that need no history. Its keys contain `id`, which must be new.
    ///
    /// # Errors
    /// The broken rule, and the anomaly.
    pub(crate) async fn episode(&self, id: u64, random: &mut Random) -> Result<(), (&'static str, String)> {
        // Backups and standbys copy a region again after a range deletion, which would hide what they have missed.
        let deletes_ranges = Random::new(self.world().options.seed, "range deletions").chance(500);
        let (rule, held) = match random.below(100) {
            0..15 => ("a scan of the Go client is whole", self.scan_beside_write(id, random).await),
            15..55 if deletes_ranges => ("a range deletion breaks no transaction", self.delete_range(id, random).await),
            _ => ("all operations have one order", self.race(id, random).await),
        };
        held.unwrap_or(Ok(())).map_err(|what| (rule, what))
    }

    fn world(&self) -> &World {
        &self.workloads.world
    }

    /// The result of a call of our client, if it has one.
    fn served<T>(&self, result: Result<T, Error>) -> Option<T> {
        result.map_err(|error| self.ended(&error)).ok()
    }

    fn outcome(&self, commit: Result<Timestamp, Error>) -> Outcome {
        match commit.map_err(|error| self.ended(&error)) {
            Ok(commit_ts) => Outcome::Committed(commit_ts),
            Err(Ended::Without) => Outcome::Failed,
            Err(Ended::Unknown) => Outcome::Unknown,
        }
    }

    fn ended(&self, error: &Error) -> Ended {
        let is_standby = self.workloads.scenario.has_sites() && error.code() == ErrorCode::ReadOnly;
        if is_standby { Ended::Without } else { self.workloads.ended("episode", error) }
    }
}

/// `None` if an episode could not be judged, because a request failed.
type Verdict = Option<Result<(), String>>;

/// Waits for up to `longest_ms`; a third of the time, not at all.
async fn pause(longest_ms: u64, random: &mut Random) {
    if random.chance(667) {
        tokio::time::sleep(random.millis(0, longest_ms)).await;
    }
}
