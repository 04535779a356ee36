//! Handshakes run on threads of their own. Each costs as much as many requests, and callers reconnect when requests
//! are late, so on the request threads they would keep an overload going after its cause has gone.

use std::io;
use std::thread::available_parallelism;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;

const CORES_PER_THREAD: usize = 4;
const THREADS_MAX: usize = 4;

/// It has neither timers nor sockets: those stay with the caller's runtime. After a failure, the next call tries again.
fn threads() -> io::Result<Handle> {
    static THREADS: Mutex<Option<Runtime>> = Mutex::new(None);
    let mut started = THREADS.lock();
    if let Some(runtime) = &*started {
        return Ok(runtime.handle().clone());
    }
    let threads = available_parallelism().map_or(1, |cores| cores.get().div_ceil(CORES_PER_THREAD));
    let runtime =
        Builder::new_multi_thread().worker_threads(threads.min(THREADS_MAX)).thread_name("tls-handshake").build()?;
    Ok(started.insert(runtime).handle().clone())
}

/// Runs `handshake`, and cancels it if the caller gives up.
pub(super) async fn run<T: Send + 'static>(
    handshake: impl Future<Output = io::Result<T>> + Send + 'static,
) -> io::Result<T> {
    let threads = threads().map_err(|error| io::Error::other(format!("cannot start a thread: {error}")))?;
    let mut task = JoinSet::new();
    task.spawn_on(handshake, &threads);
    task.join_next().await.expect("it has a task").map_err(io::Error::other)?
}
