//! A transaction writes keys inside and outside a range, which is deleted meanwhile or right afterwards. All programs
//! use the same few ranges, so a deletion also meets the transactions of others.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use nokv_percolator::Key;
use nokv_proto::kvrpcpb::{DeleteRangeRequest, UnsafeDestroyRangeRequest};
use nokv_proto::tikvpb::tikv_server::Tikv as _;
use tokio::time::timeout;
use tonic::Request;

use super::mutate::puts;
use super::{Program, Verdict, pause};
use crate::checkers::range_deletion::{Found, check};
use crate::random::Random;
use crate::workloads::go::Outcome;
use crate::workloads::tikv_client::way_to;

/// The ranges, each across a bound of the first regions: start, a prefix behind that bound, and end.
const RANGES: [[&str; 3]; 3] = [["f~", "g/", "g~"], ["m~", "n/", "n~"], ["s~", "t/", "t~"]];
/// Prefixes of the keys that other workloads delete by range.
const OF_OTHERS: [&str; 2] = ["r/", "y"];
/// Prefixes of the keys outside, next to the ranges.
const OUTSIDE: [&str; 6] = ["f", "g~", "m", "n~", "s", "t~"];
/// Timeout of a request.
const TIMEOUT: Duration = Duration::from_secs(2);

/// True if an episode may delete `key` by range at any time, which also changes what earlier snapshots show.
pub(crate) fn is_doomed(key: &[u8]) -> bool {
    RANGES.iter().any(|[start, _, end]| (start.as_bytes()..end.as_bytes()).contains(&key))
}

/// True if no workload deletes `key` by range.
pub(super) fn keeps_history(key: &[u8]) -> bool {
    !is_doomed(key) && !OF_OTHERS.iter().any(|prefix| key.starts_with(prefix.as_bytes()))
}

impl Program {
    pub(super) async fn delete_range(&self, id: u64, random: &mut Random) -> Verdict {
        let [start, middle, end] = *random.pick(&RANGES)?;
        let mut prefixes = [start, middle, random.pick(&OUTSIDE)?, random.pick(&OUTSIDE)?];
        random.shuffle(&mut prefixes);
        // Most values are too long to lie within their locks.
        let value = format!("{id}:{}", "x".repeat(if random.chance(750) { 600 } else { 0 }));
        let keys: Vec<String> =
            prefixes.iter().zip('a'..).map(|(prefix, last)| format!("{prefix}{id}{last}")).collect();
        let pairs: Vec<_> = keys.iter().map(|key| (key.clone(), value.clone())).collect();
        let (is_concurrent, mut of_deletion) = (random.chance(500), random.fork());
        let deletion = async {
            pause(if is_concurrent { 30 } else { 3 }, &mut of_deletion).await;
            if of_deletion.chance(600) {
                self.delete_by_region(start, end).await
            } else {
                self.destroy(start, end).await
            }
        };
        let write = self.write(&pairs, random);
        let (outcome, deleted) =
            if is_concurrent { join(write, deletion).await } else { (write.await, deletion.await) };
        self.world().note(format_args!("range {start}..{end} deleted: {deleted:?}, beside {keys:?}: {outcome:?}"));
        self.world().check_values(Key::encode(start.as_bytes()).as_encoded(), Key::encode(end.as_bytes()).as_encoded());

        let values = self.served(self.client.batch_get(&keys).await)?;
        let found = |key: &String| Found {
            is_inside: is_doomed(key.as_bytes()),
            is_whole: values.get(key.as_bytes()).map(|found| *found == value),
        };
        let is_committed = match outcome? {
            Outcome::Committed(_) => Some(true),
            Outcome::Failed => Some(false),
            Outcome::Unknown => None,
        };
        // Under faults, a late copy of a request may write a key again.
        let is_emptied = !is_concurrent && deleted.is_some() && self.workloads.scenario.is_still();
        let found: Vec<Found> = keys.iter().map(found).collect();
        Some(check(&found, is_committed, is_emptied).map_err(|what| format!("{what}: {keys:?} are {found:?}")))
    }

    /// The first key is the primary.
    async fn write(&self, pairs: &[(String, String)], random: &mut Random) -> Option<Outcome> {
        if random.chance(400) {
            return Some(self.mutate(pairs, self.versions(random).await?, random).await);
        }
        let start_ts = self.served(self.client.timestamp().await)?;
        Some(self.outcome(self.client.two_phase_commit(&pairs.first()?.0, puts(pairs), start_ts).await))
    }

    /// Sends `KvDeleteRange` to one region after the other.
    async fn delete_by_region(&self, start: &'static str, end: &'static str) -> Option<()> {
        let (mut start_key, end) = (Bytes::from(start), Bytes::from(end));
        while start_key < end {
            let (region, peer) = self.tikv.locate(&start_key).await?;
            let bound = Bytes::from(Key::first_from(&region.end_key));
            let end_key = if bound.is_empty() { end.clone() } else { bound.min(end.clone()) };
            let (context, address) = way_to(&region, peer);
            let request = DeleteRangeRequest {
                context: Some(context),
                start_key,
                end_key: end_key.clone(),
                ..Default::default()
            };
            let call = self.link.call(&address, "kv_delete_range", request, |node, request| async move {
                node.tikv.kv_delete_range(Request::new(request)).await
            });
            let answer = timeout(TIMEOUT, call).await.ok()?.ok()?;
            start_key = (answer.region_error.is_none() && answer.error.is_empty()).then_some(end_key)?;
        }
        Some(())
    }

    /// Sends `UnsafeDestroyRange` to all stores.
    async fn destroy(&self, start: &'static str, end: &'static str) -> Option<()> {
        let ask = |address: String| async move {
            let request = UnsafeDestroyRangeRequest { start_key: start.into(), end_key: end.into(), context: None };
            let call = self.link.call(&address, "unsafe_destroy_range", request, |node, request| async move {
                node.tikv.unsafe_destroy_range(Request::new(request)).await
            });
            timeout(TIMEOUT, call).await.ok()?.ok()?.error.is_empty().then_some(())
        };
        let calls: Vec<_> = self.world().slots().iter().map(|slot| ask(format!("store-{}", slot.store))).collect();
        join_all(calls).await.into_iter().collect()
    }
}
