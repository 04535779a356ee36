//! Settings, each with its unit, default and bound. Checked once, when the store opens. Defaults aim at a failover
//! within 1.5 s on a small machine.

use std::time::Duration;

use nokv_engine::fail_point;

/// Settings of replication on one store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Length of raft's tick. Default 100 ms.
    pub tick: Duration,
    /// Ticks between a leader's heart-beats. Default 2.
    pub heartbeat_ticks: usize,
    /// Least ticks without a leader before a follower campaigns. Default 8. Also raft's quorum check interval.
    pub election_ticks_min: usize,
    /// Every election timeout is drawn from `election_ticks_min..election_ticks_max`. Default 14.
    pub election_ticks_max: usize,
    /// Seed of the election timeouts; the node passes entropy, the simulator its own seed.
    pub seed: u64,
    /// Largest log entry in bytes; a bigger proposal is answered `RaftEntryTooLarge`. Default 8 MiB.
    /// The steps of a restore or a standby have 512 KiB more.
    pub entry_bytes_max: usize,
    /// Proposals are put together into entries of about this many bytes. Default 256 KiB.
    pub entry_bytes_target: usize,
    /// Entries of one region that are proposed and not yet committed, before further proposals wait in order to share
    /// an entry; never for longer than until the next commit, nor for more than `entry_bytes_target`. Few save CPU
    /// where many clients write, many save waiting where the network is slow: where a commit takes 1 ms or more, a
    /// lower limit rises with that time, up to 16. Default 256: practically none waits.
    pub entries_under_way_max: u64,
    /// Longest time for which proposals wait for the commit of the raft loop's previous batch, so that they share the
    /// next sync. They wait only behind a batch of several writes with round trips below 1 ms. Saves CPU, costs
    /// latency. Default 0.
    pub sync_interval: Duration,
    /// Time for which entries may be kept from followers that no majority needs, and followers may take to apply what
    /// is committed, so that several entries share a message and a write. Saves CPU and disks where many clients write;
    /// costs waiting where a needed follower fails, or for reads from replicas. Default 0.
    pub follower_lag_max: Duration,
    /// Fewest writes in a batch of a raft loop, over all regions, for followers to be deferred: with fewer, CPU is
    /// not what the writes wait for. Default 2.
    pub defer_batch_size_min: usize,
    /// Largest raft append message in bytes (one entry may exceed it). Default 1 MiB.
    pub message_bytes_max: u64,
    /// Append messages sent to one follower without an answer. Default 256.
    pub inflight_messages_max: usize,
    /// Bytes of entries of one region that are proposed and not yet committed. Default 64 MiB.
    pub uncommitted_bytes_max: u64,
    /// Bytes of committed entries handed to apply at once for one region. Default 16 MiB.
    pub committed_bytes_max: u64,
    /// Bytes of committed entries that a raft loop applies inline at a time; more go to its apply loop. Default
    /// 32 KiB.
    pub apply_inline_bytes_max: usize,
    /// Bytes of one region's committed entries that wait for apply, before the region takes no more. From half of it
    /// on, over all regions of a raft loop, followers drop incoming entries. Default 64 MiB.
    pub apply_backlog_bytes_max: usize,
    /// Messages waiting in a raft loop's mailbox before more are refused. Default 65,536.
    pub mailbox_messages_max: usize,
    /// Bytes of recent log entries of one region kept in memory to feed its followers. All regions together keep at
    /// most 16 times as much, besides entries that are not applied yet. Default 4 MiB.
    pub cache_bytes_max: usize,
    /// Entries applied by every replica that may stay in the log before it is compacted. Default 4,096.
    pub log_entries_slack: u64,
    /// The same in bytes, about. A hibernated region keeps 1/512 of it. Default 8 MiB.
    pub log_bytes_slack: u64,
    /// Entries in a region's log beyond which it is compacted although a peer has not got them: that peer gets an
    /// snapshot. Default 65,536.
    pub log_entries_max: u64,
    /// The same in bytes, about. All regions together keep at most 64 times as much. Default 64 MiB.
    pub log_bytes_max: u64,
    /// The most regions of a raft loop that hold a view for snapshots at the same time; further ones wait in
    /// turn. Default 4.
    pub snapshots_ready_max: usize,
    /// Age up to which a snapshot may be sent to further peers; its view keeps space from being freed. Default 60 s.
    pub snapshot_age_max: Duration,
    /// The most snapshots that the store receives at the same time; it refuses further ones, and they come again.
    /// Default 4.
    pub snapshots_receiving_max: usize,
    /// Size of a snapshot's chunk in bytes (one record may exceed it). Default 512 KiB.
    pub snapshot_chunk_bytes: usize,
    /// Quiet ticks after which a region hibernates: it neither ticks nor sends heartbeats until somebody uses it. 0 =
    /// never. Default 0; a node has its own.
    pub hibernate_after_ticks: usize,
    /// The most active replicas of a raft loop. With more, quiet ones hibernate sooner, in proportion: their heartbeats
    /// alone would keep the loop from its work. Default 1,000.
    pub active_max: usize,
    /// Raft loops (threads); each owns the regions whose id falls to it. Default 1.
    pub raft_loops: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            tick: Duration::from_millis(100),
            heartbeat_ticks: 2,
            election_ticks_min: 8,
            election_ticks_max: 14,
            seed: 0,
            entry_bytes_max: 8 << 20,
            entry_bytes_target: 256 << 10,
            entries_under_way_max: 256,
            sync_interval: Duration::ZERO,
            follower_lag_max: Duration::ZERO,
            defer_batch_size_min: 2,
            message_bytes_max: 1 << 20,
            inflight_messages_max: 256,
            uncommitted_bytes_max: 64 << 20,
            committed_bytes_max: 16 << 20,
            apply_inline_bytes_max: 32 << 10,
            apply_backlog_bytes_max: 64 << 20,
            mailbox_messages_max: 65_536,
            cache_bytes_max: 4 << 20,
            log_entries_slack: 4_096,
            log_bytes_slack: 8 << 20,
            log_entries_max: 65_536,
            log_bytes_max: 64 << 20,
            snapshots_ready_max: 4,
            snapshot_age_max: Duration::from_secs(60),
            snapshots_receiving_max: 4,
            snapshot_chunk_bytes: 512 << 10,
            hibernate_after_ticks: 0,
            active_max: 1_000,
            raft_loops: 1,
        }
    }
}

impl Config {
    /// Time for which a leader may serve reads after a quorum heard from it, by its own clock.
    ///
    /// A follower refuses votes for `election_ticks_min` ticks after it heard from the leader; its first tick may come
    /// at once, so it surely waits one tick less. Another tenth is left for clocks that run at different speeds.
    pub fn lease(&self) -> Duration {
        fail_point!(LEASE_TOO_LONG, return self.tick.saturating_mul(25));
        let ticks = u32::try_from(self.election_ticks_min.saturating_sub(1)).unwrap_or(u32::MAX);
        self.tick.saturating_mul(ticks).mul_f64(0.9)
    }

    /// Bytes of applied log entries that all regions together keep in memory.
    pub(crate) fn store_cache_bytes_max(&self) -> usize {
        self.cache_bytes_max.saturating_mul(16)
    }

    /// Bytes of entries from disk that all regions together have in flight to one store.
    pub(crate) fn catch_up_bytes_max(&self) -> usize {
        (self.apply_backlog_bytes_max / 8).max(1)
    }

    /// Bytes of log that all regions together keep.
    pub(crate) fn store_log_bytes_max(&self) -> u64 {
        self.log_bytes_max.saturating_mul(64)
    }

    /// Bytes of log that are not worth an early compaction, which adds an entry itself.
    pub(crate) fn log_bytes_min(&self) -> u64 {
        (self.log_bytes_slack / 512).max(256)
    }

    /// Ticks after which a quiet region hibernates when so many replicas are active; 0 = never.
    pub fn hibernate_after(&self, active: usize) -> usize {
        let all = self.hibernate_after_ticks;
        if active <= self.active_max {
            return all;
        }
        // Not before it would be missed that somebody has just touched it.
        all.saturating_mul(self.active_max).checked_div(active).unwrap_or(all).max(all.min(self.election_ticks_min))
    }

    /// Ticks without a message from another store after which the hibernated regions that it leads are woken: two
    /// messages may be lost, and it is before their election timeout.
    pub fn missed_ticks_max(&self) -> usize {
        (2 * self.heartbeat_ticks + 1).min(self.election_ticks_min.saturating_sub(1)).max(1)
    }

    /// Time for which a freshly started store grants nobody a vote: it may have promised a leader's lease just before
    /// it stopped, and has forgotten to whom.
    pub fn vote_delay(&self) -> Duration {
        self.tick.saturating_mul(u32::try_from(self.election_ticks_min).unwrap_or(u32::MAX))
    }

    /// Time for which a read waits for a quorum before it is answered with an error.
    pub fn read_wait_max(&self) -> Duration {
        self.tick.saturating_mul(u32::try_from(self.election_ticks_max.saturating_mul(2)).unwrap_or(u32::MAX))
    }

    /// Whether the settings fit together; says what does not.
    ///
    /// # Errors
    /// A text that names the setting and its bound.
    pub fn check(&self) -> Result<(), String> {
        if self.tick.is_zero() {
            return Err("the raft tick must be greater than 0".to_owned());
        }
        if self.heartbeat_ticks == 0 || self.election_ticks_min <= self.heartbeat_ticks + 1 {
            return Err(format!(
                "election_ticks_min ({}) must exceed heartbeat_ticks ({}) by at least 2",
                self.election_ticks_min, self.heartbeat_ticks
            ));
        }
        if self.election_ticks_max <= self.election_ticks_min {
            return Err("election_ticks_max must exceed election_ticks_min".to_owned());
        }
        if self.entries_under_way_max == 0 {
            return Err("entries_under_way_max must be at least 1".to_owned());
        }
        if self.raft_loops == 0 {
            return Err("raft_loops must be at least 1".to_owned());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_more_are_active_the_sooner_quiet_ones_hibernate() {
        let config = Config { hibernate_after_ticks: 100, active_max: 1_000, ..Config::default() };
        let after = [0, 1_000, 2_000, 5_000, 1_000_000].map(|active| config.hibernate_after(active));
        assert_eq!(after, [100, 100, 50, 20, 8]);
        assert_eq!(Config { hibernate_after_ticks: 3, ..config.clone() }.hibernate_after(1_000_000), 3);
        assert_eq!(Config { hibernate_after_ticks: 0, ..config }.hibernate_after(1_000_000), 0);
    }
}
