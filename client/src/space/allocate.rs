//! New ids for spaces, buckets, accounts and Redis databases.
//! An id is not given out if it has a name, a key or a grant, or if a lost part of the history may have used it.

use nokv_percolator::{Timestamp, failpoint};
use nokv_proto::nokvpb::grants_client::GrantsClient;
use nokv_proto::nokvpb::history::Cause;
use nokv_proto::nokvpb::{IsIdGrantedRequest, Lineage};
use nokv_spaces::{AccountId, Directory, IdSearch, Kind, Space, SpaceId};

use super::understood;
use crate::client::Client;
use crate::error::Result;
use crate::failpoints::TRUST_ID_COUNTER;
use crate::read::scan::ScanRange;
use crate::txn::transaction::Transaction;

/// Ids that are skipped after an election, which is all that a cluster sees of an old copy of its disks.
const ELECTION_GAP: u64 = 1 << 10;
/// The same after a restore, a recovery, a salvage or a change of the replication role.
const LOSS_GAP: u64 = 1 << 16;
/// A clock that was set wrongly must not use up the ids.
const GAP_MAX: u32 = 1 << 28;

impl Transaction {
    /// Takes an unused id in `part`, for something that has keys of these `kinds`. The caller writes its name.
    ///
    /// # Errors
    /// As [`Transaction::scan`]; [`crate::Error::Refused`] if the counter is damaged or used up.
    #[doc(hidden)]
    pub async fn allocate_id(&mut self, part: AccountId, kinds: &[Kind]) -> Result<SpaceId> {
        let key = Directory::last_id_key(part);
        let counter = self.get(&key).await?;
        let mut search = understood(&key, IdSearch::after(counter.as_ref()))?;
        let (client, at, checks) = (self.client.clone(), self.start_ts(), !failpoint::is_on(TRUST_ID_COUNTER));
        let lineage = client.lineage().await?;
        let has_histories = lineage.current() != 0;
        let written = if has_histories { client.get_with_version_at(&key, at).await? } else { None };
        let gap = gap(&lineage, written.map(|counter| counter.version));
        if checks && (gap > 0 || counter.is_none()) {
            for (start, end) in IdSearch::records(part) {
                let records = client.scan_at(ScanRange { start, end }, usize::MAX, at).await?;
                records.iter().for_each(|(key, record)| search.pass_record(key, record));
            }
            search.skip(gap);
        }
        loop {
            let (id, counter) = understood(&key, search.candidate())?;
            let mut is_used = has_histories && client.is_id_granted(part, id).await?;
            for &kind in kinds {
                let (start, end) = Space { account: part, kind, id }.prefix_range(&[]);
                is_used |= !client.scan_keys_at(ScanRange { start, end }, 1, at).await?.is_empty();
            }
            if !(checks && is_used) {
                self.put(key, counter)?;
                return Ok(id);
            }
        }
    }
}

impl Client {
    async fn is_id_granted(&self, part: AccountId, id: SpaceId) -> Result<bool> {
        let response = self.call_placement("allocate an id", |leader| async move {
            let request = IsIdGrantedRequest { cluster_id: leader.cluster_id, account_id: part.0, id: id.0 };
            GrantsClient::new(leader.channel()).is_id_granted(request).await
        });
        Ok(response.await?.granted)
    }
}

/// The ids to skip behind a counter that was last `written` then; none if that was in the current history.
///
/// Two histories may continue from the same counter. One id for each second puts the later one ahead, and a random
/// part separates those that begin at about the same time.
fn gap(lineage: &Lineage, written: Option<Timestamp>) -> u32 {
    let (Some(oldest), Some(current)) = (lineage.histories.first(), lineage.histories.last()) else { return 0 };
    let later = lineage.histories.iter().filter(|it| written.is_none_or(|written| written.0 < it.begin_ts));
    let gaps = later.filter_map(|it| match it.cause() {
        Cause::Created => None,
        Cause::Election => Some(ELECTION_GAP),
        _ => Some(LOSS_GAP),
    });
    let Some(least) = gaps.max() else { return 0 };
    let since_ms = written.unwrap_or(Timestamp(oldest.begin_ts)).physical_ms();
    let seconds = Timestamp(current.begin_ts).physical_ms().saturating_sub(since_ms) / 1_000;
    u32::try_from(least + seconds + current.id % least).map_or(GAP_MAX, |gap| gap.min(GAP_MAX))
}
