//! Compares the entries of both clusters while they are written to, and has the replicator compare them again.
//!
//! The clusters share no timestamp. A key differs if its entries do, and neither was written after the comparison
//! began, although the replicator has had time to pass that moment. Only current versions are read.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join;
use nokv_client::ScanRange;
use nokv_percolator::Timestamp;
use nokv_spaces::two_way::{Receipt, Side};
use tokio::time::{Instant, sleep};

use super::half::Half;
use super::reconcile::Snapshot;
use super::step::Replica;
use super::{Error, Result, TwoWay};
use crate::site::POLL;
use crate::verify::{Difference, Verification};

const PAGE_KEYS: usize = 1_024;
/// The least time that a replicator is given to store a position.
const PATIENCE_MIN: Duration = Duration::from_secs(3);

impl TwoWay {
    /// Compares all entries, and changes nothing. A [`Difference`] describes the second cluster of [`TwoWay::new`]. It
    /// does not need the merge function.
    ///
    /// # Errors
    /// [`Error::Refused`] if the spaces do not belong together; [`Error::Cluster`] if any key cannot be read.
    pub async fn verify(&self) -> Result<Verification> {
        let halves = self.paired_halves().await?;
        let (began, mut found) = (now(&halves).await?, Verification::default());
        let (mut from, mut limit, mut has_waited) = (Bytes::new(), PAGE_KEYS, false);
        loop {
            let keys = next_keys(&halves, &from, limit).await?;
            let Some(last) = keys.last() else { return Ok(found) };
            let mut page = compare(&halves, &keys, began).await?;
            if page.as_ref().is_some_and(|page| !page.is_equal()) {
                if !std::mem::replace(&mut has_waited, true) {
                    found.is_behind = !catch_up(&halves, began).await?;
                }
                // A missing entry has no version that would show a deletion between the reads of the two clusters.
                page = compare(&halves, &keys, began).await?;
            }
            match page {
                Some(page) => {
                    found = found.and(page);
                    (from, limit) = ([&last[..], &[0]].concat().into(), PAGE_KEYS.min(limit + limit.div_ceil(4)));
                }
                None => limit = keys.len().div_ceil(8),
            }
        }
    }

    /// The checks of [`TwoWay::repair`]. It changes nothing.
    ///
    /// # Errors
    /// As [`TwoWay::verify`]; [`Error::Refused`] if no replicator makes progress, or below version 0.4.
    pub async fn check_repair(&self) -> Result<()> {
        let halves = self.paired_halves().await?;
        let mut has_doubts = false;
        for half in &halves {
            half.cluster.require_writable(half.records.pairing_key()).await?;
            has_doubts |= half.stored().await?.receipt.is_some_and(|it| !it.doubted.is_zero());
        }
        // A key in doubt holds the positions back until the repair.
        if !has_doubts {
            self.require_replicator(&halves).await?;
        }
        require_receipts(&halves).await
    }

    /// Has the running replicator compare all keys, and waits until it has. It settles each difference as usual,
    /// and copies the keys that are [in doubt](super::Event::InDoubt).
    ///
    /// # Errors
    /// As [`TwoWay::check_repair`]. The order may be stored all the same, and the next replicator then follows it.
    pub async fn repair(&self) -> Result<()> {
        let halves = self.paired_halves().await?;
        require_receipts(&halves).await?;
        for half in &halves {
            half.order_comparison(|receipt| receipt.map(|it| Receipt { doubted: Timestamp::ZERO, ..it })).await?;
        }
        self.require_replicator(&halves).await
    }

    async fn require_replicator(&self, halves: &[Half; 2]) -> Result<()> {
        if catch_up(halves, now(halves).await?).await? {
            return Ok(());
        }
        let name = &self.name;
        Err(Error::Refused(format!(
            "replication of space {name:?} makes no progress; check that a replicator is running"
        )))
    }
}

/// Without receipts, a comparison copies deleted keys back and reports none of them.
async fn require_receipts([first, second]: &[Half; 2]) -> Result<()> {
    if first.stored().await?.receipt.is_some() && second.stored().await?.receipt.is_some() {
        return Ok(());
    }
    let reason = "a repair could bring back deleted keys; upgrade both clusters and the replicator to version 0.4";
    Err(Error::Refused(reason.to_owned()))
}

async fn now(halves: &[Half; 2]) -> Result<[Timestamp; 2]> {
    let [first, second] = halves
        .each_ref()
        .map(|Half { cluster, .. }| async move { cluster.client.timestamp().await.map_err(cluster.failed()) });
    try_join(first, second).await.map(Into::into)
}

/// Waits until the writes up to `until` are replicated. False if a position stands still for the client's deadline.
async fn catch_up(halves: &[Half; 2], until: [Timestamp; 2]) -> Result<bool> {
    for (half, until) in halves.iter().zip(until) {
        let (mut stored, mut moved) = (half.stored().await?, Instant::now());
        while stored.replicated() < until {
            if moved.elapsed() > half.cluster.client.deadline().max(PATIENCE_MIN) {
                return Ok(false);
            }
            sleep(POLL).await;
            let before = std::mem::replace(&mut stored, half.stored().await?);
            if before.progress != stored.progress {
                moved = Instant::now();
            }
        }
    }
    Ok(true)
}

/// The first keys that either cluster has, without the prefix of the space.
async fn next_keys(halves: &[Half; 2], from: &[u8], limit: usize) -> Result<Vec<Bytes>> {
    let at = now(halves).await?;
    let [first, second] = Side::BOTH.map(|side| async move {
        let Half { cluster, layout, .. } = side.of(halves);
        let range = ScanRange { start: layout.space.key(from), end: layout.space.prefix_range(&[]).1 };
        let keys = cluster.client.scan_keys_at(range, limit, *side.of(&at)).await.map_err(cluster.failed())?;
        Ok::<_, Error>(Vec::from_iter(keys.iter().filter_map(|key| layout.space.strip(key))))
    });
    let (mut keys, more) = try_join(first, second).await?;
    keys.extend(more);
    keys.sort();
    keys.dedup();
    keys.truncate(limit);
    Ok(keys)
}

/// `None` if the values are too large to be read together.
async fn compare([one, other]: &[Half; 2], keys: &[Bytes], began: [Timestamp; 2]) -> Result<Option<Verification>> {
    let (Some(first), Some(second)) = try_join(Snapshot::read(one, keys), Snapshot::read(other, keys)).await? else {
        return Ok(None);
    };
    let (now, mut found) = (first.at.min(second.at), Verification::default());
    for key in keys {
        let replicas = [first.replica(key, now)?, second.replica(key, now)?];
        let is_recent = replicas.iter().zip(began).any(|(replica, began)| replica.version > began);
        let [first, second] = replicas.map(|Replica { stored, is_live, .. }| stored.filter(|_| is_live));
        match Difference::between(first.as_ref(), second.as_ref()) {
            None => found.keys += u64::from(first.is_some()),
            Some(_) if is_recent => found.skipped += 1,
            Some(difference) => {
                found.add(&one.layout.strip(&one.layout.space.key(key)).unwrap_or_default(), difference)
            }
        }
    }
    Ok(Some(found))
}
