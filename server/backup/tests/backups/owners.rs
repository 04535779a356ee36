//! Who may write to a location, and in which history.
//! The clusters are only their lineages.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use nokv_backup::{Claimant, Denied, Error, Listing, Manifest, MemoryTarget, Part, Storage, Target};
use nokv_proto::history::{Cause, History};
use nokv_proto::nokvpb::RestoredFrom;

use crate::{in_memory, key, write_sample, write_sample_log};

fn cluster(cluster_id: u64) -> Claimant {
    let mut cluster = Claimant { cluster_id, random: cluster_id + 1_000, ..Claimant::default() };
    begin(&mut cluster, Cause::Created, cluster_id * 100, 99);
    cluster
}

fn begin(Claimant { lineage, .. }: &mut Claimant, cause: Cause, id: u64, branch_ts: u64) {
    let (cause, parent_id, receipts) = (cause.into(), lineage.current(), lineage.receipts);
    lineage.push(History { id, cause, parent_id, branch_ts, begin_ts: 100, receipts, ..History::default() });
}

async fn claim(storage: &Storage, cluster: &mut Claimant) -> Result<u64, Denied> {
    cluster.lineage.receipts += 1;
    let owners = storage.owners().await.unwrap();
    let claim = storage.claim_for(&owners, cluster).await.unwrap()?;
    storage.write_claim(&owners, &claim).await.unwrap();
    (cluster.known, cluster.take_over) = (Some(claim.location), false);
    Ok(claim.history)
}

#[tokio::test]
async fn a_take_over_stops_the_former_owner_even_if_its_claim_arrives_late() {
    let ((target, storage), mut first, mut second) = (in_memory(None), cluster(9), cluster(8));
    for _ in 0..10 {
        assert_eq!(claim(&storage, &mut first).await, Ok(9));
    }
    assert_eq!(target.names().len(), 2, "claims do not pile up");
    assert_eq!(claim(&storage, &mut second).await, Err(Denied::Foreign(9)));
    let owners = storage.owners().await.unwrap();
    let late = storage.claim_for(&owners, &first).await.unwrap().unwrap();
    second.take_over = true;
    assert_eq!(claim(&storage, &mut second).await, Ok(8));
    storage.write_claim(&owners, &late).await.unwrap();
    assert_eq!(claim(&storage, &mut first).await, Err(Denied::Foreign(8)));
    first.take_over = true;
    assert_eq!(claim(&storage, &mut first).await, Ok(9));
    assert_eq!(claim(&storage, &mut second).await, Err(Denied::Foreign(9)));
}

/// A cluster that was restored from the cluster `parent`.
fn restored(cluster_id: u64, parent: u64) -> Claimant {
    let mut cluster = cluster(cluster_id);
    begin(&mut cluster, Cause::Restore, cluster_id * 100 + 1, 0);
    let restored_from = Some(RestoredFrom { cluster_id: parent, ..RestoredFrom::default() });
    cluster.lineage.histories.last_mut().unwrap().restored_from = restored_from;
    cluster
}

#[tokio::test]
async fn a_restored_cluster_writes_as_a_guest_until_it_takes_over_and_a_former_owner_never_does() {
    let ((target, storage), mut owner, mut guest) = (in_memory(None), cluster(7), restored(8, 7));
    for _ in 0..5 {
        assert_eq!([claim(&storage, &mut owner).await, claim(&storage, &mut guest).await], [Ok(7), Ok(8)]);
    }
    let owners = storage.owners().await.unwrap();
    assert_eq!((owners.current().unwrap().cluster_id, owners.is_guest(8), target.names().len()), (7, true, 4));
    assert_eq!(claim(&storage, &mut restored(9, 5)).await, Err(Denied::Foreign(7)), "it is from another location");
    guest.take_over = true;
    assert_eq!(
        [claim(&storage, &mut guest).await, claim(&storage, &mut owner).await],
        [Ok(8), Err(Denied::Foreign(8))]
    );
    owner.take_over = true;
    assert_eq!(
        [claim(&storage, &mut owner).await, claim(&storage, &mut guest).await],
        [Ok(7), Err(Denied::Foreign(7))]
    );
}

#[tokio::test]
async fn a_guest_does_not_become_the_owner_of_a_location_without_claims() {
    let ((_, storage), mut guest) = (in_memory(None), restored(8, 7));
    write_sample(&storage).await;
    claim(&storage, &mut guest).await.unwrap();
    let parts = vec![Part { replaces: true, ..Part::default() }];
    storage.write_manifest(&Manifest { timestamp: 30, cluster_id: 8, parts, ..Manifest::default() }).await.unwrap();
    claim(&storage, &mut guest).await.unwrap();
    assert_eq!(storage.owners().await.unwrap().current(), None);
}

#[tokio::test]
async fn another_key_or_none_cannot_write_even_if_the_last_claim_is_damaged() {
    let keys = [None, Some(key("a")), Some(key("b"))];
    for (recorded, first_key) in keys.iter().enumerate() {
        let ((target, storage), mut cluster) = (in_memory(first_key.clone()), cluster(7));
        for _ in 0..2 {
            claim(&storage, &mut cluster).await.unwrap();
        }
        let owners = storage.owners().await.unwrap();
        let name = owners.last_file().unwrap();
        for content in crate::damage::damages(&target, &name).into_iter().chain([target.file(&name)]) {
            target.set_file(&name, content);
            for (used, key) in keys.iter().enumerate() {
                let claimed = Storage::new(storage.target.clone(), key.clone()).claim_for(&owners, &cluster).await;
                let is_refused = claimed.as_ref().is_err_and(|error| error.to_string().contains("--backup-key-file"));
                assert_eq!((claimed.is_ok(), is_refused), (used == recorded, used != recorded), "{claimed:?}");
            }
        }
    }
}

#[tokio::test]
async fn another_directory_at_the_same_path_is_noticed() {
    let ((_, mount_point), (_, mounted), mut cluster) = (in_memory(None), in_memory(None), cluster(7));
    claim(&mount_point, &mut cluster).await.unwrap();
    assert_eq!(claim(&mounted, &mut cluster).await, Err(Denied::Replaced));
    (cluster.take_over, cluster.random) = (true, 5);
    claim(&mounted, &mut cluster).await.unwrap();
    assert_eq!(claim(&mount_point, &mut cluster).await, Err(Denied::Replaced));
}

#[tokio::test]
async fn a_location_without_claims_belongs_to_its_last_writer() {
    let (_, storage) = in_memory(Some(key("a")));
    write_sample(&storage).await;
    write_sample_log(&storage).await;
    let parts = vec![Part { replaces: true, ..Part::default() }];
    storage.write_manifest(&Manifest { timestamp: 30, cluster_id: 8, parts, ..Manifest::default() }).await.unwrap();
    assert_eq!(claim(&storage, &mut cluster(8)).await, Err(Denied::Foreign(7)));
    let (owners, mut recovered) = (storage.owners().await.unwrap(), cluster(7));
    for take_over in [false, true] {
        let (without_key, claimant) =
            (Storage::new(storage.target.clone(), None), Claimant { take_over, ..cluster(9) });
        assert!(matches!(without_key.claim_for(&owners, &claimant).await, Err(Error::WrongKey { .. })), "{take_over}");
    }
    begin(&mut recovered, Cause::Recovery, 701, 0);
    assert_eq!(storage.claim_for(&owners, &recovered).await.unwrap().unwrap().history, 701);
    assert_eq!(claim(&storage, &mut cluster(7)).await, Ok(7));
    let histories = storage.histories(&storage.backups().await.unwrap()).await.unwrap();
    let histories = Vec::from_iter(histories.iter().map(|it| (it.id, it.from, it.to, it.is_current)));
    assert_eq!(histories, [(7, 10, 50, true), (8, 30, 30, false)]);
}

#[tokio::test]
async fn a_history_is_continued_only_by_a_cluster_that_has_lost_nothing() {
    use Cause::{Election, Promotion, Recovery, Rejoin, Restore, Salvage, Standby};
    let kept = [(Election, 99), (Restore, 0), (Standby, 99), (Promotion, 99)].map(|it| (it, 7));
    let ended = [(Recovery, 0), (Salvage, 0), (Rejoin, 99), (Standby, 0)].map(|it| (it, 702));
    for ((cause, branch_ts), history) in kept.into_iter().chain(ended) {
        let ((_, storage), mut cluster) = (in_memory(None), cluster(7));
        claim(&storage, &mut cluster).await.unwrap();
        begin(&mut cluster, cause, 701, branch_ts);
        for id in 702..705 {
            begin(&mut cluster, Election, id, 99);
            assert_eq!(claim(&storage, &mut cluster).await, Ok(history), "{cause:?}");
        }
        assert_eq!(storage.owners().await.unwrap().cluster_of(history), 7);
    }
}

#[tokio::test]
async fn a_copy_of_the_disks_never_shares_a_history_with_its_original() {
    for copy_is_first in [false, true] {
        let ((_, storage), mut original) = (in_memory(None), cluster(7));
        claim(&storage, &mut original).await.unwrap();
        let mut copy = original.clone();
        begin(&mut copy, Cause::Election, 701, 99);
        let (first, second, id) =
            if copy_is_first { (&mut copy, &mut original, 700) } else { (&mut original, &mut copy, 701) };
        for _ in 0..3 {
            assert_eq!([claim(&storage, first).await, claim(&storage, second).await], [Ok(7), Ok(id)]);
        }
    }
}

#[tokio::test]
async fn a_claim_stops_deleting_earlier_ones_at_the_first_error() {
    let ((target, storage), mut cluster) = (in_memory(None), cluster(7));
    claim(&storage, &mut cluster).await.unwrap();
    let denying = Storage::new(Arc::new(AppendOnly(target.clone(), AtomicU64::new(10))), None);
    for _ in 0..10 {
        claim(&denying, &mut cluster).await.unwrap();
    }
    claim(&storage, &mut cluster).await.unwrap();
    assert_eq!(target.names().len(), 2);
}

/// Denies so many deletions, and panics at the next.
struct AppendOnly(MemoryTarget, AtomicU64);

impl Target for AppendOnly {
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, Result<(), Error>> {
        self.0.put(name, content)
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Bytes, Error>> {
        self.0.get(name)
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Listing, Error>> {
        self.0.list(folder)
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), Error>> {
        assert!(self.1.fetch_sub(1, Ordering::SeqCst) > 0, "too many deletions");
        Box::pin(async move { Err(Error::unusable(name, "denied")) })
    }
}
