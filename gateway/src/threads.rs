//! Threads for work that blocks, such as a Lua script.
//! In the simulator they run in lockstep: the caller's thread stands still while it waits for one of them.

use std::cell::OnceCell;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};

use tokio::runtime::Handle;
use tokio::task::JoinHandle;

thread_local! {
    static LOCKSTEP: OnceCell<Handle> = const { OnceCell::new() };
}

/// Makes all gateways on this thread run blocking work in lockstep, on the threads of `pool`. That must be another
/// runtime than the gateways', whose paused clock does not advance while one of its own threads works.
pub fn run_in_lockstep(pool: &Handle) {
    LOCKSTEP.with(|lockstep| {
        lockstep.get_or_init(|| pool.clone());
    });
}

/// Runs `work` on another thread.
pub(crate) fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    LOCKSTEP.with(|lockstep| match lockstep.get() {
        Some(pool) => pool.spawn_blocking(work),
        None => tokio::task::spawn_blocking(work),
    })
}

/// Waits for a message or the result of a thread that [`spawn`] started.
pub(crate) async fn wait<T>(event: impl Future<Output = T>) -> T {
    if LOCKSTEP.with(|lockstep| lockstep.get().is_none()) {
        return event.await;
    }
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut event = pin!(tokio::task::coop::unconstrained(event));
    loop {
        match event.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
