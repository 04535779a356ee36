//! A response that is put together, step by step. It counts whatever the response holds: keys and values, locks with
//! all the keys that they name, regions.

use std::sync::Arc;

use bytes::Bytes;
use nokv_raftstore::RegionError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

use super::connection::Count;
use super::current::{count_body, current, has_room};
use super::{CONTENT_BYTES_MAX, COUNTED_BYTES_MIN, State};

/// What one part (a pair, a lock, a region) takes in memory besides the bytes of its keys and values, about: itself, in
/// our words and in the wire's, and an allocation for each of them.
const PART_BYTES: usize = 256;

/// Memory from which a response for a client in this process waits for its turn.
const IN_PROCESS_BYTES_MAX: usize = 1 << 20;

/// Memory beyond which a response is given up while the process is close to its memory limit.
const SMALL_BYTES_MAX: usize = 1 << 20;

/// The error for what is rejected while the process is close to its memory limit.
pub(crate) fn memory_is_short() -> RegionError {
    RegionError::ServerIsBusy { reason: "this store is close to its memory limit".to_owned(), backoff_ms: 100 }
}

thread_local! {
    /// Such a client has no connection to be counted at, and counts a response itself once it is complete. So each
    /// thread builds one large response at a time for it.
    static IN_PROCESS_TURN: Arc<Semaphore> = Arc::new(Semaphore::new(1));
}

/// Accounts for the memory of a response while it is being built.
#[derive(Debug)]
pub(crate) struct Growing {
    /// Keys and values, which is about what the response has on the wire.
    bytes: usize,
    bytes_max: usize,
    /// Whether it may exceed [`CONTENT_BYTES_MAX`].
    may_be_large: bool,
    /// Whether it must not grow beyond [`SMALL_BYTES_MAX`].
    stays_small: bool,
    /// All that it takes.
    memory: usize,
    count: Option<Count>,
    /// It is the one that goes beyond the bound.
    beyond: Option<OwnedSemaphorePermit>,
}

/// The response would be larger than a response may be; the number is the bound that it met, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the response would exceed the limit of {0} bytes; request less data at a time")]
pub(crate) struct TooLarge(pub(crate) usize);

impl From<TooLarge> for Status {
    fn from(error: TooLarge) -> Self {
        Self::resource_exhausted(error.to_string())
    }
}

impl Growing {
    /// A response that may have `bytes_max` of keys and values.
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes: 0, bytes_max, may_be_large: false, stays_small: false, memory: 0, count: None, beyond: None }
    }

    /// The response of a scan, which may hold a whole region. No other may: a small request can name one large value
    /// thousands of times.
    pub(crate) fn of_scan(self) -> Self {
        Self { may_be_large: true, ..self }
    }

    /// A response that is given up when it becomes large, if `is_memory_short`.
    pub(crate) fn small_if(self, is_memory_short: bool) -> Self {
        Self { stays_small: is_memory_short, ..self }
    }

    fn must_stop(&self) -> bool {
        self.stays_small && self.memory > SMALL_BYTES_MAX
    }

    /// Waits until there is room for the next step; to be called before each.
    ///
    /// # Errors
    /// [`RegionError::ServerIsBusy`]: other clients leave no room, or memory is short.
    pub(crate) async fn room(&mut self) -> Result<(), RegionError> {
        if self.must_stop() {
            return Err(memory_is_short());
        }
        let first = self.memory == 0;
        if self.beyond.is_none() && !has_room(first) {
            // Seldom; in a box, so that reads pay nothing for it.
            self.beyond = Box::pin(wait(first)).await?;
        } else if self.beyond.is_none() && self.count.is_none() && self.memory > IN_PROCESS_BYTES_MAX {
            self.beyond = Box::pin(IN_PROCESS_TURN.with(Arc::clone).acquire_owned()).await.ok();
        }
        Ok(())
    }

    /// Takes the response to a thread that does not know its connection; put it back afterwards.
    pub(crate) fn for_other_thread(&mut self) -> Self {
        if self.count.is_none() {
            self.count = current().map(|connection| Count::new(connection, State::Unfinished));
        }
        std::mem::replace(self, Self::new(0))
    }

    /// As [`Growing::room`] on such a thread, which must not wait: whether there is room now.
    pub(crate) fn try_room(&mut self) -> bool {
        if self.must_stop() {
            return false;
        }
        if self.beyond.is_some() {
            return true;
        }
        let Some(connection) = self.count.as_ref().map(Count::connection) else {
            return self.memory <= IN_PROCESS_BYTES_MAX;
        };
        if connection.has_room(self.memory == 0) {
            return true;
        }
        self.beyond = connection.try_beyond();
        self.beyond.is_some()
    }

    /// Lets another response go beyond the bound, because this one holds nothing and is about to wait.
    pub(crate) fn release_room(&mut self) {
        self.beyond = None;
    }

    /// Counts what a step has found: so many `parts`, whose keys and values have `bytes`.
    ///
    /// # Errors
    /// [`TooLarge`]: the response cannot be given.
    pub(crate) fn add(&mut self, parts: usize, bytes: usize) -> Result<(), TooLarge> {
        self.bytes += bytes;
        if self.bytes > self.bytes_max {
            return Err(TooLarge(self.bytes_max));
        }
        self.memory += parts * PART_BYTES + bytes;
        if self.memory < COUNTED_BYTES_MIN {
            return Ok(());
        }
        if self.count.is_none() {
            self.count = current().map(|connection| Count::new(connection, State::Unfinished));
        }
        // Without a connection the client is NoKV's own, in this process.
        let (bytes_max, memory_max) =
            self.count.as_ref().map_or((CONTENT_BYTES_MAX, usize::MAX), |count| count.bytes_max(self.may_be_large));
        if let Some(count) = &mut self.count {
            count.set(self.memory);
        }
        if self.bytes > bytes_max {
            return Err(TooLarge(bytes_max));
        }
        if self.memory > memory_max { Err(TooLarge(memory_max)) } else { Ok(()) }
    }

    /// Bytes of keys and values so far.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The response is whole, and `part` is one of its keys or values: as long as that exists the response's memory
    /// counts.
    pub(crate) fn finish(self, part: Option<&mut Bytes>) {
        if let (Some(count), Some(part)) = (self.count, part) {
            count_body();
            *part = counted(std::mem::take(part), count.whole());
        }
    }
}

async fn wait(first: bool) -> Result<Option<OwnedSemaphorePermit>, RegionError> {
    match current() {
        Some(connection) => connection.room(first).await,
        None => Ok(None),
    }
}

/// The same bytes, which are counted until the last of them is dropped.
pub(super) fn counted(bytes: Bytes, count: Count) -> Bytes {
    struct Counted {
        bytes: Bytes,
        _count: Count,
    }
    impl AsRef<[u8]> for Counted {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    Bytes::from_owner(Counted { bytes, _count: count })
}
