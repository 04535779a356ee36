//! The temporary copy of a request body: in memory while it is small, else in an unnamed file in the system's
//! temporary directory (`TMPDIR`), which disappears with the request or the process.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::spawn_blocking;

/// The unit in which the file is written and read. Less than this stays in memory.
const BLOCK_BYTES: usize = 1 << 20;
/// Blocks that all spools of the process may have on disk: 1 GiB.
static BLOCKS: Semaphore = Semaphore::const_new(1 << 10);

/// A queue of bytes that is filled first, and then emptied.
#[derive(Debug)]
pub(super) struct Spool {
    quota: &'static Semaphore,
    file: Option<Arc<File>>,
    /// One for each block in the file.
    blocks: Vec<SemaphorePermit<'static>>,
    blocks_read: usize,
    /// The bytes that follow the file's.
    tail: BytesMut,
}

impl Default for Spool {
    fn default() -> Self {
        Self { quota: &BLOCKS, file: None, blocks: Vec::new(), blocks_read: 0, tail: BytesMut::new() }
    }
}

impl Spool {
    /// Appends `chunk`. False if the quota is used up or the file cannot be written: the chunk is kept in memory, and
    /// the caller must not push more.
    pub(super) async fn push(&mut self, chunk: &[u8]) -> bool {
        self.tail.extend_from_slice(chunk);
        while let Some(block) = self.tail.get(..BLOCK_BYTES).map(<[u8]>::to_vec) {
            let Ok(permit) = self.quota.try_acquire() else { return false };
            let (file, offset) = (self.file.clone(), (self.blocks.len() * BLOCK_BYTES) as u64);
            let written = spawn_blocking(move || {
                let file = file.map_or_else(|| tempfile::tempfile().map(Arc::new), Ok)?;
                file.write_all_at(&block, offset).map(|()| file)
            });
            let Ok(Ok(file)) = written.await else { return false };
            self.file = Some(file);
            self.blocks.push(permit);
            drop(self.tail.split_to(BLOCK_BYTES));
        }
        true
    }

    /// The next bytes, in the order in which they were pushed; `None` at the end.
    pub(super) async fn pop(&mut self) -> io::Result<Option<Bytes>> {
        let Some(file) = self.file.clone().filter(|_| self.blocks_read < self.blocks.len()) else {
            // A long load may follow: return the disk space first.
            self.file = None;
            self.blocks.clear();
            return Ok(Some(self.tail.split().freeze()).filter(|tail| !tail.is_empty()));
        };
        let offset = (self.blocks_read * BLOCK_BYTES) as u64;
        self.blocks_read += 1;
        let read = spawn_blocking(move || {
            let mut block = vec![0; BLOCK_BYTES];
            file.read_exact_at(&mut block, offset).map(|()| Some(block.into()))
        });
        read.await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_full_spool_returns_every_byte_and_then_its_quota() {
        static QUOTA: Semaphore = Semaphore::const_new(2);
        let (mut spool, mut pushed) = (Spool { quota: &QUOTA, ..Spool::default() }, Vec::new());
        for byte in 0..5 {
            let chunk = vec![byte; 700_000];
            pushed.extend_from_slice(&chunk);
            assert_eq!(spool.push(&chunk).await, byte < 4, "the fifth chunk completes a third block");
        }
        assert_eq!(QUOTA.available_permits(), 0);
        let mut popped = Vec::new();
        while let Some(chunk) = spool.pop().await.unwrap() {
            popped.extend_from_slice(&chunk);
        }
        assert!(popped == pushed);
        assert_eq!(QUOTA.available_permits(), 2);
    }
}
