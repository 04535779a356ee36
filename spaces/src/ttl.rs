//! Times to live, turned into the moment at which an entry ends.
//! Parts of a millisecond count as a whole one, so that no entry ends before its time.

use std::time::Duration;

use nokv_percolator::Timestamp;

use crate::InvalidTtl;

/// The moment, in milliseconds, at which an entry ends that was put at `now` and is to live for `ttl`.
///
/// # Errors
/// [`InvalidTtl`] if that is at once, or behind the last timestamp.
pub fn end_of(ttl: Duration, now: Timestamp) -> Result<u64, InvalidTtl> {
    if ttl.is_zero() {
        return Err(InvalidTtl::Zero);
    }
    let ttl_ms = u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).ok();
    let end_ms = ttl_ms.and_then(|ttl_ms| now.physical_ms().checked_add(ttl_ms));
    end_ms.filter(|end_ms| *end_ms < Timestamp::MAX.physical_ms()).ok_or(InvalidTtl::TooLong { ttl })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_lives_for_at_least_a_millisecond_and_never_too_short() {
        let now = Timestamp::compose(1_000, 77);
        assert_eq!(end_of(Duration::from_nanos(1), now), Ok(1_001));
        assert_eq!(end_of(Duration::from_millis(5), now), Ok(1_005));
        assert_eq!(end_of(Duration::from_micros(5_001), now), Ok(1_006));
    }

    #[test]
    fn no_time_and_all_time_are_refused_and_say_what_to_do() {
        let now = Timestamp::compose(1_000, 0);
        assert!(end_of(Duration::ZERO, now).unwrap_err().to_string().contains("delete the key instead"));
        let last = Duration::from_millis(Timestamp::MAX.physical_ms() - 1_000);
        assert_eq!(end_of(last, now), Err(InvalidTtl::TooLong { ttl: last }));
        assert!(end_of(last - Duration::from_millis(1), now).is_ok());
        let error = end_of(Duration::MAX, now).unwrap_err();
        assert!(error.to_string().contains("omit it to keep the entry"), "{error}");
    }
}
