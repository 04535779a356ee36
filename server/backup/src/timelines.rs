//! The times that can be restored from a location, computed from its files alone.
//! The list, the status, a verification, the notes of a restore and a recovery report them from here. Retention shares
//! the first step, `Storage::bases`, and the periodic check of a job shares the last, `Storage::restorable`.
//! A restore checks its own timestamp in `Storage::log_plan_from`; model tests compare the two.

use std::collections::BTreeSet;

use nokv_engine::failpoint;

use crate::failpoints::LIST_TIMES_OF_DAMAGED_BACKUPS;
use crate::log_catalog::union;
use crate::{Catalog, Entry, History, Result, State, Storage, Window};

/// What can be restored of one history.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Timeline {
    /// The history.
    pub history: History,
    /// Oldest first. A backup that the log does not continue is a window of one timestamp.
    pub windows: Vec<Window>,
    /// Why the newest data of the history cannot be restored; empty if it can.
    pub obstacle: String,
}

impl Timeline {
    /// The latest timestamp that can be restored.
    pub fn latest(&self) -> Option<u64> {
        self.windows.last().map(|window| window.to)
    }
}

#[doc(hidden)]
impl Storage {
    /// The timelines of all histories that have a complete backup, oldest first.
    pub async fn timelines(&self) -> Result<Vec<Timeline>> {
        let entries = self.backups().await?;
        self.timelines_of(&self.catalog(entries, &|_| false).await?).await
    }

    /// [`Storage::timelines`] for a catalog that the caller has read.
    pub async fn timelines_of(&self, catalog: &Catalog) -> Result<Vec<Timeline>> {
        let (intact, mut timelines) = (catalog.intact(), Vec::new());
        for history in self.histories(&catalog.entries).await? {
            let mut bases = self.bases(&intact, history.id).await?;
            let latest = self.restorable(history.id, &|_| false).await?;
            let end = if latest.to == 0 { u64::MAX } else { latest.to };
            let unusable = unusable(catalog, history.id);
            for (id, window) in &mut bases {
                // A restore begins with the last backup before its timestamp, even if that backup is damaged.
                let before = unusable.range(*id..).next().map_or(u64::MAX, |next| next.saturating_sub(1));
                window.to = window.to.min(before).min(end);
            }
            let obstacle = catalog.broken.get(&latest.backup).map_or(latest.obstacle, ToString::to_string);
            timelines.push(Timeline { history, windows: union(&bases), obstacle });
        }
        Ok(timelines)
    }
}

/// The damaged backups that may belong to `history`.
fn unusable(catalog: &Catalog, history: u64) -> BTreeSet<u64> {
    if failpoint::is_on(LIST_TIMES_OF_DAMAGED_BACKUPS) {
        return BTreeSet::new();
    }
    let is_unusable = |it: &&Entry| {
        matches!(it.state, State::Damaged(_)) || it.history() == Some(history) && catalog.broken.contains_key(&it.id)
    };
    catalog.entries.iter().filter(is_unusable).map(|it| it.id).collect()
}
