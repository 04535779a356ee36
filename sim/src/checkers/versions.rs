//! Is one key a sequence of versions in the order of their commit timestamps? Every read sees the newest version at
//! its timestamp, a read-modify-write follows the version that it read, and timestamps agree with real time.
//! Every written value is different. A write whose outcome is unknown may be anywhere in the sequence.

use std::collections::{BTreeMap, BTreeSet};

use super::Moment;

/// Outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It was acknowledged.
    Committed {
        /// Its commit timestamp.
        ts: u64,
        /// Time of the acknowledgement.
        returned: Moment,
    },
    /// It may have been committed.
    Unknown,
    /// It was certainly not committed.
    Failed,
}

/// A transaction that sets the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Write {
    /// Time of its call.
    pub called: Moment,
    /// The value that it has read, unless it is blind; 0 = the key had none.
    pub replaces: Option<u64>,
    /// Its outcome.
    pub outcome: Outcome,
}

/// A read of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Read {
    /// A time before its timestamp was allocated.
    pub called: Moment,
    /// Its timestamp.
    pub ts: u64,
    /// What it saw; 0 = the key had no value.
    pub value: u64,
}

/// Judges the `writes`, by value, and the `reads` of one key.
///
/// # Errors
/// The first anomaly.
pub fn check(writes: &BTreeMap<u64, Write>, reads: &[Read]) -> Result<(), String> {
    let (mut versions, mut acknowledged, mut unknown) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
    for (&value, write) in writes {
        match write.outcome {
            Outcome::Committed { ts, returned } => {
                if let Some(other) = versions.insert(ts, value) {
                    return Err(format!("{other} and {value} are both committed at {ts}"));
                }
                acknowledged.insert(returned, ts);
            }
            Outcome::Unknown => drop(unknown.insert(value)),
            Outcome::Failed => {}
        }
    }
    let mut newest = 0;
    for ts in acknowledged.values_mut() {
        newest = newest.max(*ts);
        *ts = newest;
    }
    let is_late_enough = |called: Moment, ts: u64| match acknowledged.range(..called).next_back() {
        Some((_, known)) if ts < *known => Err(format!("a commit at {known} was acknowledged before it began")),
        _ => Ok(()),
    };
    let is_visible = |value: u64, ts: u64| match versions.range(..=ts).next_back().map_or(0, |(_, value)| *value) {
        visible if visible == value || unknown.contains(&value) => Ok(()),
        visible => Err(format!("it saw {value} instead of {visible}")),
    };
    for &Read { called, ts, value } in reads {
        is_late_enough(called, ts).and(is_visible(value, ts)).map_err(|what| format!("the read at {ts}: {what}"))?;
    }
    for (value, write) in writes {
        let Outcome::Committed { ts, .. } = write.outcome else { continue };
        let follows = write.replaces.map_or(Ok(()), |replaced| is_visible(replaced, ts - 1));
        is_late_enough(write.called, ts)
            .and(follows)
            .map_err(|what| format!("the write of {value} at {ts}: {what}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn committed(called: Moment, replaces: Option<u64>, ts: u64) -> Write {
        Write { called, replaces, outcome: Outcome::Committed { ts, returned: called + 1 } }
    }

    fn verdict(third: Write, read: (Moment, u64, u64)) -> String {
        let writes = BTreeMap::from([(1, committed(0, Some(0), 10)), (2, committed(2, None, 20)), (3, third)]);
        let (called, ts, value) = read;
        check(&writes, &[Read { called, ts, value }]).err().unwrap_or_default()
    }

    #[test]
    fn each_anomaly_is_named() {
        let (third, read) = (committed(4, Some(2), 30), (4, 25, 2));
        assert_eq!(verdict(third, read), "");
        assert_eq!(verdict(Write { outcome: Outcome::Unknown, ..third }, (4, 25, 3)), "");
        assert!(verdict(Write { outcome: Outcome::Failed, ..third }, (6, 35, 3)).contains("saw 3 instead of 2"));
        assert!(verdict(committed(4, Some(1), 30), read).contains("write of 3 at 30: it saw 1 instead of 2"));
        assert!(verdict(committed(4, None, 20), read).contains("both committed at 20"));
        assert!(verdict(committed(4, None, 15), read).contains("write of 3 at 15: a commit at 20"));
        assert!(verdict(third, (6, 25, 2)).contains("read at 25: a commit at 30"));
    }
}
