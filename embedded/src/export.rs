//! Exports: pairs in a stream, to be loaded into any store. Its only checksum is at its end, so an import reads all
//! of it before it commits anything (`spool.rs`).
//! The format is that of [`nokv_spaces::ExportEncoder`].

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read, Write};
use std::sync::mpsc::sync_channel;

use bytes::Bytes;
use nokv_engine::Engine;
use nokv_percolator::Key;
use nokv_spaces::{ExportDecoder, ExportEncoder, ExportError};

use crate::commit::Write as Change;
use crate::limits::checked_key;
use crate::spool::Spool;
use crate::{Db, Durability, Error, Range, Result};

/// Bytes that an import loads at once into a range that was never written. Other commits wait meanwhile.
const LOAD_BYTES: usize = 32 << 20;
/// Smallest batch that is loaded that way.
const LOAD_BYTES_MIN: usize = 1 << 20;
/// Pairs and bytes that it commits at once, otherwise.
const BATCH_PAIRS: usize = 1_000;
const BATCH_BYTES: usize = 1 << 20;
/// Sizes of the buffers for reading and for writing.
const READ_BYTES: usize = 256 << 10;
const WRITE_BYTES: usize = 8 << 10;

impl<E: Engine> Range<E> {
    /// Writes all pairs of the range to `writer`, for [`Db::import`], and returns their number.
    ///
    /// # Errors
    /// [`Error::Stream`] if the writer fails, or the error of reading the range.
    pub fn export(self, writer: impl Write) -> Result<u64> {
        let mut export = ExportWriter::new(writer)?;
        for pair in self {
            let (key, value) = pair?;
            export.add(&key, &value)?;
        }
        export.finish()
    }
}

/// Writes an export of pairs from any source, for [`Db::import`].
#[derive(Debug)]
pub struct ExportWriter<W: Write> {
    writer: W,
    encoder: ExportEncoder,
    /// Encoded, and not yet written.
    buffer: Vec<u8>,
}

impl<W: Write> ExportWriter<W> {
    /// Begins an export.
    ///
    /// # Errors
    /// [`Error::Stream`] if the writer fails.
    pub fn new(writer: W) -> Result<Self> {
        let mut buffer = Vec::new();
        Ok(Self { writer, encoder: ExportEncoder::begin(&mut buffer), buffer })
    }

    /// Adds a pair.
    ///
    /// # Errors
    /// [`Error::Stream`] if the writer fails, or if the key is empty or the pair too large to be imported.
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.encoder.add(key, value, &mut self.buffer).map_err(invalid)?;
        if self.buffer.len() >= WRITE_BYTES {
            self.writer.write_all(&self.buffer)?;
            self.buffer.clear();
        }
        Ok(())
    }

    /// Writes the trailer, without which the export cannot be imported, and returns the number of pairs.
    ///
    /// # Errors
    /// [`Error::Stream`] if the writer fails.
    pub fn finish(mut self) -> Result<u64> {
        let count = self.encoder.finish(&mut self.buffer);
        self.writer.write_all(&self.buffer)?;
        self.writer.flush()?;
        Ok(count)
    }
}

impl<E: Engine> Db<E> {
    /// Imports an export, overwriting existing keys, and returns the number of pairs. In ranges that were never
    /// written, the pairs bypass the log and the write buffers, and need no compaction later.
    ///
    /// All of the export is read and verified first, so a damaged or truncated one changes nothing. Until it is loaded,
    /// a large one takes its size in temporary space in the store's directory. The load is not one transaction: after a
    /// crash or a disk error a part of the pairs is there, and importing again completes it.
    ///
    /// # Errors
    /// [`Error::Stream`] if the reader fails, or the export is corrupt or truncated; the errors of [`Db::put`].
    pub fn import(&self, reader: impl Read) -> Result<u64> {
        let directory = self.store().options.directory.clone().unwrap_or_else(std::env::temp_dir);
        let mut spool = Spool::new(reader, directory);
        read_export(&mut spool, |_| true)?;
        let reader = spool.replay()?;
        // What was read is loaded while the next pairs come in.
        let (batches, incoming) = sync_channel::<Batch>(0);
        let (read, loaded) = std::thread::scope(|scope| {
            let loading = scope.spawn(move || incoming.into_iter().try_for_each(|batch| self.load(batch)));
            let read = read_export(reader, |batch| batches.send(batch).is_ok());
            drop(batches);
            (read, loading.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        });
        // If it failed, the reader was stopped by that.
        loaded?;
        let count = read?;
        self.persist()?;
        Ok(count)
    }

    /// Commits pairs in the fastest way that there is.
    fn load(&self, Batch { mut pairs, bytes }: Batch) -> Result<()> {
        if !pairs.is_sorted_by(|(one, _), (next, _)| one < next) {
            // Of a key that comes twice the later pair counts.
            pairs = pairs.into_iter().collect::<BTreeMap<_, _>>().into_iter().collect();
        }
        let rest = if bytes >= LOAD_BYTES_MIN { self.store().load(pairs)? } else { Some(pairs) };
        let Some(pairs) = rest else { return Ok(()) };
        let (mut batch, mut bytes) = (BTreeMap::new(), 0);
        for (key, change) in pairs {
            bytes += key.as_encoded().len() + if let Change::Put(value) = &change { value.len() } else { 0 };
            batch.insert(key, change);
            if batch.len() >= BATCH_PAIRS || bytes >= BATCH_BYTES {
                bytes = 0;
                self.store().commit(None, std::mem::take(&mut batch), Durability::Buffered)?;
            }
        }
        if batch.is_empty() {
            return Ok(());
        }
        self.store().commit(None, batch, Durability::Buffered).map(drop)
    }
}

/// Pairs in the order of their export, and their size.
#[derive(Default)]
struct Batch {
    pairs: Vec<(Key, Change)>,
    bytes: usize,
}

/// Passes the pairs of an export to `take` until it returns false, and returns their number. The last batch is passed
/// once the checksum is verified. Data after the trailer is ignored.
fn read_export(reader: impl Read, mut take: impl FnMut(Batch) -> bool) -> Result<u64> {
    let (mut reader, mut decoder) = (BufReader::with_capacity(READ_BYTES, reader), ExportDecoder::default());
    let (mut count, mut batch) = (0, Batch::default());
    while !decoder.is_verified() {
        let chunk = match reader.fill_buf() {
            Ok([]) => return Err(invalid(ExportError::Truncated)),
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            chunk => chunk?,
        };
        decoder.push(chunk);
        let chunk_bytes = chunk.len();
        reader.consume(chunk_bytes);
        while let Some((key, value)) = decoder.next_pair().map_err(invalid)? {
            batch.pairs.push((checked_key(key)?, Change::Put(Bytes::copy_from_slice(value))));
            (count, batch.bytes) = (count + 1, batch.bytes + key.len() + value.len());
            if batch.bytes >= LOAD_BYTES && !take(std::mem::take(&mut batch)) {
                return Ok(count);
            }
        }
    }
    take(batch);
    Ok(count)
}

fn invalid(error: ExportError) -> Error {
    Error::Stream(error.to_string())
}

impl From<io::Error> for Error {
    /// An error of the caller's reader or writer: all other I/O goes through the engine.
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::UnexpectedEof => invalid(ExportError::Truncated),
            _ => Error::Stream(error.to_string()),
        }
    }
}
