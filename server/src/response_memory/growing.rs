//! Accounts for a response that is built in steps. Everything that the response holds is counted: keys and values,
//! locks with all the keys that they name, and regions.

use std::sync::Arc;

use bytes::Bytes;
use nokv_raftstore::RegionError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

use super::connection::Count;
use super::current::{count_body, current, has_room};
use super::{CONTENT_BYTES_MAX, COUNTED_BYTES_MIN, State};

/// The approximate memory overhead of one part (a pair, a lock or a region) beyond its keys and values: the internal
/// struct, the protobuf struct, and their allocations.
const PART_BYTES: usize = 256;

/// Above this size, a response for a client in this process must acquire [`IN_PROCESS_TURN`].
const IN_PROCESS_BYTES_MAX: usize = 1 << 20;

/// While the process is close to its memory limit, a response that grows beyond this size is rejected.
const SMALL_BYTES_MAX: usize = 1 << 20;

/// The error for a request that is rejected because the process is close to its memory limit.
pub(crate) fn memory_is_short() -> RegionError {
    RegionError::ServerIsBusy { reason: "this store is close to its memory limit".to_owned(), backoff_ms: 100 }
}

thread_local! {
    /// A client in this process has no connection to charge, and accounts for a response only when the response is
    /// complete. So each thread builds only one large response at a time for such clients.
    static IN_PROCESS_TURN: Arc<Semaphore> = Arc::new(Semaphore::new(1));
}

/// Accounts for the memory of a response while it is being built.
#[derive(Debug)]
pub(crate) struct Growing {
    /// The bytes of keys and values, which approximate the encoded size of the response.
    bytes: usize,
    bytes_max: usize,
    /// True if the response may exceed [`CONTENT_BYTES_MAX`].
    may_be_large: bool,
    /// True if the response must not grow beyond [`SMALL_BYTES_MAX`].
    stays_small: bool,
    /// The total memory of the response, in bytes.
    memory: usize,
    count: Option<Count>,
    /// Set if this response holds the permit to exceed the shared limit.
    beyond: Option<OwnedSemaphorePermit>,
}

/// The response would exceed a size limit. The field is that limit, in bytes.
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

    /// Allows a large response, because a scan may return a whole region. No other response may be large, because a
    /// small request can name one large value thousands of times.
    pub(crate) fn of_scan(self) -> Self {
        Self { may_be_large: true, ..self }
    }

    /// If `is_memory_short`, makes the response fail when it becomes large.
    pub(crate) fn small_if(self, is_memory_short: bool) -> Self {
        Self { stays_small: is_memory_short, ..self }
    }

    fn must_stop(&self) -> bool {
        self.stays_small && self.memory > SMALL_BYTES_MAX
    }

    /// Waits until memory is available for the next step. Call this method before each step.
    ///
    /// # Errors
    /// [`RegionError::ServerIsBusy`] if other clients hold the response memory, or the process is short of memory.
    pub(crate) async fn room(&mut self) -> Result<(), RegionError> {
        if self.must_stop() {
            return Err(memory_is_short());
        }
        let first = self.memory == 0;
        if self.beyond.is_none() && !has_room(first) {
            // The box keeps this rare path out of the future of every read.
            self.beyond = Box::pin(wait(first)).await?;
        } else if self.beyond.is_none() && self.count.is_none() && self.memory > IN_PROCESS_BYTES_MAX {
            self.beyond = Box::pin(IN_PROCESS_TURN.with(Arc::clone).acquire_owned()).await.ok();
        }
        Ok(())
    }

    /// Moves the account out, for a thread that has no current connection. The caller must put the account back.
    pub(crate) fn for_other_thread(&mut self) -> Self {
        if self.count.is_none() {
            self.count = current().map(|connection| Count::new(connection, State::Unfinished));
        }
        std::mem::replace(self, Self::new(0))
    }

    /// Like [`Growing::room`], for a thread that must not wait. Returns true if memory is available now.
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

    /// Releases the permit to exceed the limit, because this response holds no data and is about to wait.
    pub(crate) fn release_room(&mut self) {
        self.beyond = None;
    }

    /// Counts the result of a step: a number of `parts`, whose keys and values have `bytes` in total.
    ///
    /// # Errors
    /// [`TooLarge`] if the response exceeds a limit.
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

    /// Completes the response. Its memory stays charged for as long as `part`, one of its keys or values, exists.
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

/// Attaches `count` to `bytes`. The charge is released when the last reference to the bytes is dropped.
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
