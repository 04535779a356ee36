//! What is refused, and what the caller can do about it.
//! The crates that read and write have errors of their own, into which these go as text or as they are.

use std::time::Duration;

/// Result of this crate.
pub type Result<T, E = Damage> = std::result::Result<T, E>;

/// Reason why bytes of the key space cannot be read as what their place says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    /// No program of NoKV has written this; somebody else has, among the keys that are NoKV's own. Write the entry
    /// anew, or delete it.
    #[error("{what} was not written by NoKV; overwrite or delete it")]
    Foreign {
        /// The subject.
        what: &'static str,
    },
    /// A newer version has written it. Use that version.
    #[error("{what} was written by a newer version of NoKV (format {byte:#04x}); use that version")]
    Newer {
        /// The subject.
        what: &'static str,
        /// The byte that is unknown.
        byte: u8,
    },
}

/// Reason why an entry cannot have a time to live.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTtl {
    /// The entry would end before anybody could read it. Delete the key instead, or give a longer time.
    #[error(
        "a time to live of zero would expire the entry immediately; delete the key instead, or specify a longer time"
    )]
    Zero,
    /// The entry would end behind the last timestamp there is, in the year 4199. Put it without a time to live.
    #[error("a time to live of {} s exceeds the timestamp range; omit it to keep the entry forever", ttl.as_secs())]
    TooLong {
        /// The time given.
        ttl: Duration,
    },
}
