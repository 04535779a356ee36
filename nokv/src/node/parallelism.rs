//! Every choice that depends on the number of cores. A flag goes before its environment variable, and that before what
//! the machine has, so that any machine can run the code paths of any other.

use std::ffi::OsString;
use std::time::Duration;

use nokv_raftstore::Config;

pub(super) const CORES_MAX: u16 = 2_048;
pub(super) const RAFT_LOOPS_MAX: u16 = 64;
/// Of the default: the threads share one disk.
const BACKGROUND_JOBS_MAX: u16 = 16;
/// With few cores, the longest wait of proposals for the batch in flight: see docs/design/decisions.md.
const SYNC_INTERVAL: Duration = Duration::from_millis(5);
/// With few cores, the longest delay of a deferred follower.
const FOLLOWER_LAG_MAX: Duration = Duration::from_millis(50);
/// With few cores, a raft loop applies so much itself. The deferred appends of many regions arrive together.
const APPLY_INLINE_BYTES_MAX: usize = 256 << 10;

/// The cores that a node is tuned for, and its raft loops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Parallelism {
    cores: u16,
    raft_loops: u16,
}

impl Parallelism {
    /// The defaults, whatever the environment says.
    pub(super) fn of_machine() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        Self { cores: u16::try_from(cores).unwrap_or(CORES_MAX).min(CORES_MAX), raft_loops: 1 }
    }

    /// By the flags where they are given, else by the environment, else by the machine.
    ///
    /// # Errors
    /// An environment variable that is needed is not valid.
    pub(super) fn resolve(cores_flag: Option<u16>, raft_loops_flag: Option<u16>) -> Result<Self, String> {
        let raft_loops = || variable("NOKV_RAFT_LOOPS", RAFT_LOOPS_MAX).map(|loops| loops.unwrap_or(1));
        Ok(Self { cores: cores_flag.map_or_else(cores, Ok)?, raft_loops: raft_loops_flag.map_or_else(raft_loops, Ok)? })
    }

    /// At least one.
    pub(super) fn half_the_cores(self) -> u16 {
        (self.cores / 2).max(1)
    }

    /// RocksDB's threads for flushes and compactions. The latter run at the lowest priority.
    pub(super) fn background_jobs(self) -> u16 {
        (self.half_the_cores() + 1).min(BACKGROUND_JOBS_MAX)
    }

    /// Tunes replication. With fewer than four cores, saving CPU makes writes fast; with more, not waiting does.
    pub(super) fn apply(self, raft: &mut Config) {
        let has_few_cores = self.half_the_cores() == 1;
        raft.entries_under_way_max = self.half_the_cores().into();
        (raft.sync_interval, raft.follower_lag_max, raft.apply_inline_bytes_max) = if has_few_cores {
            (SYNC_INTERVAL, FOLLOWER_LAG_MAX, APPLY_INLINE_BYTES_MAX)
        } else {
            (Duration::ZERO, Duration::ZERO, Config::default().apply_inline_bytes_max)
        };
        raft.raft_loops = self.raft_loops.into();
    }
}

/// `NOKV_CORES`, else the cores available to this process.
///
/// # Errors
/// The variable is not valid.
pub(crate) fn cores() -> Result<u16, String> {
    Ok(variable("NOKV_CORES", CORES_MAX)?.unwrap_or_else(|| Parallelism::of_machine().cores))
}

/// A number from 1 to `max` in the environment; an empty variable counts as not set.
fn variable(name: &str, max: u16) -> Result<Option<u16>, String> {
    let parse = |text: OsString| {
        let number = text.to_str().and_then(|text| text.parse().ok()).filter(|number| (1..=max).contains(number));
        number.ok_or_else(|| {
            format!("invalid value {text:?} for {name}: set it to a number from 1 to {max}, or unset it")
        })
    };
    std::env::var_os(name).filter(|text| !text.is_empty()).map(parse).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn from_four_cores_on_nothing_waits_to_be_batched() {
        let mut raft = Config::default();
        let mut tuned = |cores| {
            Parallelism { cores, raft_loops: 1 }.apply(&mut raft);
            (raft.entries_under_way_max, raft.sync_interval, raft.follower_lag_max)
        };
        let few = (1, SYNC_INTERVAL, FOLLOWER_LAG_MAX);
        let many = |entries| (entries, Duration::ZERO, Duration::ZERO);
        assert_eq!([1, 3, 4, 16, 2].map(&mut tuned), [few, few, many(2), many(8), few]);
    }
}
