//! Work that may wait for the disk, on a thread that serves no requests.
//! The simulator has only one thread, and does the work at once.

use std::cell::Cell;

use futures_util::future::Either;
use tokio::task::JoinError;

thread_local! {
    static IS_INLINE: Cell<bool> = const { Cell::new(false) };
}

/// Has this thread do such work itself from now on.
pub fn run_inline() {
    IS_INLINE.set(true);
}

/// Starts `work`. It continues if the future is dropped.
pub fn run<T, F>(work: F) -> impl Future<Output = Result<T, JoinError>> + Send
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    if IS_INLINE.get() {
        Either::Left(std::future::ready(Ok(work())))
    } else {
        Either::Right(tokio::task::spawn_blocking(work))
    }
}
