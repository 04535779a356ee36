//! Work that continues after the caller has its result: commits of secondary keys, and rollbacks. Tasks are counted so
//! that the client can wait for them, and their number is limited.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::BoxFuture;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;

use crate::error::Result;

/// The background tasks of one client.
#[derive(Debug)]
pub(crate) struct Background {
    /// The number of running tasks. Waiters are notified only at zero, because a notification locks eight mutexes.
    running: watch::Sender<usize>,
    slots: Arc<Semaphore>,
    failures: Arc<AtomicU64>,
}

/// A guard that counts one running task. It decrements the count even if the task panics or the runtime shuts down.
struct Running(watch::Sender<usize>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.send_if_modified(|running| {
            *running -= 1;
            *running == 0
        });
    }
}

impl Background {
    pub(crate) fn new(tasks_max: usize) -> Self {
        Background {
            running: watch::Sender::new(0),
            slots: Arc::new(Semaphore::new(tasks_max)),
            failures: Arc::new(AtomicU64::new(0)),
        }
    }

    /// Runs `work` in a separate task, so that it completes even if the caller is cancelled. The future is boxed
    /// because spawning copies it several times.
    pub(crate) fn detach<T: Send + 'static>(&self, work: BoxFuture<'static, T>) -> JoinHandle<T> {
        let running = self.count();
        tokio::spawn(async move {
            let _running = running;
            work.await
        })
    }

    /// Runs `work` in the background if a slot is free, and otherwise before returning. A failure is counted, not
    /// returned.
    pub(crate) async fn run(&self, work: BoxFuture<'static, Result<()>>) {
        let failures = self.failures.clone();
        let counted = async move {
            if work.await.is_err() {
                failures.fetch_add(1, Ordering::Relaxed);
            }
        };
        match self.slots.clone().try_acquire_owned() {
            Ok(slot) => {
                let running = self.count();
                tokio::spawn(async move {
                    let (_running, _slot) = (running, slot);
                    counted.await;
                });
            }
            Err(_) => counted.await,
        }
    }

    /// Resolves when no task is running.
    pub(crate) async fn drained(&self) {
        let mut running = self.running.subscribe();
        // The sender lives in `self`, so waiting cannot fail.
        let _ = running.wait_for(|running| *running == 0).await;
    }

    /// The number of background tasks that have failed.
    pub(crate) fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    fn count(&self) -> Running {
        self.running.send_if_modified(|running| {
            *running += 1;
            false
        });
        Running(self.running.clone())
    }
}
