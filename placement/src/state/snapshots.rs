//! Named snapshots of the whole key space: a timestamp that stays readable as long as its name stands.
//! Nothing is copied; the safe point does not pass it.

use nokv_engine::WriteBatch;
use nokv_proto::text::is_invisible;

use super::records::{Records, SnapshotRecord};
use super::safe_points::check_name;
use super::{Refusal, Reply, State};

/// The most snapshots at a time.
const SNAPSHOTS_MAX: usize = 1_000;

impl State {
    pub(super) fn create_snapshot(
        &mut self,
        name: String,
        timestamp: u64,
        now_ms: u64,
        batch: &mut WriteBatch,
    ) -> Result<Reply, Refusal> {
        check_snapshot_name(&name)?;
        if self.snapshots.contains_key(&name) {
            return Err(Refusal::SnapshotExists(name));
        }
        if timestamp < self.safe_point {
            return Err(Refusal::BelowSafePoint { asked: timestamp, safe_point: self.safe_point });
        }
        if self.snapshots.len() >= SNAPSHOTS_MAX {
            return Err(Refusal::Full { what: "snapshots", count: SNAPSHOTS_MAX });
        }
        let record = SnapshotRecord { timestamp, created_ms: now_ms };
        Records(batch).snapshot(&name, Some(&record));
        self.snapshots.insert(name, record);
        Ok(Reply::Done)
    }

    pub(super) fn drop_snapshot(&mut self, name: String, batch: &mut WriteBatch) -> Result<Reply, Refusal> {
        if self.snapshots.remove(&name).is_none() {
            return Err(Refusal::SnapshotNotFound(name));
        }
        Records(batch).snapshot(&name, None);
        self.forget_ended_snapshot(&name, batch);
        Ok(Reply::Done)
    }
}

/// Checks a snapshot's name: it must be possible to type it again, from what `snapshot list` shows.
fn check_snapshot_name(name: &str) -> Result<(), Refusal> {
    check_name(name)?;
    if name.contains(is_invisible) || name.trim() != name {
        return Err(Refusal::Wrong(
            "a snapshot name must not contain invisible characters, or begin or end with whitespace",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_can_be_typed_again() {
        for right in ["before-migration", "O'Hara \"1\"", "größe", "gro\u{308}ße", "備份 2", "back\\up"] {
            assert_eq!(check_snapshot_name(right), Ok(()), "{right:?}");
        }
        let long = "x".repeat(129);
        for wrong in
            ["", " a", "a ", "a\nb", "\u{1b}[31mred", "a\u{202e}b", "a\u{200b}", "\u{feff}a", "a\u{a0}b", &long]
        {
            assert!(check_snapshot_name(wrong).is_err(), "{wrong:?}");
        }
    }
}
