//! Notices that a cluster has gone back in time, from the receipt that the other one keeps.
//!
//! A receipt is stored beside the data that it describes, so it stays true when its own cluster loses its last writes.
//! It is void where that cluster may have lost any others.

use futures_util::future::try_join;
use nokv_percolator::{Timestamp, failpoint};
use nokv_proto::history::{Cause, Lineage, Position};
use nokv_spaces::two_way::{Progress, Receipt, Side};

use super::failpoints::IGNORE_HISTORIES;
use super::half::{Half, Stored};
use super::{Error, Result};

/// The histories that a receipt lists. Half of them are left for those that were abandoned, and may return.
const HISTORIES_MAX: usize = 32;

/// A cluster at one moment.
#[derive(Clone, Debug)]
pub(super) struct Sighting {
    now: Timestamp,
    lineage: Lineage,
    /// The id of the space, which a restore of it changes.
    space: u64,
}

/// What a session knows of the past of both clusters.
pub(super) struct Past {
    histories: [u64; 2],
    /// What each cluster has received. `None` below cluster version 0.4.
    pub(super) receipts: [Option<Receipt>; 2],
}

async fn sight(halves: &[Half; 2]) -> Result<[Sighting; 2]> {
    let [first, second] = halves.each_ref().map(|Half { cluster, layout, .. }| async move {
        let now = cluster.client.timestamp().await.map_err(cluster.failed())?;
        let (lineage, _) = cluster.client.lineage_and_horizon(true).await.map_err(cluster.failed())?;
        Ok(Sighting { now, lineage, space: layout.space.id.0.into() })
    });
    let seen: [Sighting; 2] = try_join(first, second).await?.into();
    match Side::BOTH
        .into_iter()
        .find(|side| side.of(&seen).lineage.is_drill && !side.other().of(&seen).lineage.is_drill)
    {
        Some(side) => Err(Error::Refused(format!(
            "{} was promoted for a drill, and its writes must not reach {}; specify its primary instead",
            side.of(halves).cluster.name,
            side.other().of(halves).cluster.name
        ))),
        None => Ok(seen),
    }
}

impl Past {
    /// Reads the positions of both clusters. If one is missing, or a cluster has gone back, all keys are compared.
    pub(super) async fn resume(halves: &[Half; 2]) -> Result<(Self, [Progress; 2])> {
        let [first, second] = halves;
        loop {
            let earlier = sight(halves).await?.map(|it| it.lineage.current());
            let before = first.stored().await?;
            let (other, one) = (second.stored().await?, first.stored().await?);
            let past = Past { histories: earlier, receipts: [one.receipt.clone(), other.receipt.clone()] };
            // Comparisons are ordered in one cluster after the other, and the two records must be of one moment.
            let Some(seen) = past.sight(halves).await?.filter(|_| before.compared() == one.compared()) else {
                continue;
            };
            let stored = [one, other];
            let has_histories = !earlier.contains(&0) && !failpoint::is_on(IGNORE_HISTORIES);
            let is_current = |side: Side| {
                side.of(&past.receipts).as_ref().is_some_and(|receipt| {
                    receipt.generation == side.of(&seen).lineage.generation()
                        && side.other().of(&seen).continues(receipt)
                })
            };
            if let [Some(one), Some(other)] = stored.each_ref().map(|it| it.progress.clone())
                && (!has_histories || Side::BOTH.into_iter().all(is_current))
            {
                return Ok((if has_histories { past } else { Past { receipts: [None, None], ..past } }, [one, other]));
            }
            // A replicator that still names a former primary would restart the comparison of another at every attempt.
            Box::pin(second.cluster.require_writable(second.records.pairing_key())).await?;
            // A receipt is the evidence, so it is renewed only once the other cluster has its order.
            // The order replaces the position, so a receipt without histories keeps what that has shown.
            let doubted = doubted_without_receipt(&stored, &seen);
            let blank = Receipt { peer: first.pairing.peer, doubted, ..Receipt::default() };
            first.order_comparison(|receipt| receipt.or_else(|| has_histories.then(|| blank.clone()))).await?;
            for side in [Side::Second, Side::First] {
                let (half, peer) = (side.of(halves), side.other());
                let renew = |old: Option<Receipt>| {
                    let new = renewed(
                        old.clone().unwrap_or_else(|| blank.clone()),
                        side.of(&seen),
                        peer.of(&seen),
                        peer.of(&stored),
                    );
                    if has_histories { Some(Receipt { peer: half.pairing.peer, ..new }) } else { old }
                };
                half.order_comparison(renew).await?;
            }
        }
    }

    /// Both clusters now; `None` if one has begun another history, which ends the session.
    pub(super) async fn sight(&self, halves: &[Half; 2]) -> Result<Option<[Sighting; 2]>> {
        let seen = sight(halves).await?;
        Ok((seen.each_ref().map(|it| it.lineage.current()) == self.histories).then_some(seen))
    }

    /// Stores the positions, and in each cluster the receipt for the other's. `None` if the session has to end.
    pub(super) async fn store(&self, halves: &[Half; 2], position: &[Progress; 2]) -> Result<Option<Self>> {
        let Some(seen) = &self.sight(halves).await? else { return Ok(None) };
        let [first, second] = Side::BOTH.map(|side| async move {
            let (peer, sent) = (side.other().of(seen), side.other().of(position));
            let is_kept = side.of(&self.receipts).is_some();
            let history = *side.of(&self.histories);
            let advance = |receipt: Receipt| is_kept.then(|| Receipt { history, ..peer.advanced(receipt, sent) });
            let stored = side.of(halves).store(side.of(position), advance).await;
            stored.map(|stored| stored.map(|it| it.receipt.filter(|_| is_kept)))
        });
        let (first, second) = try_join(first, second).await?;
        Ok(first.zip(second).map(|receipts| Past { histories: self.histories, receipts: receipts.into() }))
    }
}

impl Sighting {
    /// True if this cluster still has all that it had when the other stored `receipt`.
    fn continues(&self, receipt: &Receipt) -> bool {
        let history = receipt.histories.last().map_or(0, |(id, _)| *id);
        (self.space, self.lineage.generation()) == (receipt.peer_space, receipt.peer_generation)
            && self.lineage.check_receipt(Position { history, timestamp: receipt.met.0 }, receipt.counter).is_ok()
    }

    /// The other cluster's receipt, once this one's writes are replicated as far as `sent` says.
    fn advanced(&self, receipt: Receipt, sent: &Progress) -> Receipt {
        match receipt.received() {
            _ if self.now < receipt.met => receipt,
            received if sent.is_comparing() => self.noted(receipt, received),
            received => {
                self.noted(Receipt { rewind: None, doubted: Timestamp::ZERO, ..receipt }, received.max(sent.resolved))
            }
        }
    }

    /// Notes that this cluster's writes up to `received` have arrived, under each history that they may belong to.
    fn noted(&self, mut receipt: Receipt, mut received: Timestamp) -> Receipt {
        let mut recent = Vec::new();
        for history in self.lineage.histories.iter().rev().take(HISTORIES_MAX / 2) {
            recent.push((history.id, received.max(receipt.received_in(history.id).unwrap_or_default())));
            received = received.min(Timestamp(history.branch_ts));
        }
        receipt.histories.retain(|(id, _)| recent.iter().all(|(other, _)| id != other));
        receipt.histories.extend(recent.into_iter().rev());
        receipt.histories.drain(..receipt.histories.len().saturating_sub(HISTORIES_MAX));
        let (peer_generation, counter) = (self.lineage.generation(), self.lineage.receipts);
        Receipt { peer_space: self.space, peer_generation, counter, met: self.now, ..receipt }
    }

    /// Up to where `receipt` covers the versions of this cluster, and where its first unknown history begins. The
    /// cluster's own records have gone back with its data, and help where its lineage does not reach. The third is
    /// the timestamp up to which versions may have arrived although the receipt does not show it.
    fn shared_with(&self, receipt: &Receipt, own: &Stored) -> (Timestamp, Timestamp, Timestamp) {
        let (mut began, mut known) = (Timestamp::MAX, None);
        for history in self.lineage.histories.iter().rev() {
            known = receipt.received_in(history.id).or_else(|| {
                began = Timestamp(history.begin_ts);
                receipt.received_in(history.parent_id)
            });
            // The histories before these had other data.
            if known.is_some() || matches!(history.cause(), Cause::Restore | Cause::Promotion) {
                break;
            }
        }
        let known = known.or_else(|| receipt.received_in(own.receipt.as_ref()?.history)).unwrap_or_default();
        let shared = known.min(Timestamp(began.0.saturating_sub(1))).max(own.replicated().min(receipt.received()));
        let doubted = if known.is_zero() { receipt.ever_received() } else { Timestamp::ZERO };
        (shared, began.max(shared.next()), doubted.min(Timestamp(began.0.saturating_sub(1))))
    }
}

/// Up to where entries may have reached a cluster that has no receipt. One that has gone back has an older position
/// too, so the other's shows how long a replicator has run.
fn doubted_without_receipt(stored: &[Stored; 2], seen: &[Sighting; 2]) -> Timestamp {
    let has_run = stored.iter().any(|it| it.progress.is_some() && it.receipt.is_none());
    let positions = stored.iter().filter_map(|it| match &it.receipt {
        Some(receipt) => Some(receipt.doubted.max(it.replicated())),
        None => it.progress.as_ref().map(|progress| progress.resolved),
    });
    // Both may have gone back, and their clocks may differ.
    let losses =
        seen.iter().filter_map(|it| it.lineage.last_change()).filter(|it| has_run && it.cause() != Cause::Created);
    positions.chain(losses.map(|it| Timestamp(it.begin_ts))).max().unwrap_or_default()
}

/// The receipt of the cluster `own` at the beginning of a comparison.
fn renewed(old: Receipt, own: &Sighting, peer: &Sighting, of_peer: &Stored) -> Receipt {
    let generation = own.lineage.generation();
    if old.histories.is_empty() {
        return peer.noted(Receipt { history: own.lineage.current(), generation, ..old }, Timestamp::ZERO);
    }
    let old = if old.generation == generation { old } else { Receipt { generation, ..old.voided() } };
    if peer.continues(&old) {
        let received = old.received();
        return peer.noted(old, received);
    }
    let (shared, began, doubted) = peer.shared_with(&old, of_peer);
    peer.noted(Receipt { rewind: Some((began, own.now)), doubted: doubted.max(old.doubted), ..old }, shared)
}

#[cfg(test)]
mod tests {
    use nokv_proto::nokvpb::History;

    use super::*;

    /// A cluster at `now`. It was created as history 1, and has had these since, each from a timestamp on.
    fn cluster(now: u64, later: &[(u64, Cause, u64)]) -> Sighting {
        let mut lineage = Lineage::default();
        for &(id, cause, begin_ts) in [(1, Cause::Created, 1)].iter().chain(later) {
            let (parent_id, branch_ts, cause) = (lineage.current(), begin_ts - 1, cause.into());
            lineage.histories.push(History { id, cause, parent_id, branch_ts, begin_ts, ..History::default() });
        }
        Sighting { now: Timestamp(now), lineage, space: 1 }
    }

    #[test]
    fn writes_are_in_doubt_if_the_peer_has_gone_back_and_the_receipt_cannot_tell() {
        let (own, peer, none) = (cluster(7, &[]), cluster(100, &[]), Stored::default());
        let receipt = peer.noted(renewed(Receipt::default(), &own, &peer, &none), Timestamp(90));
        let renew = |own, peer| renewed(receipt.clone(), own, peer, &none);
        let (recovered, older) = (cluster(9, &[(5, Cause::Recovery, 8)]), cluster(300, &[(3, Cause::Election, 40)]));
        // Disks from before version 0.4 get a lineage of their own.
        let mut upgraded = cluster(300, &[]);
        upgraded.lineage.histories = vec![History { id: 9, begin_ts: 200, ..History::default() }];
        let pairs = [(&recovered, &peer), (&own, &older), (&recovered, &older), (&own, &upgraded)];
        assert_eq!(pairs.map(|(own, peer)| renew(own, peer).doubted.0), [0, 0, 39, 90]);

        // One loss after the other, in either order.
        for first in [renew(&recovered, &peer), renew(&own, &older)] {
            assert_eq!(renewed(first, &recovered, &older, &none).doubted.0, 39);
        }

        // The positions of release 0.3, which has no receipts.
        let at = Timestamp(80);
        let sent = Progress { peer: 0, compared: at, resolved: at, passed: at, pass: None };
        let stored = |receipt| [Stored { progress: Some(sent.clone()), receipt }, Stored::default()];
        let doubted = |stored, own: &Sighting| doubted_without_receipt(&stored, &[own.clone(), peer.clone()]);
        let promoted = cluster(99, &[(6, Cause::Promotion, 95)]);
        assert_eq!([stored(None), Default::default()].map(|it| doubted(it, &promoted).0), [95, 0]);
        let blank = Receipt { doubted: doubted(stored(None), &own), ..Receipt::default() };
        // A crash after the first order.
        assert_eq!(doubted([Stored { progress: None, receipt: Some(blank.clone()) }, Stored::default()], &own), at);
        let first = renewed(blank, &own, &peer, &none);
        assert_eq!([first.doubted, peer.advanced(first, &sent).doubted], [at, Timestamp::ZERO]);
    }

    #[test]
    fn a_receipt_covers_only_the_writes_that_have_arrived_whichever_copy_of_the_peer_returns() {
        let own = cluster(7, &[]);
        let renew = |receipt, peer: &Sighting| renewed(receipt, &own, peer, &Stored::default());
        let newer = cluster(100, &[(2, Cause::Election, 50)]);
        let receipt = newer.noted(renew(Receipt::default(), &newer), Timestamp(90));
        let restarted = cluster(400, &[(2, Cause::Election, 50), (4, Cause::Election, 350)]);
        assert!(restarted.continues(&receipt) && !Sighting { space: 2, ..newer }.continues(&receipt));

        // An old copy of the disks, whose new timestamps are among those that were received.
        let older = cluster(300, &[(3, Cause::Election, 40)]);
        let receipt = renew(receipt, &older);
        assert_eq!((receipt.received(), receipt.rewind), (Timestamp(39), Some((Timestamp(40), Timestamp(7)))));
        assert!(older.continues(&receipt));

        // The newer disks again. Their writes after 90 have never arrived.
        let receipt = older.noted(receipt, Timestamp(290));
        assert_eq!(renew(receipt.clone(), &restarted).received(), Timestamp(90));

        let recovered = cluster(9, &[(5, Cause::Recovery, 8)]);
        assert_eq!(renewed(receipt, &recovered, &restarted, &Stored::default()).received(), Timestamp::ZERO);
    }
}
