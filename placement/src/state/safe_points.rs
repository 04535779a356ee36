//! The garbage collection safe point: one for the cluster; versions that nobody reading at or above it needs may be
//! removed. Holders (backups, long readers, services of clients) and named snapshots hold it back.

use nokv_engine::WriteBatch;

use super::records::{HolderRecord, Records};
use super::{Refusal, Reply, State};

/// The most holders at a time.
const HOLDERS_MAX: usize = 1_000;
/// The most named feeds whose records are kept after they have expired.
const EXPIRED_FEEDS_MAX: usize = 1_000;
/// The most characters in a holder's or a snapshot's name.
const NAME_BYTES_MAX: usize = 128;
/// Name that clients get for the holder of the safe point if there is none.
const NOBODY: &str = "gc_worker";

/// The holder with the lowest safe point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceSafePoint {
    /// Its name.
    pub holder: String,
    /// Remaining lifetime in seconds.
    pub ttl_s: i64,
    /// The safe point that it needs.
    pub safe_point: u64,
}

impl State {
    /// The lowest timestamp still held at `now_ms`; `None` = there are no holders.
    pub fn held_at(&self, now_ms: u64) -> Option<u64> {
        let holders = self.holders.values().filter(|holder| holder.until_ms > now_ms).map(|holder| holder.safe_point);
        let holders = holders.chain(self.replication_hold(now_ms));
        holders.chain(self.snapshots.values().map(|snapshot| snapshot.timestamp)).min()
    }

    pub(super) fn advance_safe_point(&mut self, target: u64, now_ms: u64, batch: &mut WriteBatch) -> Reply {
        self.expire(now_ms, batch);
        let allowed = self.held_at(now_ms).map_or(target, |held| held.min(target));
        if allowed > self.safe_point && !self.is_recovering() {
            self.safe_point = allowed;
            Records(batch).safe_point(allowed);
        }
        Reply::SafePoint(self.safe_point)
    }

    pub(super) fn hold_safe_point(
        &mut self,
        holder: String,
        safe_point: u64,
        ttl_s: i64,
        now_ms: u64,
        batch: &mut WriteBatch,
    ) -> Result<Reply, Refusal> {
        check_name(&holder)?;
        let known = self.holders.get(&holder).is_some_and(|record| record.until_ms > now_ms);
        let adds = ttl_s > 0 && !known;
        if adds && self.holders.values().filter(|other| other.until_ms > now_ms).count() >= HOLDERS_MAX {
            return Err(Refusal::Full { what: "service safe points", count: HOLDERS_MAX });
        }
        self.expire(now_ms, batch);
        if ttl_s <= 0 {
            self.release_hold(&holder, batch);
        } else if safe_point >= self.safe_point {
            let ttl_ms = u64::try_from(ttl_s).unwrap_or(0).saturating_mul(1_000);
            let record = HolderRecord { safe_point, until_ms: now_ms.saturating_add(ttl_ms) };
            Records(batch).holder(&holder, Some(&record));
            self.holders.insert(holder, record);
        }
        Ok(Reply::Holder(self.least_holder(now_ms)))
    }

    /// The holder with the lowest safe point, a service or a named snapshot; without any, the safe point itself.
    pub fn least_holder(&self, now_ms: u64) -> ServiceSafePoint {
        let unexpired = self.holders.iter().filter(|(_, record)| record.until_ms > now_ms);
        let services = unexpired.map(|(name, record)| ServiceSafePoint {
            holder: name.clone(),
            ttl_s: seconds_left(record.until_ms, now_ms),
            safe_point: record.safe_point,
        });
        let snapshots = self.snapshots.iter().map(|(name, snapshot)| ServiceSafePoint {
            holder: format!("snapshot {name}"),
            ttl_s: i64::MAX,
            safe_point: snapshot.timestamp,
        });
        let nobody = ServiceSafePoint { holder: NOBODY.to_owned(), ttl_s: i64::MAX, safe_point: self.safe_point };
        let standby = self.replication_hold(now_ms).map(|safe_point| ServiceSafePoint {
            holder: "standby cluster".to_owned(),
            ttl_s: i64::MAX,
            safe_point,
        });
        services.chain(snapshots).chain(standby).min_by_key(|holder| holder.safe_point).unwrap_or(nobody)
    }

    pub(super) fn release_hold(&mut self, name: &str, batch: &mut WriteBatch) {
        if self.holders.remove(name).is_some() {
            Records(batch).holder(name, None);
        }
    }

    /// Removes the expired holders. The record of a named feed stays, so that an expired feed differs from a new feed.
    fn expire(&mut self, now_ms: u64, batch: &mut WriteBatch) {
        let feeds = self.holders.iter().filter(|(name, record)| record.until_ms <= now_ms && is_feed(name));
        let mut expiries_ms = Vec::from_iter(feeds.map(|(_, record)| record.until_ms));
        expiries_ms.sort_unstable();
        let feeds_removed_to_ms = expiries_ms.into_iter().nth_back(EXPIRED_FEEDS_MAX).unwrap_or(0);
        self.holders.retain(|name, record| {
            let is_kept = record.until_ms > if is_feed(name) { feeds_removed_to_ms } else { now_ms };
            if !is_kept {
                Records(batch).holder(name, None);
            }
            is_kept
        });
    }
}

/// True for the holder of a named feed: `feed/NAME`, or `user/USER/feed/NAME` for a user without the right `operate`.
fn is_feed(holder: &str) -> bool {
    let of_user = holder.strip_prefix("user/").and_then(|rest| rest.split_once('/'));
    of_user.map_or(holder, |(_, name)| name).starts_with("feed/")
}

/// Remaining lifetime of a holder in seconds; `i64::MAX` = for ever.
pub fn seconds_left(until_ms: u64, now_ms: u64) -> i64 {
    if until_ms == u64::MAX {
        return i64::MAX;
    }
    i64::try_from(until_ms.saturating_sub(now_ms) / 1_000).unwrap_or(i64::MAX)
}

pub(super) fn check_name(name: &str) -> Result<(), Refusal> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.chars().any(char::is_control) {
        return Err(Refusal::Wrong("a name must have 1 to 128 bytes and no control characters"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_expired_feeds_are_kept_and_hold_nothing() {
        let (mut state, mut batch) = (State::default(), WriteBatch::new());
        let feeds = (0..=EXPIRED_FEEDS_MAX).map(|number| format!("user/ann/feed/{number}"));
        for (holder, second) in feeds.chain(["backup/1".to_owned(), "feed/last".to_owned()]).zip(0..) {
            state.hold_safe_point(holder, 5, 1, second * 1_000, &mut batch).unwrap();
        }
        assert!(matches!(state.advance_safe_point(9, 2_000_000, &mut batch), Reply::SafePoint(9)));
        assert_eq!(state.least_holder(2_000_000).holder, NOBODY);
        let names = ["user/ann/feed/1", "user/ann/feed/2", "backup/1", "feed/last"];
        assert_eq!(names.map(|name| state.holders.contains_key(name)), [false, true, false, true]);
    }
}
