//! Entry points for the simulator, which runs gateways without sockets, on one thread and on virtual time.
//! They are not part of the public API.
//!
//! The same seed must give the same run. So below these entry points, time comes from `tokio::time` and random numbers
//! from `fastrand`, hash maps are not iterated, a `select!` whose order matters is `biased`, and a thread is started
//! and awaited only through `threads.rs`.

pub use crate::http::InMemoryHttp;
pub use crate::redis::InMemoryRedis;
pub use crate::threads::run_in_lockstep;

/// The names of all Redis commands, in small letters, with a bar before a subcommand.
pub fn redis_commands() -> impl Iterator<Item = &'static str> {
    crate::redis::COMMANDS.iter().map(|command| command.name)
}

/// Bugs that the simulator must find. They are compiled in only by the feature `failpoints` of `nokv-engine`.
pub mod failpoints {
    /// `FLUSHDB ASYNC` replies first, and then deletes whatever it finds.
    pub const FLUSH_AFTER_REPLY: &str = "flush after the reply";
    /// A flush deletes keys and elements in several transactions.
    pub const FLUSH_PAGE_BY_PAGE: &str = "flush page by page";
    /// A key that is written with the indexed value that it had does not claim that value.
    pub const FORGET_UNCHANGED_CLAIMS: &str = "forget unchanged unique values";
    /// An expired key that is written again is assumed to have its index entries.
    pub const TRUST_EXPIRED_ENTRIES: &str = "trust index entries of expired keys";
    /// The build of an index takes the shard number for a part of the key.
    pub const FILL_WITH_SHARD_NUMBERS: &str = "index keys with their shard numbers";
    /// `LINDEX` reads the head of a list and its element without a snapshot.
    pub const LINDEX_WITHOUT_SNAPSHOT: &str = "read a list element without a snapshot";
    /// A round of reads uses the timestamp that the gateway allocated before it.
    pub const READ_AT_LAST_TIMESTAMP: &str = "read a round at the last timestamp";
    /// A round of reads reports a key that is being written as missing.
    pub const TAKE_LOCKED_FOR_MISSING: &str = "take a round's locked keys for missing";
    /// Commands of a round share their reply whatever their arguments.
    pub const SHARE_ANY_REPLY: &str = "share a round's reply among different keys";
}
