//! Whether old disks may be accepted. In copies that were taken together, a majority of each region has every entry
//! that one replica has applied. Otherwise that majority can elect a leader without it, and the replicas differ.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use nokv_proto::accesspb::AccessTable;
use nokv_proto::metapb::PeerRole;
use nokv_proto::nokvpb::change_recovery_request::Step;
use nokv_proto::nokvpb::replica_report::State;
use nokv_proto::nokvpb::{ReplicaReport, StoreReport};
use tokio::time::{Instant, sleep};

use super::coordinator::PAUSE;
use super::{Coordinator, Error, Running, Survey, stores_text};

impl Coordinator {
    /// Refuses disks of different ages. Every store must respond, except those in `without`. Changes nothing.
    /// With `accepts_loss`, a disk may be newer than placement's if the logs show no difference.
    /// Returns the newest table of users on the other stores.
    pub async fn check_old_disks(&self, without: &[u64], accepts_loss: bool) -> Result<Option<AccessTable>, Error> {
        let survey = self.survey_all(without).await?;
        let reports = || try_join_all(survey.running.values().map(Running::replicas));
        // Twice, so that what commits meanwhile is not taken for missing.
        let (ahead, behind) = mixed_stores(&reports().await?, &reports().await?);
        if ahead.is_empty() {
            if !accepts_loss {
                self.check_none_newer(&survey).await?;
            }
            let kept = survey.running.into_iter().filter(|(store, _)| !without.contains(store));
            return Ok(kept.filter_map(|(_, store)| store.inspection.access).max_by_key(|table| table.revision));
        }
        let (ahead, behind) = (stores_text(ahead), stores_text(behind));
        let text = format!("the disks are of different ages: commits on {ahead} are missing on {behind}");
        Err(Error::refused(text).with_advice(format!(
            "to keep them, stop {behind} and recover from that loss, beginning with `nokv recover status`; to discard \
             them, start all stores from copies that were taken together, or stop {ahead} permanently and use --without"
        )))
    }

    /// A log on old disks may have outgrown the newer one, which hides the difference.
    async fn check_none_newer(&self, survey: &Survey) -> Result<(), Error> {
        let mut newer = self.change(Step::Read, None).await?.newer_store_ids;
        newer.retain(|store| survey.running.contains_key(store));
        if newer.is_empty() {
            return Ok(());
        }
        let newer = stores_text(newer);
        let text = format!("the disks are of different ages: {newer} may have commits that the others lack");
        Err(Error::refused(text).with_advice(format!(
            "to keep them, stop the other stores and recover from that loss, beginning with `nokv recover status`; to \
             discard them, stop {newer} permanently and use --without; if the copies were taken together, use \
             --accept-loss, and then run `nokv region check --all`"
        )))
    }

    /// Waits for stores that are still starting.
    async fn survey_all(&self, without: &[u64]) -> Result<Survey, Error> {
        let deadline = Instant::now() + self.timeout;
        loop {
            let known = self.change(Step::Read, None).await?;
            let cluster_id = known.record.and_then(|it| it.fence).map_or(0, |it| it.cluster_id);
            let (excused, due): (Vec<_>, Vec<_>) = known.stores.iter().partition(|it| without.contains(&it.store_id));
            let excused = Vec::from_iter(excused.iter().map(|it| it.address.clone()));
            let addresses = known.stores.iter().map(|it| it.address.clone()).collect();
            let survey = Survey::take(addresses, &excused, cluster_id, self).await?;
            let missing = due.into_iter().filter(|it| !survey.running.contains_key(&it.store_id));
            let missing = Vec::from_iter(missing.map(|it| survey.describe(it)));
            if missing.is_empty() {
                return Ok(survey);
            }
            if Instant::now() >= deadline {
                let text = format!("a store that does not respond may have newer commits: {}", missing.join("; "));
                let advice = "start it; if its disk is lost or as old as the others, name it with --without";
                return Err(Error::refused(text).with_advice(advice));
            }
            sleep(PAUSE).await;
        }
    }
}

/// The active replicas by region, with their stores.
fn by_region(reports: &[StoreReport]) -> BTreeMap<u64, Vec<(u64, &ReplicaReport)>> {
    let mut regions = BTreeMap::<_, Vec<_>>::new();
    for store in reports {
        for replica in store.replicas.iter().filter(|it| it.state() == State::Active) {
            regions.entry(replica.region.as_ref().map_or(0, |it| it.id)).or_default().push((store.store_id, replica));
        }
    }
    regions
}

/// True if `log` is known to lack the last entry that `witness` has applied.
fn lacks(log: &ReplicaReport, witness: &ReplicaReport) -> bool {
    let has_another = log.last_index == witness.last_index && log.last_term != witness.last_term;
    log.last_index < witness.applied_index
        || witness.applied_index == witness.last_index && (has_another || log.last_term < witness.last_term)
}

/// The stores that had applied an entry `earlier` which a majority lacks `later`, and the stores of those majorities.
fn mixed_stores(earlier: &[StoreReport], later: &[StoreReport]) -> (BTreeSet<u64>, BTreeSet<u64>) {
    let (mut ahead, mut behind, logs) = (BTreeSet::new(), BTreeSet::new(), by_region(later));
    for (id, witnesses) in by_region(earlier) {
        for (store, witness) in witnesses {
            let lacking = Vec::from_iter(logs.get(&id).into_iter().flatten().filter(|it| lacks(it.1, witness)));
            // A replica counts votes among the members that it knows, even if the region has moved since.
            for region in lacking.iter().filter_map(|it| it.1.region.as_ref()) {
                let voters = || region.peers.iter().filter(|peer| peer.role() != PeerRole::Learner);
                let old = Vec::from_iter(voters().filter(|peer| lacking.iter().any(|it| it.1.peer_id == peer.id)));
                if 2 * old.len() > voters().count() {
                    ahead.insert(store);
                    behind.extend(old.iter().map(|peer| peer.store_id));
                }
            }
        }
    }
    (ahead, behind)
}

#[cfg(test)]
mod tests {
    use nokv_proto::metapb::{Peer, Region};

    use super::*;

    /// The stores that are ahead, given each one's applied index, last index and last term. Stores 1 to 3 vote.
    fn ahead(logs: &[(u64, u64, u64)]) -> Vec<u64> {
        let peers = (1..=3).map(|id| Peer { id, store_id: id, ..Peer::default() }).collect();
        let blank = ReplicaReport { region: Some(Region { id: 9, peers, ..Region::default() }), ..Default::default() };
        let reports = Vec::from_iter((1..).zip(logs).map(|(store_id, &(applied_index, last_index, last_term))| {
            let replica = ReplicaReport { peer_id: store_id, applied_index, last_index, last_term, ..blank.clone() };
            StoreReport { store_id, replicas: vec![replica], ..StoreReport::default() }
        }));
        Vec::from_iter(mixed_stores(&reports, &reports).0)
    }

    #[test]
    fn disks_are_mixed_if_a_majority_lacks_an_applied_entry() {
        let (old, new) = ((7, 7, 6), (9, 9, 6));
        assert!(ahead(&[new, (7, 9, 6), old]).is_empty(), "followers lag");
        assert!(ahead(&[(7, 9, 6), (8, 8, 7), (7, 8, 7)]).is_empty(), "a former leader's entries never committed");
        assert_eq!(ahead(&[new, old, old]), [1]);
        assert_eq!(ahead(&[(8, 8, 6), (8, 8, 7), (8, 8, 7)]), [1], "the old disks have elected a leader");
        assert_eq!(ahead(&[(8, 8, 7), (7, 9, 6), old]), [1], "a longer log of an earlier term");
        assert_eq!(ahead(&[old, old, old, new]), [4], "the region has moved");
    }
}
