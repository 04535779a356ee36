//! Timestamps, the cluster's logical time. Start and commit timestamps normally come from the timestamp oracle. TinyKV
//! clients may supply their own, so this crate never assumes that a timestamp is unique to one transaction.

use std::fmt;

/// A hybrid timestamp: physical milliseconds since the Unix epoch in the high 46 bits, and a logical counter in the low
/// 18 bits. Timestamps compare as integers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// Width of the logical part.
    pub const LOGICAL_BITS: u32 = 18;
    /// The largest logical part.
    pub const LOGICAL_MAX: u64 = (1 << Self::LOGICAL_BITS) - 1;
    /// Lower than the timestamp of any transaction. In requests it also means "not set".
    pub const ZERO: Timestamp = Timestamp(0);
    /// Higher than the timestamp of any transaction. A read at this timestamp returns the newest version.
    pub const MAX: Timestamp = Timestamp(u64::MAX);

    /// Composes a timestamp. Bits of `physical_ms` above 46 and of `logical` above 18 are cut off.
    pub const fn compose(physical_ms: u64, logical: u64) -> Self {
        Self((physical_ms << Self::LOGICAL_BITS) | (logical & Self::LOGICAL_MAX))
    }

    /// The physical part, in milliseconds since the Unix epoch.
    pub const fn physical_ms(self) -> u64 {
        self.0 >> Self::LOGICAL_BITS
    }

    /// The logical part.
    pub const fn logical(self) -> u64 {
        self.0 & Self::LOGICAL_MAX
    }

    /// True if this is [`Self::ZERO`].
    pub const fn is_zero(self) -> bool {
        self.0 == 0
    }

    /// True if the physical part is before the year 2000. Such a timestamp comes from a client's counter, not a clock.
    #[doc(hidden)]
    pub const fn is_counter(self) -> bool {
        self.physical_ms() < 946_684_800_000
    }

    /// The next timestamp, saturating at [`Self::MAX`].
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// The timestamp `ms` milliseconds later, saturating at [`Self::MAX`].
    pub const fn later(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms.saturating_mul(1 << Self::LOGICAL_BITS)))
    }

    /// True if a lock with this start timestamp and `ttl_ms` has expired at `now`. Only the physical parts are
    /// compared. At [`Self::MAX`], every lock has expired.
    pub const fn ttl_over(self, ttl_ms: u64, now: Timestamp) -> bool {
        now.0 == u64::MAX || self.physical_ms().saturating_add(ttl_ms) <= now.physical_ms()
    }
}

impl From<u64> for Timestamp {
    fn from(value: u64) -> Self {
        Self(value)
    }
}

impl From<Timestamp> for u64 {
    fn from(timestamp: Timestamp) -> Self {
        timestamp.0
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::Timestamp;

    #[test]
    fn parts_compose_and_split() {
        let ts = Timestamp::compose(1_700_000_000_123, 77);
        assert_eq!(ts.0, (1_700_000_000_123 << 18) + 77);
        assert_eq!((ts.physical_ms(), ts.logical()), (1_700_000_000_123, 77));
        assert_eq!(Timestamp::compose(5, Timestamp::LOGICAL_MAX).next(), Timestamp::compose(6, 0));
        assert_eq!(Timestamp::MAX.next(), Timestamp::MAX);
        assert_eq!(ts.later(7), Timestamp::compose(1_700_000_000_130, 77));
        assert_eq!((ts.later(u64::MAX), ts.later(0)), (Timestamp::MAX, ts));
    }

    #[test]
    fn ttl_counts_physical_time_only() {
        let start = Timestamp::compose(1000, 900);
        assert!(!start.ttl_over(50, Timestamp::compose(1049, Timestamp::LOGICAL_MAX)));
        assert!(start.ttl_over(50, Timestamp::compose(1050, 0)));
        assert!(start.ttl_over(0, start));
        assert!(!start.ttl_over(0, Timestamp::compose(999, 0)));
        assert!(!start.ttl_over(u64::MAX, Timestamp::compose(1 << 40, 0)));
        assert!(start.ttl_over(u64::MAX, Timestamp::MAX));
    }
}
