//! Which backup a restore uses if none is named.
//! Timestamps order only the backups of one history, so the user chooses unless one history has replaced the others.

use nokv_backup::{Entry, Error, History, Owners, State, Storage};
use nokv_engine::failpoint;

use super::failpoints::MIX_HISTORIES;
use super::plan::moment;
use super::{END_OF_LOG, Result, refused};

/// The backups that may belong to the `named` history, or to the only one that is in question for `moments`.
/// `own` is the cluster into which a part is restored, or 0.
pub(super) async fn backups_of(storage: &Storage, named: u64, own: u64, moments: (u64, u64)) -> Result<Vec<Entry>> {
    let mut entries = storage.backups().await?;
    let (all, owners) = (storage.histories(&entries).await?, storage.owners().await?);
    let is_guest = |it: &History| owners.is_guest(it.id) && it.cluster_id != own;
    if named == 0 && moments.0 == END_OF_LOG {
        check_no_later_log(storage, &owners, &all, own).await?;
    }
    let (mut histories, is_open) = (all.clone(), named == 0 && all.len() > 1);
    if is_open {
        // A guest may be a rehearsal, so it replaces no other history.
        for later in &all {
            if is_guest(later) {
                continue;
            }
            let is_base = |it: &&Entry| {
                matches!(it.state, State::Complete(it) if it.cluster_id == later.id)
                    && (moments.0 == 0 || it.id <= moments.1)
            };
            let Some(base) = entries.iter().rfind(is_base) else { continue };
            let descent = storage.extension(base.id).await?;
            // If the parent went on writing after the restore, that was a rehearsal.
            let parent = |it: &History| if it.to < descent.restored_at { descent.restored_cluster } else { 0 };
            histories.retain(|it| !is_replaced(it, later, parent(it), own));
        }
        drop_guests(&mut histories, &owners, own);
    }
    if failpoint::is_on(MIX_HISTORIES) {
        return Ok(entries);
    }
    let chosen = choose(histories, named, moments)?;
    // The owner's backups from before that time may have expired.
    if is_open && all.iter().any(|it| is_guest(it) && it.from <= moments.1 && chosen.is_none_or(|id| id == it.id)) {
        return ask_for_one_of(&all);
    }
    if let Some(id) = chosen {
        entries.retain(|entry| !matches!(entry.state, State::Complete(it) if it.cluster_id != id));
    }
    Ok(entries)
}

/// The latest moment may be in a history that has a log, but no backup yet: the owner's or a guest's.
/// The owner's log is the latest from its start on: its first segment comes later, as may the former owner's last.
async fn check_no_later_log(storage: &Storage, owners: &Owners, histories: &[History], own: u64) -> Result<()> {
    let Some(last) = histories.iter().max_by_key(|it| (!owners.is_guest(it.id), it.to)) else { return Ok(()) };
    for id in storage.log_clusters().await? {
        let is_current = owners.current().is_some_and(|claim| claim.history == id);
        let counts = is_current || owners.is_guest(id) && !has_own(histories, own);
        let after = if is_current { 0 } else { last.to };
        if counts && histories.iter().all(|it| it.id != id) && storage.last_logged(id).await? > after {
            return refused(format!(
                "the latest log is of history {id}, which has no backup; use --history {} to restore an earlier \
                 history as of {}",
                last.id,
                moment(last.to)
            ));
        }
    }
    Ok(())
}

/// True if the cluster that asks for a part has a backup.
fn has_own(histories: &[History], own: u64) -> bool {
    own != 0 && histories.iter().any(|it| it.cluster_id == own)
}

/// True if another cluster began `later` after the end of `earlier`, and was restored from it or asks for its own keys.
/// The cluster that asks has not been replaced.
fn is_replaced(earlier: &History, later: &History, parent: u64, own: u64) -> bool {
    let is_successor = earlier.cluster_id != later.cluster_id && earlier.to < later.from;
    is_successor && earlier.cluster_id != own && (earlier.cluster_id == parent || later.cluster_id == own)
}

/// A guest is a rehearsal if the owner has written after it. It is no candidate for the keys of another cluster either.
fn drop_guests(histories: &mut Vec<History>, owners: &Owners, own: u64) {
    let owned_to = histories.iter().filter(|it| !owners.is_guest(it.id)).map(|it| it.to).max().unwrap_or(0);
    let has_own = has_own(histories, own);
    histories.retain(|it| !owners.is_guest(it.id) || it.cluster_id == own || !has_own && it.to > owned_to);
}

fn choose(mut histories: Vec<History>, named: u64, (first, last): (u64, u64)) -> Result<Option<u64>> {
    if named != 0 {
        return match histories.iter().any(|it| it.id == named) {
            true => Ok(Some(named)),
            false => refused(format!("the location has no complete backup of history {named}; see `nokv backup list`")),
        };
    }
    if first != 0 {
        histories.retain(|it| it.from <= last);
        // One cluster has one history at a time. Another cluster may have run beside it, even if it wrote nothing.
        let reaching = Vec::from_iter(histories.iter().filter(|it| first <= it.to).map(|it| it.cluster_id));
        histories.retain(|it| first <= it.to || !reaching.contains(&it.cluster_id));
    }
    // Of one cluster's histories that follow each other, the newest is the default.
    let all = histories.clone();
    histories.retain(|it| all.iter().all(|later| later.cluster_id != it.cluster_id || later.from <= it.to));
    if histories.len() <= 1 {
        return Ok(histories.first().map(|it| it.id));
    }
    ask_for_one_of(&histories)
}

fn ask_for_one_of<T>(histories: &[History]) -> Result<T> {
    let line = |it: &History| {
        let (from, to, owner) = (moment(it.from), moment(it.to), if it.is_current { " (the owner)" } else { "" });
        format!("\n  history {} of cluster {}{owner}: from {from} to {to}", it.id, it.cluster_id)
    };
    // The message travels in a header of limited size.
    let newest = String::from_iter(histories.iter().rev().take(8).map(line));
    refused(format!(
        "the location has backups of {} histories; choose with --history ID or --backup ID{newest}",
        histories.len()
    ))
}

/// The newest complete backup that is not after `to`. A damaged one is an error, not a reason to use an older one.
/// For a given moment, one that overlapped a later range deletion is returned only if there is no other.
pub(super) async fn newest(storage: &Storage, entries: &[Entry], to: u64) -> Result<u64> {
    let mut overlapped = None;
    for entry in entries.iter().rev().filter(|entry| to == 0 || entry.id <= to) {
        match &entry.state {
            State::Complete(it) if it.overlapped && to != 0 && to != END_OF_LOG => {
                if storage.manifest(entry.id).await?.consistent_from() <= to {
                    return Ok(entry.id);
                }
                overlapped = overlapped.or(Some(entry.id));
            }
            State::Complete(_) => return Ok(entry.id),
            State::Damaged(error @ Error::WrongKey { .. }) => {
                return refused(format!(
                    "{error}; it is a flag of `nokv serve`, and every node needs the backup's key"
                ));
            }
            State::Damaged(error) => return refused(format!("{error}; choose another backup with --backup ID")),
            State::Unfinished(_) | State::Deleting => {}
        }
    }
    let before = if to == 0 || to == END_OF_LOG { String::new() } else { format!(" from before {}", moment(to)) };
    overlapped
        .map_or_else(|| refused(format!("the location has no complete backup{before}; see `nokv backup list`")), Ok)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use nokv_backup::log::Segment;
    use nokv_backup::{Claimant, Extension, Manifest, MemoryTarget, Part};

    use super::*;

    #[tokio::test]
    async fn the_log_of_a_new_owner_is_the_latest_from_its_start_on() {
        let storage = Storage::new(Arc::new(MemoryTarget::default()), None);
        let parts = vec![Part { replaces: true, ..Part::default() }];
        storage.write_manifest(&Manifest { timestamp: 10, cluster_id: 7, parts, ..Manifest::default() }).await.unwrap();
        let latest = async |named| backups_of(&storage, named, 8, (END_OF_LOG, END_OF_LOG)).await;
        let owners = storage.owners().await.unwrap();
        let claimant = Claimant { cluster_id: 8, take_over: true, ..Claimant::default() };
        storage.write_claim(&owners, &storage.claim_for(&owners, &claimant).await.unwrap().unwrap()).await.unwrap();
        assert!(latest(0).await.is_ok(), "the owner has no log");
        storage.begin_log(8, 20, 20).await.unwrap();
        for written in [None, Some((8, 20, 25)), Some((7, 10, 30))] {
            if let Some((history, from, to)) = written {
                storage.write_segment(history, 21, &Segment { from, to, ..Segment::default() }).await.unwrap();
            }
            assert!(latest(0).await.is_err_and(|it| it.to_string().contains("use --history 7")), "{written:?}");
            assert!(latest(7).await.is_ok());
        }
    }

    #[tokio::test]
    async fn a_restored_cluster_does_not_replace_a_parent_that_went_on_writing() {
        let storage = Storage::new(Arc::new(MemoryTarget::default()), None);
        let clone = Extension { restored_cluster: 7, restored_at: 15, ..Extension::default() };
        for (timestamp, cluster_id, chosen) in [(10, 7, Some(10)), (30, 8, Some(30)), (20, 7, None)] {
            let parts = vec![Part { replaces: true, ..Part::default() }];
            let manifest = Manifest { timestamp, cluster_id, parts, ..Manifest::default() };
            let descent = if cluster_id == 8 { clone } else { Extension::default() };
            storage.write_manifest_with(&manifest, descent).await.unwrap();
            assert_eq!(backups_of(&storage, 0, 0, (0, 0)).await.ok().map(|entries| entries[0].id), chosen);
        }
    }

    #[test]
    fn a_history_is_chosen_only_if_no_other_is_in_question() {
        let histories = [(1, 7, 10, 20), (2, 7, 30, 40), (3, 8, 50, 60)].map(|(id, cluster_id, from, to)| History {
            id,
            cluster_id,
            from,
            to,
            is_current: id == 3,
        });
        let chosen = |named, to| choose(histories.into(), named, (to, to));
        assert_eq!([5, 15, 25, 35].map(|to| chosen(0, to).unwrap()), [None, Some(1), Some(1), Some(2)]);
        for to in [0, 55, END_OF_LOG] {
            assert!(chosen(0, to).unwrap_err().to_string().contains("history 2 of cluster 7"), "{to}");
            assert_eq!(chosen(2, to), Ok(Some(2)));
        }
        assert!(chosen(4, 0).is_err());
        assert_eq!(choose(histories[..2].into(), 0, (0, 0)), Ok(Some(2)), "the newest history of one cluster");
        let of_a_copy = vec![History { to: 35, ..histories[0] }, histories[1]];
        assert!(choose(of_a_copy, 0, (0, 0)).is_err(), "two histories of one cluster ran at the same time");
        let [first, second, other] = histories;
        assert_eq!(
            [(7, 0), (0, 8), (0, 0), (9, 7)].map(|(parent, own)| is_replaced(&first, &other, parent, own)),
            [true, true, false, false]
        );
        assert!(!is_replaced(&first, &other, 7, 7), "the first still runs, and asks for its own keys");
        assert!(!is_replaced(&first, &second, 7, 7), "the first has commits that its cluster has lost");
        assert!(!is_replaced(&History { to: 55, ..first }, &other, 7, 8), "both were running");
    }
}
