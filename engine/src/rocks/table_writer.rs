//! Writes the tables of an import on a thread of its own, while the next keys are added. Little waits in between:
//! whoever adds faster than the disk takes it waits as well.

use std::path::PathBuf;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;

use rocksdb::{Options, SstFileWriter};

use super::engine::Shared;
use super::error::from_rocks;
use crate::{Cf, Error, Result, WriteBatch, WriteOp};

/// Size of a table's keys and values at which the next one begins.
const TABLE_BYTES: usize = 16 << 20;
/// Parts that wait to be written.
const PARTS_MAX: usize = 2;

/// The tables that are being written, one of each column family.
struct Tables<'a> {
    /// Of each column family, by its tag.
    options: &'a [Options],
    folder: PathBuf,
    open: [Option<Table<'a>>; Cf::ALL.len()],
    count: usize,
}

struct Table<'a> {
    writer: SstFileWriter<'a>,
    bytes: usize,
}

/// Handle of the thread.
#[derive(Debug)]
pub(super) struct TableWriter {
    parts: Option<SyncSender<WriteBatch>>,
    thread: Option<JoinHandle<Result<usize>>>,
    outcome: Result<usize>,
}

impl Tables<'_> {
    fn add(&mut self, puts: &WriteBatch) -> Result<()> {
        for op in puts.ops() {
            let WriteOp::Put { cf, key, value } = op? else { continue };
            let at = cf as usize;
            let (Some(place), Some(options)) = (self.open.get_mut(at), self.options.get(at)) else { continue };
            if place.is_none() {
                let writer = SstFileWriter::create(options);
                let name = format!("{}-{:06}.sst", cf as u8, self.count);
                writer.open(self.folder.join(name)).map_err(from_rocks)?;
                self.count += 1;
                *place = Some(Table { writer, bytes: 0 });
            }
            let Some(table) = place else { continue };
            table.writer.put(key, value).map_err(from_rocks)?;
            table.bytes += key.len() + value.len();
            if table.bytes >= TABLE_BYTES {
                close(place.take())?;
            }
        }
        Ok(())
    }
}

/// Writes the end of a table, and syncs it.
fn close(table: Option<Table<'_>>) -> Result<()> {
    table.map_or(Ok(()), |mut table| table.writer.finish().map_err(from_rocks))
}

impl TableWriter {
    /// Starts the thread, which writes into `folder`.
    ///
    /// # Errors
    /// If the system cannot.
    pub(super) fn start(shared: &Shared, folder: PathBuf) -> Result<Self> {
        let (parts, incoming) = sync_channel::<WriteBatch>(PARTS_MAX);
        let options = Cf::ALL.into_iter().map(|cf| shared.family_options(cf)).collect::<Result<Vec<_>>>()?;
        let run = move || {
            let mut tables = Tables { options: &options, folder, open: Default::default(), count: 0 };
            incoming.into_iter().try_for_each(|puts| tables.add(&puts))?;
            tables.open.into_iter().try_for_each(close).map(|()| tables.count)
        };
        let thread = std::thread::Builder::new().name("nokv-tables".to_owned()).spawn(run);
        let thread =
            thread.map_err(|error| Error::Disk(format!("failed to start the table writer thread: {error}")))?;
        Ok(Self { parts: Some(parts), thread: Some(thread), outcome: Ok(0) })
    }

    /// Has puts written, of which those of a column family come in the order of their keys.
    ///
    /// # Errors
    /// What has ended the thread: none of the import may be used.
    pub(super) fn write(&mut self, puts: WriteBatch) -> Result<()> {
        match &self.parts {
            Some(parts) if parts.send(puts).is_ok() => Ok(()),
            _ => self.end().map(drop),
        }
    }

    /// Waits until all tables are written, and returns their number.
    ///
    /// # Errors
    /// If one could not be, now or earlier.
    pub(super) fn end(&mut self) -> Result<usize> {
        self.parts = None;
        if let Some(thread) = self.thread.take() {
            let stopped = Err(Error::Disk("the table writer thread has stopped".to_owned()));
            self.outcome = thread.join().unwrap_or(stopped);
        }
        self.outcome.clone()
    }
}

impl Drop for TableWriter {
    fn drop(&mut self) {
        // Nobody may write into a folder that is about to be removed.
        let _ = self.end();
    }
}
