//! How long a gateway acts on what it has cached, and the waits that must outlast that on every other gateway.
//! All gateways of a cluster must agree on these times, so only tests can change them.

use std::sync::LazyLock;
use std::time::Duration;

use nokv_transport::test_waits::shortened;

const DEFAULT: Waits = Waits { trusted: Duration::from_secs(5), write_time_max: Duration::from_secs(10) };

pub(crate) static WAITS: LazyLock<Waits> = LazyLock::new(|| Waits {
    trusted: shortened("NOKV_TEST_GATEWAY_CACHE_MS", DEFAULT.trusted),
    write_time_max: shortened("NOKV_TEST_BUCKET_WRITE_MS", DEFAULT.write_time_max),
});

/// The two limits that a gateway enforces. The waits add margins, which do not shrink with them.
#[derive(Debug)]
pub(crate) struct Waits {
    /// Time for which a bucket, an account or a token is not looked up again.
    pub(crate) trusted: Duration,
    /// Deadline of a write to a bucket, including its retries.
    pub(crate) write_time_max: Duration,
}

impl Waits {
    /// Time from the removal of a bucket or an account until its entries are deleted.
    pub(crate) fn removed_after(&self) -> Duration {
        self.trusted + Duration::from_secs(1)
    }

    /// Time from a removal until its name is given out again, in timestamps. They can leap by three seconds when
    /// placement's leader changes.
    pub(crate) fn remembered_ms(&self) -> u64 {
        self.trusted.as_millis() as u64 + 3_000
    }

    /// Time from an index's record until new transactions maintain it: all know it then, even retried ones.
    pub(crate) fn maintained_after_ms(&self) -> u64 {
        (self.trusted + self.write_time_max).as_millis() as u64 + 1_000
    }

    /// Time from an index's record until all transactions that do not maintain it have ended.
    pub(crate) fn complete_after_ms(&self) -> u64 {
        self.maintained_after_ms() + self.write_time_max.as_millis() as u64 + 4_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_agree_with_gateways_of_earlier_releases() {
        assert_eq!(DEFAULT.removed_after(), Duration::from_secs(6));
        assert_eq!((DEFAULT.maintained_after_ms(), DEFAULT.complete_after_ms()), (16_000, 30_000));
    }
}
