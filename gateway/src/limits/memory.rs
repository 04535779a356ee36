//! Memory that all requests of a process share, and the part of it that one request or connection holds.
//!
//! ```text
//!   Held, Held, … ──▶ Account (of a request, or of a connection's input) ──▶ Pool (of the process)
//! ```
//!
//! Invariants: the first [`FREE_BYTES`] of an account never wait, so small requests are served while the pool is full.
//! One account at a time may overdraw the pool, so accounts that each hold a part cannot wait for each other in a
//! circle. So a pool has at most its size plus what that one account holds. [`Held::set_unchecked`] can exceed that;
//! from one and a half times the size on, no account may begin to overdraw.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

/// Bytes of an account that are not taken from its pool.
pub(crate) const FREE_BYTES: usize = 64 << 10;

/// Memory for one purpose.
#[derive(Debug)]
pub(crate) struct Pool {
    bytes_max: AtomicUsize,
    used: Mutex<Used>,
    released: Notify,
}

/// What a pool has lent.
#[derive(Debug)]
struct Used {
    bytes: usize,
    /// The account that may exceed the size of the pool.
    overdrawn_by: Option<usize>,
}

/// The memory of one request or connection.
#[derive(Debug)]
pub(crate) struct Account {
    pool: &'static Pool,
    bytes: Mutex<usize>,
    /// Those of its bytes that are held by [`Held::exempt`] parts.
    exempt_bytes: AtomicUsize,
}

/// Bytes of an account, until this is dropped.
#[derive(Debug)]
pub(crate) struct Held {
    account: Arc<Account>,
    bytes: usize,
    is_exempt: bool,
}

impl Pool {
    pub(crate) const fn new(bytes_max: usize) -> Self {
        let used = Mutex::new(Used { bytes: 0, overdrawn_by: None });
        Self { bytes_max: AtomicUsize::new(bytes_max), used, released: Notify::const_new() }
    }

    pub(crate) fn bytes_max(&self) -> usize {
        self.bytes_max.load(Ordering::Relaxed)
    }

    /// Lowers its size.
    pub(crate) fn shrink(&self, bytes_max: usize) {
        self.bytes_max.fetch_min(bytes_max, Ordering::Relaxed);
    }

    /// A new account that holds nothing.
    pub(crate) fn open(&'static self) -> Held {
        let account = Account { pool: self, bytes: Mutex::new(0), exempt_bytes: AtomicUsize::new(0) };
        Held { account: Arc::new(account), bytes: 0, is_exempt: false }
    }

    /// Changes what an account has borrowed from `before` to `after`.
    fn change(&self, account: usize, before: usize, after: usize, is_forced: bool) -> bool {
        let (mut used, bytes_max) = (self.used.lock(), self.bytes_max());
        let (total, is_own) = (used.bytes - before + after, used.overdrawn_by == Some(account));
        if total <= bytes_max || (is_own && after == 0) {
            used.overdrawn_by = None;
        } else if after > before && !is_own {
            if used.overdrawn_by.is_none() && used.bytes <= bytes_max + bytes_max / 2 {
                used.overdrawn_by = Some(account);
            } else if !is_forced {
                return false;
            }
        }
        used.bytes = total;
        if after < before && used.overdrawn_by.is_none() {
            self.released.notify_waiters();
        }
        true
    }
}

impl Account {
    /// Replaces `old` bytes of the account by `new` ones; false if the pool has no room and `is_forced` is not set.
    fn change(&self, old: usize, new: usize, is_forced: bool) -> bool {
        let mut own = self.bytes.lock();
        let bytes = *own - old + new;
        let (before, after) = (own.saturating_sub(FREE_BYTES), bytes.saturating_sub(FREE_BYTES));
        let is_changed = before == after || self.pool.change(self.id(), before, after, is_forced);
        if is_changed {
            *own = bytes;
        }
        is_changed
    }

    /// Unique as long as the account holds memory.
    fn id(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }
}

impl Held {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Bytes of the whole account, without its exempt parts.
    pub(crate) fn account_bytes(&self) -> usize {
        self.account.bytes.lock().saturating_sub(self.account.exempt_bytes.load(Ordering::Relaxed))
    }

    /// An empty part of the same account, for memory that has a limit of its own. Only the pool counts it.
    pub(crate) fn exempt(self) -> Self {
        Self { account: self.account.clone(), bytes: 0, is_exempt: true }
    }

    /// Moves up to `bytes` to a new part of the same account.
    pub(crate) fn split(&mut self, bytes: usize) -> Self {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        Self { account: self.account.clone(), bytes, is_exempt: self.is_exempt }
    }

    /// Takes over another part of the same account.
    pub(crate) fn merge(&mut self, mut other: Self) {
        debug_assert!(Arc::ptr_eq(&self.account, &other.account) && self.is_exempt == other.is_exempt);
        self.bytes += std::mem::take(&mut other.bytes);
    }

    /// Changes its size; false if the pool has no room.
    pub(crate) fn try_set(&mut self, bytes: usize) -> bool {
        self.change(bytes, false)
    }

    /// Changes its size even if the pool is full: for memory that is in use already and cannot be given up.
    pub(crate) fn set_unchecked(&mut self, bytes: usize) {
        self.change(bytes, true);
    }

    /// Changes its size as soon as the pool has room; false if it has none within `wait_max`.
    pub(crate) async fn set(&mut self, bytes: usize, wait_max: Duration) -> bool {
        if self.try_set(bytes) {
            return true;
        }
        let pool = self.account.pool;
        let waiting = async {
            loop {
                let released = pool.released.notified();
                if self.try_set(bytes) {
                    return;
                }
                released.await;
            }
        };
        Box::pin(timeout(wait_max, waiting)).await.is_ok()
    }

    fn change(&mut self, bytes: usize, is_forced: bool) -> bool {
        let is_changed = bytes == self.bytes || self.account.change(self.bytes, bytes, is_forced);
        if is_changed {
            if self.is_exempt {
                self.account.exempt_bytes.fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
            }
            self.bytes = bytes;
        }
        is_changed
    }

    /// The same data, which keeps this until its last clone or slice is dropped.
    pub(crate) fn attach(self, data: Bytes) -> Bytes {
        struct Counted {
            data: Bytes,
            _held: Held,
        }
        impl AsRef<[u8]> for Counted {
            fn as_ref(&self) -> &[u8] {
                &self.data
            }
        }
        Bytes::from_owner(Counted { data, _held: self })
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.set_unchecked(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Accounts grow and shrink at random.
    #[test]
    fn a_pool_stays_within_its_size_and_one_account_and_never_blocks_all() {
        static POOL: Pool = Pool::new(8 * MIB);
        let mut random = fastrand::Rng::with_seed(7);
        let mut accounts: Vec<Held> = (0..10).map(|_| POOL.open()).collect();
        let mut refused = 0;
        for _ in 0..20_000 {
            let bytes = [0, random.usize(..=FREE_BYTES), random.usize(..6 * MIB)][random.usize(..3)];
            let held = &mut accounts[random.usize(..10)];
            let must_succeed = bytes <= FREE_BYTES.max(held.bytes());
            if !held.try_set(bytes) {
                assert!(!must_succeed);
                refused += 1;
                let overdrawn = accounts.iter().filter(|held| POOL.used.lock().overdrawn_by == Some(held.account.id()));
                let overdrawn: Vec<usize> = overdrawn.map(Held::bytes).collect();
                assert!(matches!(overdrawn[..], [bytes] if bytes > FREE_BYTES), "{overdrawn:?}");
            }
            let lent: usize = accounts.iter().map(|held| held.bytes().saturating_sub(FREE_BYTES)).sum();
            assert_eq!(POOL.used.lock().bytes, lent);
            assert!(lent <= (8 + 6) * MIB, "{lent}");
        }
        assert!(refused > 100, "{refused}");
        drop(accounts);
        assert!(matches!(*POOL.used.lock(), Used { bytes: 0, overdrawn_by: None }));
    }

    #[tokio::test(start_paused = true)]
    async fn memory_is_released_with_the_last_slice_of_its_data() {
        static POOL: Pool = Pool::new(MIB);
        let (mut first, mut second) = (POOL.open(), POOL.open());
        assert!(first.try_set(2 * MIB));
        let slice = first.attach("value".into()).slice(1..);
        assert!(!second.set(MIB, Duration::from_secs(5)).await);
        tokio::spawn(async move { drop(slice) });
        assert!(second.set(MIB, Duration::from_secs(5)).await);
    }
}
