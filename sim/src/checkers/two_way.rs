//! What a key of a two-way space may end as under last write wins, given what the writers of both sites saw and wrote.
//! Catches lost writes, deleted keys that return, and a write that beats its successor because of a skewed clock.

/// One transaction that read a key and wrote it. Those that are known to have failed are left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// What it read; `None` if the key was missing.
    pub saw: Option<u64>,
    /// The value, which no other write has; `None` for a deletion.
    pub value: Option<u64>,
    /// True if the value has a time to live.
    pub expires: bool,
    /// `None` if its outcome is unknown.
    pub commit_ts: Option<u64>,
}

impl Write {
    fn may_read_as(&self, found: Option<u64>) -> bool {
        self.value == found || (self.expires && found.is_none())
    }
}

/// The last write that is known to be committed, and those after it.
fn last_ones(writes: &[Write]) -> &[Write] {
    writes.get(writes.iter().rposition(|write| write.commit_ts.is_some()).unwrap_or(0)..).unwrap_or_default()
}

/// Checks the final value of a key against each site's writes of it, which are in order.
///
/// # Errors
/// A text that shows the writes.
pub fn check([east, west]: [&[Write]; 2], found: Option<u64>) -> Result<(), String> {
    let may_win = |here: &[Write], there: &[Write]| {
        let rivals = last_ones(there);
        let rival_ts = rivals.first().and_then(|rival| rival.commit_ts);
        let succeeds = here.iter().any(|write| rivals.iter().any(|rival| rival.may_read_as(write.saw)));
        let is_overwritten =
            found.is_some() && there.iter().any(|write| write.commit_ts.is_some() && write.saw == found);
        let wins = |write: &Write| succeeds || write.commit_ts.is_none_or(|commit_ts| Some(commit_ts) >= rival_ts);
        !is_overwritten && last_ones(here).iter().any(|write| write.may_read_as(found) && wins(write))
    };
    let is_unwritten = found.is_none() && east.iter().chain(west).all(|write| write.commit_ts.is_none());
    if is_unwritten || may_win(east, west) || may_win(west, east) {
        return Ok(());
    }
    Err(format!("it ends as {found:?} after the writes {east:?} in the east and {west:?} in the west"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(saw: Option<u64>, value: Option<u64>, commit_ts: u64) -> Write {
        Write { saw, value, expires: false, commit_ts: Some(commit_ts) }
    }

    fn allowed(east: &[Write], west: &[Write]) -> Vec<Option<u64>> {
        [None, Some(1), Some(2), Some(3)].into_iter().filter(|found| check([east, west], *found).is_ok()).collect()
    }

    #[test]
    fn a_successor_wins_whatever_the_clocks_say_and_otherwise_the_later_write() {
        let east = [write(None, Some(1), 20)];
        assert_eq!(allowed(&east, &[write(Some(1), Some(2), 10)]), [Some(2)]);
        assert_eq!(allowed(&east, &[write(Some(1), None, 10)]), [None]);
        assert_eq!(allowed(&east, &[write(None, Some(2), 10)]), [Some(1)]);
        assert_eq!(allowed(&east, &[write(None, Some(2), 10), write(Some(2), Some(3), 30)]), [Some(3)]);
        assert_eq!(allowed(&east, &[Write { commit_ts: None, ..write(None, Some(2), 0) }]), [Some(1), Some(2)]);
        assert_eq!(allowed(&east, &[]), [Some(1)]);
    }
}
