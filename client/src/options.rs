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
    /// Many requests on a stream ([`crate::StreamRpc`]): several times as many a second, and less waiting under load. A
    /// store without streams is asked by unary calls.
    #[default]
    Stream,
}

/// Replica that serves reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadFrom {
    /// The leader of the keys' region, under its lease.
    #[default]
    Leader,
    /// All replicas in turn, learners too: they ask the leader for the read index, which costs a message, and read by
    /// themselves, which spreads the work. Just as fresh. Where one cannot, the leader is asked. For NoKV's and TiKV's
    /// servers; TinyKV's do not support it.
    Replicas,
    /// The same, but a replica serves reads at or below its resolved timestamp by itself, where nothing can change any
    /// more: about two seconds after it happened, if the cluster has a timestamp server. For `*_at` reads, and for
    /// transactions that have been going on for a while; costs no message, and works without a leader. Newer or locked
    /// keys are read as with `Replicas`, or from the leader.
    ResolvedTs,
}

impl ReadFrom {
    /// The first name of [`ReadFrom::ResolvedTs`], for programs that use it.
    #[doc(hidden)]
    #[allow(non_upper_case_globals)]
    pub const Settled: Self = Self::ResolvedTs;
}

/// Options of a client. Take [`Options::default`] and change what you must.
#[derive(Clone, Debug)]
pub struct Options {
    /// Deadline of one operation: a read, a raw write, each phase of a commit together. Default 10 s; with the
    /// default, the commit of a [`crate::Transaction`] gets [`Options::request_timeout_per_mib`] more for each MiB.
    pub deadline: Duration,
    /// Timeout of the first try of a request. After a timeout the next try waits twice as long, up to four times, so
    /// that a slow cluster gets the time to respond and not only more requests. Default 1.5 s.
    pub request_timeout: Duration,
    /// Added to the timeout for each MiB of the request, which takes its time to the disks of a quorum. A client that
    /// gives up too early sends all of it again, and keeps the disks busy with the first copy. Default 2 s.
    pub request_timeout_per_mib: Duration,
    /// Time that a write waits for a lock whose owner is alive before its transaction is aborted. Short, because the
    /// owner's commit would be a conflict anyway, and because two writers may wait for each other. Default 500 ms.
    pub write_lock_wait: Duration,
    /// Time that a lock on a secondary is left alone before its primary is asked for the status. All regions are
    /// prewritten at once, so for a moment a secondary may be there before its primary, and to ask TinyKv about a
    /// missing primary is to abort its transaction. Default 300 ms.
    pub secondary_grace: Duration,
    /// Time to live of the locks of a small transaction, beyond the time it took so far. TinyKv has no heartbeat to
    /// prolong it: it must cover prewrite and commit through a failover. Default 6 s.
    pub lock_ttl_base: Duration,
    /// Added to the time to live for each MiB that the transaction writes. Default 2 s.
    pub lock_ttl_per_mib: Duration,
    /// The longest time to live, beyond the time the transaction took so far. Default 120 s.
    pub lock_ttl_max: Duration,
    /// Longest key in bytes. Default 64 KiB, which is the most that stores take.
    pub key_bytes_max: usize,
    /// Largest value in bytes. Default 4 MiB.
    pub value_bytes_max: usize,
    /// Most keys one transaction may write. Default 100,000.
    pub transaction_keys_max: usize,
    /// Most bytes of keys and values one transaction may write. Default 64 MiB.
    pub transaction_bytes_max: usize,
    /// Keys and values in one prewrite, commit or rollback request; a single larger mutation goes alone.
    /// Default 256 KiB.
    pub batch_bytes_max: usize,
    /// Keys in one prewrite, commit or rollback request. Default 1,024.
    pub batch_keys_max: usize,
    /// Maximum number of requests that one operation has in flight. Default 32.
    pub concurrency: usize,
    /// Rows per request of a scan. Default 256.
    pub scan_page_rows: u32,
    /// Commits and clean-ups that may run in the background at once; beyond it the caller waits for its own.
    /// Default 256.
    pub background_max: usize,
    /// True to commit in one phase if all keys lie in one region. Default true.
    pub one_phase_commit: bool,
    /// True to use async commit else: the transaction is committed as soon as all its keys are locked, and the caller
    /// gets the result then. Default true.
    pub async_commit: bool,
    /// Maximum number of keys of an async commit, whose primary names all others; a larger transaction commits in two
    /// phases. Default 256.
    pub async_commit_keys_max: usize,
    /// Maximum size of these keys. Default 4 KiB.
    pub async_commit_key_bytes_max: usize,
    /// Transport of requests to the stores; [`crate::Client::new`] is given one and ignores this. Default
    /// [`Transport::Stream`].
    pub transport: Transport,
    /// Identity, for a cluster that requires TLS: `Tls::load(CertFiles::of_user(dir, "ann"))`. Connections are
    /// encrypted then, and nothing is sent to whom the certificates do not vouch for. Default: none, plain connections.
    pub tls: Option<Tls>,
    /// Token of the user who asks, for a program that has no certificate of its own, or acts for somebody else: the
    /// text that `nokv token create` prints, or a file with it (`Token::read`). It is sent by encrypted connections
    /// only, so it goes with `tls`. Default: none.
    pub token: Option<Token>,
    /// Replica that serves reads. Default [`ReadFrom::Leader`].
    pub read_from: ReadFrom,
    /// Seed of the jitter in waiting times. Clients that share a seed move in step: give each its own.
    /// Default: from the system's random source.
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
