//! The deadline and the byte budget of a request, for all protocols.
//!
//! ```text
//!   Budget::run ─▶ the request's task ─┬─ every response of the cluster ─▶ Reads ─┐
//!                                      ├─ what it builds ────────────────▶ grow ──┼─▶ served │ waits │ refused
//!                                      └─ loops that do not read ────────▶ check ─┘
//! ```
//!
//! The budget belongs to the task, and the cluster's client consults it, so no command can read past it. It counts what
//! a request holds, not what it has read: the count travels with the data, and ends when that is dropped or sent.
//!
//! A commit is never interrupted: both limits fail reads and replies only, before anything is written.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nokv_client::{Error, ErrorCode, ReadLimit, Result};
use nokv_proto::errors::tag;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::memory::{FREE_BYTES, Held, Pool};

/// Default of the bytes that one request holds: twice what a Redis command may read of collections, or a transaction
/// may write.
const BYTES_MAX: usize = 128 << 20;
/// Default of the time from the first read of a request to its last.
const TIME_MAX: Duration = Duration::from_secs(60);
/// Time that a request waits for memory: less than the deadline of the read that waits.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// Smaller keys and values are not counted. The limits on the number of keys and elements bound them.
const COUNTED_BYTES_MIN: usize = 64;
/// Bytes of a request's first responses that are counted as a whole until it ends, and not value by value. The pool
/// would not count them in an unsent reply either.
const FIRST_BYTES_MAX: usize = FREE_BYTES / 4;
/// The `address` of the errors that are made here.
pub(crate) const GATEWAY: &str = "this client";
/// The `operation` of [`no_memory`].
const WAITING: &str = "waiting for memory";

/// What requests have read or built, including replies that are not sent yet, and the memory of scripts.
pub(crate) static DATA: Pool = Pool::new(128 << 20);
/// What clients have sent and the gateway has not executed yet. It is a pool of its own, because executing a request
/// frees its input and must not wait for that memory.
pub(crate) static INPUT: Pool = Pool::new(128 << 20);

/// What [`limit_requests`] has set.
static GIVEN_BYTES_MAX: OnceLock<usize> = OnceLock::new();
static GIVEN_TIME_MAX: OnceLock<Duration> = OnceLock::new();

/// The error for a client whose request cannot be received.
pub(crate) const NO_INPUT_MEMORY: &str = "the gateway has no memory for the request while it receives others; retry";

/// Lowers each of the two memory pools that the gateways of this process share to `pool_bytes`, and the memory of one
/// request to twice that, unless it has been set.
pub fn limit_memory(pool_bytes: usize) {
    DATA.shrink(pool_bytes);
    INPUT.shrink(pool_bytes);
}

/// Sets the memory of one request and the time for its reads, for all gateways of this process. Each can be set once.
pub fn limit_requests(bytes_max: Option<usize>, time_max: Option<Duration>) {
    if let Some(bytes_max) = bytes_max {
        GIVEN_BYTES_MAX.get_or_init(|| bytes_max);
    }
    if let Some(time_max) = time_max {
        GIVEN_TIME_MAX.get_or_init(|| time_max);
    }
}

fn request_bytes_max() -> usize {
    GIVEN_BYTES_MAX.get().copied().unwrap_or_else(|| BYTES_MAX.min(2 * DATA.bytes_max()))
}

tokio::task_local! {
    static CURRENT: Arc<Budget>;
}

/// The limits of one request.
#[derive(Debug)]
pub(crate) struct Budget {
    bytes_max: usize,
    time_max: Duration,
    /// Whether it waits while other requests leave no memory.
    waits: bool,
    began: OnceLock<Instant>,
    /// Memory that was waited for and is not used yet.
    reserved: Mutex<Held>,
    /// See [`FIRST_BYTES_MAX`].
    first: Mutex<Option<Held>>,
}

impl Budget {
    /// The budget of an ordinary request.
    pub(crate) fn new() -> Self {
        let (began, reserved) = (OnceLock::new(), Mutex::new(DATA.open()));
        let time_max = GIVEN_TIME_MAX.get().copied().unwrap_or(TIME_MAX);
        Self { bytes_max: request_bytes_max(), time_max, waits: true, began, reserved, first: Mutex::default() }
    }

    /// The budget of several clients' requests that run together. Instead of waiting for memory it is exceeded, and
    /// each request is to run by itself: a small one must not wait for a large one.
    pub(crate) fn of_batch() -> Self {
        Self { waits: false, ..Self::new() }
    }

    /// The budget of a request that writes any amount of data in many transactions: a load, a flush, a deletion.
    pub(crate) fn without_deadline() -> Self {
        Self { time_max: Duration::MAX, ..Self::new() }
    }

    /// The same with a lower limit of bytes.
    pub(crate) fn at_most(self, bytes_max: usize) -> Self {
        Self { bytes_max: bytes_max.min(self.bytes_max), ..self }
    }

    /// Runs a request. Tasks that it spawns need budgets of their own.
    pub(crate) fn run<F: Future>(self, request: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(Arc::new(self), request)
    }

    /// Fails if the deadline of the current request has passed.
    pub(crate) fn check() -> Result<()> {
        CURRENT.try_with(|budget| budget.check_time()).unwrap_or(Ok(()))
    }

    /// An empty part of the current request's memory, for [`Budget::grow`].
    pub(crate) fn held() -> Held {
        CURRENT.try_with(|budget| budget.reserved.lock().split(0)).unwrap_or_else(|_| DATA.open())
    }

    /// Adds memory that the current request has built. Waits while other requests leave no room.
    pub(crate) async fn grow(held: &mut Held, bytes: usize) -> Result<()> {
        if bytes == 0 {
            return Ok(());
        }
        CURRENT.try_with(|budget| budget.check_size(held, bytes)).unwrap_or(Ok(()))?;
        let total = held.bytes() + bytes;
        if held.try_set(total) {
            return Ok(());
        }
        if CURRENT.try_with(|budget| !budget.waits).unwrap_or(false) {
            return Err(over_budget());
        }
        if held.set(total, WAIT_MAX).await { Ok(()) } else { Err(no_memory(WAIT_MAX)) }
    }

    fn check_time(&self) -> Result<()> {
        let now = Instant::now();
        let waited = now.duration_since(*self.began.get_or_init(|| now));
        if waited < self.time_max {
            return Ok(());
        }
        let last = "the gateway's time limit was reached; request less data at a time".to_owned();
        Err(Error::Unavailable { operation: "request", waited, last })
    }

    fn check_size(&self, held: &Held, more: usize) -> Result<()> {
        if held.account_bytes() + more > self.bytes_max { Err(over_budget()) } else { Ok(()) }
    }

    fn hold(&self, bytes: usize, parts: &mut dyn Iterator<Item = &mut Bytes>) -> Result<bool> {
        self.check_time()?;
        if bytes < COUNTED_BYTES_MIN {
            return Ok(true);
        }
        let mut held = self.reserved.lock().split(bytes);
        self.check_size(&held, bytes - held.bytes())?;
        if !held.try_set(bytes) {
            return Ok(false);
        }
        let mut first = self.first.lock();
        if first.as_ref().map_or(0, Held::bytes) + bytes <= FIRST_BYTES_MAX {
            first.take().into_iter().for_each(|earlier| held.merge(earlier));
            *first = Some(held);
            return Ok(true);
        }
        for part in parts.filter(|part| part.len() >= COUNTED_BYTES_MIN) {
            *part = held.split(part.len()).attach(std::mem::take(part));
        }
        Ok(true)
    }
}

/// Subjects the reads of a client to the budget of the task that makes them.
pub(crate) struct Reads;

impl ReadLimit for Reads {
    fn hold(&self, bytes: usize, parts: &mut dyn Iterator<Item = &mut Bytes>) -> Result<bool> {
        CURRENT.try_with(|budget| budget.hold(bytes, parts)).unwrap_or(Ok(true))
    }

    fn reserve(&self, bytes: usize) -> BoxFuture<'static, Result<()>> {
        async move {
            let mut held = Budget::held();
            Budget::grow(&mut held, bytes).await?;
            // Without a budget nothing waits.
            let _ = CURRENT.try_with(|budget| budget.reserved.lock().merge(held));
            Ok(())
        }
        .boxed()
    }
}

/// The error of a request that exceeds its byte budget.
pub(crate) fn over_budget() -> Error {
    let advice = "request less data at a time, by splitting it into requests with fewer keys";
    let text = format!("the request needs more than {} MiB of memory: {advice}", request_bytes_max() >> 20);
    Error::Refused { address: GATEWAY.to_owned(), reason: tag(ErrorCode::InvalidInput, text) }
}

/// True for [`over_budget`]. Nothing was written, and a smaller request may succeed.
pub(crate) fn is_over_budget(error: &Error) -> bool {
    matches!(error, Error::Refused { address, .. } if address == GATEWAY) && error.code() == ErrorCode::InvalidInput
}

/// The error of a request that has waited for memory in vain.
pub(crate) fn no_memory(waited: Duration) -> Error {
    let last = "other requests and unread replies use the gateway's memory; retry".to_owned();
    Error::Unavailable { operation: WAITING, waited, last }
}

/// True for [`no_memory`]. Nothing was written.
pub(crate) fn is_no_memory(error: &Error) -> bool {
    matches!(error, Error::Unavailable { operation: WAITING, .. })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn budget(pool: &'static Pool) -> Budget {
        Budget { bytes_max: 4 * MIB, reserved: Mutex::new(pool.open()), ..Budget::new() }
    }

    /// Reads a value as the client does.
    async fn read(bytes: usize) -> Result<Bytes> {
        let mut value = Bytes::from(vec![7; bytes]);
        while !Reads.hold(bytes, &mut std::iter::once(&mut value))? {
            Reads.reserve(bytes).await?;
        }
        Ok(value)
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_may_read_any_amount_and_hold_a_limited_one() {
        static POOL: Pool = Pool::new(MIB);
        let request = async {
            for _ in 0..10 {
                read(3 * MIB).await.unwrap();
            }
            let _kept = read(3 * MIB).await.unwrap();
            assert!(is_over_budget(&read(2 * MIB).await.unwrap_err()));
            assert!(is_over_budget(&Budget::grow(&mut Budget::held(), 2 * MIB).await.unwrap_err()));
        };
        budget(&POOL).run(request).await;
        assert_eq!(over_budget().to_string().split(':').next(), Some("the request needs more than 128 MiB of memory"));
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_small_responses_are_counted_until_the_request_ends() {
        static POOL: Pool = Pool::new(MIB);
        let request = async {
            let (account, mut kept) = (Budget::held(), Vec::new());
            for count in 1..=100 {
                kept.push(read(1 << 10).await.unwrap());
                assert_eq!(account.account_bytes(), count << 10);
            }
            drop(kept);
            assert_eq!(account.account_bytes(), FIRST_BYTES_MAX);
            account
        };
        let account = budget(&POOL).run(request).await;
        assert_eq!(account.account_bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn an_unsent_reply_delays_large_requests_only() {
        static POOL: Pool = Pool::new(MIB);
        let unsent = budget(&POOL).run(read(3 * MIB)).await.unwrap();
        budget(&POOL).run(read(1_000)).await.unwrap();
        assert_eq!(budget(&POOL).run(read(MIB)).await.unwrap_err().code(), ErrorCode::Unavailable);
        assert!(is_over_budget(&Budget { waits: false, ..budget(&POOL) }.run(read(MIB)).await.unwrap_err()));
        tokio::spawn(async move { drop(unsent) });
        assert_eq!(budget(&POOL).run(read(4 * MIB)).await.unwrap().len(), 4 * MIB);
    }

    #[tokio::test(start_paused = true)]
    async fn reads_fail_after_the_deadline() {
        let slow = || async {
            read(1).await.unwrap();
            tokio::time::advance(TIME_MAX).await;
            [read(1).await.map(drop), Budget::check()].map(|result| result.map_err(|error| error.code()))
        };
        assert_eq!(Budget::new().run(slow()).await, [Err(ErrorCode::Unavailable); 2]);
        assert_eq!(Budget::without_deadline().run(slow()).await, [Ok(()); 2]);
    }
}
