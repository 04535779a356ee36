//! Handshakes run on threads of their own. Each costs as much as many requests, and callers reconnect when requests
//! are late, so on the request threads they would keep an overload going after its cause has gone.

use std::io;
use std::sync::LazyLock;
use std::thread::available_parallelism;

use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

const CORES_PER_THREAD: usize = 4;
const THREADS_MAX: usize = 4;

/// It has neither timers nor sockets: those stay with the caller's runtime.
static THREADS: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    let threads = available_parallelism().map_or(1, |cores| cores.get().div_ceil(CORES_PER_THREAD));
    Builder::new_multi_thread().worker_threads(threads.min(THREADS_MAX)).thread_name("tls-handshake").build()
});

/// Runs `handshake`, and cancels it if the caller gives up.
pub(super) async fn run<T: Send + 'static>(
    handshake: impl Future<Output = io::Result<T>> + Send + 'static,
) -> io::Result<T> {
    let threads = THREADS.as_ref().map_err(|error| io::Error::other(format!("cannot start a thread: {error}")))?;
    let mut task = JoinSet::new();
    task.spawn_on(handshake, threads.handle());
    task.join_next().await.expect("it has a task").map_err(io::Error::other)?
}
