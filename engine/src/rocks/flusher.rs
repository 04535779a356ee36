//! A thread that flushes write buffers which keep old write-ahead logs on disk. RocksDB blocks a flush request for as
//! long as it would stall writers, even one that does not wait for the flush itself: no place for a writer.
//! It also adjusts the sizes of levels, tables and write buffers, which writes a file.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use rocksdb::{DB, ErrorKind, FlushOptions};

use super::growth::Growth;
use crate::Cf;

/// Interval between attempts at a flush that is refused because writes are stalled.
const RETRY: Duration = Duration::from_secs(1);

/// Handle of the thread, which ends when it is dropped.
#[derive(Debug)]
pub(super) struct Flusher {
    asked: Option<SyncSender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Flusher {
    /// Starts the thread, which flushes locks and records of regions in `db` on request.
    ///
    /// # Errors
    /// If the system cannot start a thread.
    pub(super) fn start(db: Arc<DB>, growth: Growth) -> std::io::Result<Self> {
        let (sender, asked) = sync_channel(1);
        let thread =
            std::thread::Builder::new().name("rocks-flush".to_owned()).spawn(move || run(&db, &asked, growth))?;
        Ok(Self { asked: Some(sender), thread: Some(thread) })
    }

    /// Requests a flush without waiting for it. A pending request stands for both.
    pub(super) fn ask(&self) {
        if let Some(asked) = &self.asked {
            let _ = asked.try_send(());
        }
    }
}

impl Drop for Flusher {
    /// Joins the thread; a flush that it waits for must have been cancelled before.
    fn drop(&mut self) {
        self.asked = None;
        if let Some(thread) = self.thread.take() {
            // If it panicked, its message is on the process's error stream.
            let _ = thread.join();
        }
    }
}

fn run(db: &DB, asked: &Receiver<()>, mut growth: Growth) {
    let mut options = FlushOptions::default();
    options.set_wait(false);
    while asked.recv().is_ok() {
        growth.adjust(db);
        let families: Vec<_> = [Cf::Lock, Cf::Raft].iter().filter_map(|cf| db.cf_handle(cf.name())).collect();
        // Any other error is met by the next write.
        while db.flush_cfs_opt(&families, &options).is_err_and(|error| error.kind() == ErrorKind::TryAgain) {
            if asked.recv_timeout(RETRY) == Err(RecvTimeoutError::Disconnected) {
                return;
            }
        }
    }
}
