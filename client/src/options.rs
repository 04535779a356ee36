//! Every limit and timeout of the client, in one place. The defaults suit a cluster whose nodes fail over within about
//! three seconds.

use std::time::Duration;

use nokv_percolator::Key;
use nokv_transport::tls::{Tls, Token};

use crate::error::InvalidInput;

pub(crate) const DEFAULT_DEADLINE: Duration = Duration::from_secs(10);
/// Longer durations, such as [`Duration::MAX`], count as ten years, so that no sum of times overflows.
pub(crate) const DURATION_MAX: Duration = Duration::from_secs(10 * 365 * 86_400);

/// Transport of requests to the stores, for a client that is connected over the network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Transport {
    /// A unary call for each request: every TinyKv server supports it.
    Unary,
    /// Many requests on one stream ([`crate::StreamRpc`]): several times the throughput, and lower latency under load.
    /// Falls back to unary calls for a store that does not support streams.
    #[default]
    Stream,
}

/// Replica that serves reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadFrom {
    /// The leader of the keys' region, under its lease.
    #[default]
    Leader,
    /// All replicas in turn, including learners (follower reads). A replica asks the leader for the read index, which
    /// costs a message, and then reads locally, which spreads the load. Reads are as fresh as the leader's, and fall
    /// back to the leader. Supported by NoKV and TiKV, not by TinyKV.
    Replicas,
    /// Like `Replicas`, but a replica serves reads at or below its resolved timestamp without contacting the leader
    /// (stale reads). That timestamp lags by about two seconds if the cluster has a timestamp server. Useful for `*_at`
    /// reads and long-running transactions; costs no message and works without a leader. Newer or locked keys are read
    /// as with `Replicas`, or from the leader.
    ResolvedTs,
}

impl ReadFrom {
    /// An alias of [`ReadFrom::ResolvedTs`], kept for compatibility.
    #[doc(hidden)]
    #[allow(non_upper_case_globals)]
    pub const Settled: Self = Self::ResolvedTs;
}

/// Options of a client. Start from [`Options::default`].
#[derive(Clone, Debug)]
pub struct Options {
    /// Deadline of one operation: a read, a raw write, each phase of a commit together. Default 10 s; with the
    /// default, the commit of a [`crate::Transaction`] gets [`Options::request_timeout_per_mib`] more for each MiB.
    /// Exactly 10 s is taken for the default; [`crate::Client::with_deadline`] sets a deadline that is never extended.
    pub deadline: Duration,
    /// Timeout of a request's first attempt. It doubles after each timeout, up to the deadline, so that a slow cluster
    /// gets time to respond instead of more requests. Default 1.5 s.
    pub request_timeout: Duration,
    /// Added to the timeout for each MiB of the request, which must reach the disks of a quorum. A client that times
    /// out too early resends the request while the disks are still busy with the first copy. Default 2 s.
    pub request_timeout_per_mib: Duration,
    /// How long a write waits for the lock of an active transaction before it aborts. Short, because the owner's commit
    /// would cause a write conflict anyway, and because two writers may deadlock. Default 500 ms.
    pub write_lock_wait: Duration,
    /// Grace period before the primary of a secondary lock is checked. All regions are prewritten concurrently, so a
    /// secondary may briefly exist before its primary, and on TinyKv a status check of a missing primary aborts the
    /// transaction. Default 300 ms.
    pub secondary_grace: Duration,
    /// Time to live of a small transaction's locks, in addition to its elapsed time. TinyKv has no heartbeat to extend
    /// it, so it must cover prewrite and commit across a failover. Default 6 s.
    pub lock_ttl_base: Duration,
    /// Added to the time to live for each MiB that the transaction writes. Default 2 s.
    pub lock_ttl_per_mib: Duration,
    /// Maximum time to live of locks, in addition to the transaction's elapsed time. Default 120 s.
    pub lock_ttl_max: Duration,
    /// Maximum key length in bytes. Default 64 KiB, which is the stores' limit.
    pub key_bytes_max: usize,
    /// Maximum value size in bytes. Default 4 MiB.
    pub value_bytes_max: usize,
    /// Maximum number of keys that a transaction may write. A serializable one that writes may also read as many keys
    /// and ranges. Default 100,000.
    pub transaction_keys_max: usize,
    /// Maximum bytes of keys and values that a transaction may write. A serializable one that writes may also read as
    /// many bytes of keys and range bounds. Default 64 MiB.
    pub transaction_bytes_max: usize,
    /// Maximum bytes of keys and values in one prewrite, commit or rollback request; a larger mutation is sent alone.
    /// Default 256 KiB.
    pub batch_bytes_max: usize,
    /// Maximum number of keys in one prewrite, commit or rollback request. Default 1,024.
    pub batch_keys_max: usize,
    /// Maximum number of requests that one operation has in flight. Default 32.
    pub concurrency: usize,
    /// Rows per request of a scan. Default 256.
    pub scan_page_rows: u32,
    /// Maximum number of concurrent background commits and clean-ups; beyond it the caller waits for its own. Default
    /// 256.
    pub background_max: usize,
    /// True to commit in one phase if all keys lie in one region. Default true.
    pub one_phase_commit: bool,
    /// True to use async commit otherwise: the transaction is committed, and the call returns, as soon as all its keys
    /// are locked. Default true.
    pub async_commit: bool,
    /// Maximum number of keys of an async commit, whose primary names all others; a larger transaction commits in two
    /// phases. Default 256.
    pub async_commit_keys_max: usize,
    /// Maximum size of these keys. Default 4 KiB.
    pub async_commit_key_bytes_max: usize,
    /// Transport of requests to the stores; [`crate::Client::new`] is given one and ignores this. Default
    /// [`Transport::Stream`].
    pub transport: Transport,
    /// TLS identity, for a cluster that requires TLS: `Tls::load(CertFiles::of_user(dir, "ann"))`. Connections are then
    /// encrypted, and nothing is sent to a server whose certificate fails verification. Default: none (plaintext).
    pub tls: Option<Tls>,
    /// Authentication token, for a program that has no certificate or acts on behalf of another user: the text that
    /// `nokv token create` prints, or a file that contains it (`Token::read`). Requires `tls`. Default: none.
    pub token: Option<Token>,
    /// Replica that serves reads. Default [`ReadFrom::Leader`].
    pub read_from: ReadFrom,
    /// Seed of the back-off jitter. Clients that share a seed retry in lockstep, so give each its own. Default: random.
    pub seed: u64,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            deadline: DEFAULT_DEADLINE,
            request_timeout: Duration::from_millis(1_500),
            request_timeout_per_mib: Duration::from_secs(2),
            write_lock_wait: Duration::from_millis(500),
            secondary_grace: Duration::from_millis(300),
            lock_ttl_base: Duration::from_secs(6),
            lock_ttl_per_mib: Duration::from_secs(2),
            lock_ttl_max: Duration::from_secs(120),
            key_bytes_max: Key::USER_KEY_BYTES_MAX,
            value_bytes_max: 4 << 20,
            transaction_keys_max: 100_000,
            transaction_bytes_max: 64 << 20,
            batch_bytes_max: 256 << 10,
            batch_keys_max: 1_024,
            concurrency: 32,
            scan_page_rows: 256,
            background_max: 256,
            one_phase_commit: true,
            async_commit: true,
            async_commit_keys_max: 256,
            async_commit_key_bytes_max: 4 << 10,
            transport: Transport::default(),
            tls: None,
            token: None,
            read_from: ReadFrom::default(),
            seed: rand::random(),
        }
    }
}

impl Options {
    /// What cannot be: a token is never sent in plain text, and whoever gave one would wait for its effect.
    pub(crate) fn fault(&self) -> Option<InvalidInput> {
        let is_useless = self.token.is_some() && self.tls.is_none();
        is_useless.then(|| InvalidInput::Address {
            address: "of the cluster".to_owned(),
            reason: "a token requires TLS; specify certificates (`Options::tls`)".to_owned(),
        })
    }

    /// The same options, with "no limit" as values that clocks and semaphores can hold.
    pub(crate) fn within_limits(mut self) -> Self {
        for duration in [
            &mut self.deadline,
            &mut self.request_timeout,
            &mut self.request_timeout_per_mib,
            &mut self.write_lock_wait,
            &mut self.secondary_grace,
            &mut self.lock_ttl_base,
            &mut self.lock_ttl_per_mib,
            &mut self.lock_ttl_max,
        ] {
            *duration = DURATION_MAX.min(*duration);
        }
        self.background_max = self.background_max.min(tokio::sync::Semaphore::MAX_PERMITS);
        self
    }

    /// What connections show.
    pub(crate) fn identity(&self) -> Option<Tls> {
        let tls = self.tls.clone()?;
        // It may have a token already.
        Some(if self.token.is_some() { tls.with_token(self.token.clone()) } else { tls })
    }

    /// Timeout of a request of `bytes`, unless its operation ends before.
    pub(crate) fn timeout_for(&self, bytes: usize) -> Duration {
        let kib = u32::try_from(bytes >> 10).unwrap_or(u32::MAX);
        self.request_timeout.saturating_add(self.request_timeout_per_mib.saturating_mul(kib) / 1_024)
    }

    /// Time to live in milliseconds for the locks of a transaction that writes `bytes` and began `elapsed` ago.
    ///
    /// Servers count it from the start timestamp, so the time already spent is part of it.
    pub fn lock_ttl_ms(&self, bytes: usize, elapsed: Duration) -> u64 {
        let mib = u32::try_from(bytes >> 20).unwrap_or(u32::MAX);
        let by_size = self.lock_ttl_base.saturating_add(self.lock_ttl_per_mib.saturating_mul(mib));
        let ttl = by_size.min(self.lock_ttl_max).saturating_add(elapsed);
        u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_token_without_tls_is_refused() {
        let options = Options { token: Some("nokv_1".parse().unwrap()), ..Options::default() };
        let client = crate::Client::connect_to_cluster(["127.0.0.1:1".to_owned()], options.clone());
        assert!(matches!(client.get("a").await, Err(crate::Error::InvalidInput(InvalidInput::Address { .. }))));
        assert!(crate::Client::connect_to([], "http://127.0.0.1:1", options).is_err());
    }

    #[test]
    fn a_request_is_given_time_for_its_bytes() {
        let options = Options::default();
        assert_eq!(options.timeout_for(300), options.request_timeout);
        assert_eq!(options.timeout_for(512 << 10), options.request_timeout + options.request_timeout_per_mib / 2);
    }

    #[test]
    fn time_to_live_grows_with_size_and_age_up_to_a_bound() {
        let options = Options::default();
        assert_eq!(options.lock_ttl_ms(100, Duration::ZERO), 6_000);
        assert_eq!(options.lock_ttl_ms(3 << 20, Duration::ZERO), 12_000);
        assert_eq!(options.lock_ttl_ms(usize::MAX, Duration::from_secs(7)), 127_000);
    }
}
