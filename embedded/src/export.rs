//! Exports: pairs in a stream, to be loaded into any store. Its only checksum is at its end, so an import reads all
//! of it before it commits anything (`spool.rs`).
//!
//! ```text
//! "nokv export, format 1\n" · pairs · 0 u32le · number of pairs u64le · CRC-32 of all before u32le
//!   pair    length of the key u32le · length of the value u32le · key · value
//! ```

use std::collections::BTreeMap;
use std::io::{self, BufReader, BufWriter, ErrorKind, Read, Write};
use std::sync::mpsc::sync_channel;

use bytes::Bytes;
use nokv_engine::Engine;
use nokv_percolator::Key;

use crate::commit::Write as Change;
use crate::limits::checked_key;
use crate::spool::Spool;
use crate::{Db, Durability, Error, KEY_BYTES_MAX, Range, Result, VALUE_BYTES_MAX};

const BEGINNING: &[u8] = b"nokv export, format 1\n";
/// Bytes that an import loads at once, if nothing is there yet. Others cannot commit for that moment.
const LOAD_BYTES: usize = 32 << 20;
/// Bytes from which on that is worth it.
const LOAD_BYTES_MIN: usize = 1 << 20;
/// Pairs and bytes that it commits at once, otherwise.
const BATCH_PAIRS: usize = 1_000;
const BATCH_BYTES: usize = 1 << 20;
/// Size of the buffer for reading.
const READ_BYTES: usize = 256 << 10;

impl<E: Engine> Range<E> {
    /// Writes all its pairs to `writer`, for [`Db::import`], and returns their number.
    ///
    /// # Errors
    /// [`Error::Stream`] if the writer fails; damaged data.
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
    out: Summed<BufWriter<W>>,
    count: u64,
}

impl<W: Write> ExportWriter<W> {
    /// Begins an export.
    ///
    /// # Errors
    /// [`Error::Stream`] if the writer fails.
    pub fn new(writer: W) -> Result<Self> {
        let mut out = Summed { stream: BufWriter::new(writer), sum: crc32fast::Hasher::new() };
        out.write(BEGINNING)?;
        Ok(Self { out, count: 0 })
    }

    /// Adds a pair.
    ///
    /// # Errors
    /// [`Error::Stream`] if the writer fails, or if the key is empty or the pair too large to be imported.
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        if key.is_empty() || key.len() > KEY_BYTES_MAX || value.len() > VALUE_BYTES_MAX {
            return Err(Error::Stream(format!("pair {} has an empty key, or is too large", self.count)));
        }
        for bytes in [key, value] {
            self.out.write(&(bytes.len() as u32).to_le_bytes())?;
        }
        self.out.write(key)?;
        self.out.write(value)?;
        self.count += 1;
        Ok(())
    }

    /// Writes the end, without which the export is refused, and returns the number of pairs.
    ///
    /// # Errors
    /// [`Error::Stream`] if the writer fails.
    pub fn finish(mut self) -> Result<u64> {
        self.out.write(&0u32.to_le_bytes())?;
        self.out.write(&self.count.to_le_bytes())?;
        let sum = self.out.sum.clone().finalize();
        self.out.write(&sum.to_le_bytes())?;
        self.out.stream.flush()?;
        Ok(self.count)
    }
}

impl<E: Engine> Db<E> {
    /// Loads an export, over what is there, and returns the number of pairs. Where nothing was ever written, they go
    /// past the log and write buffers, and leave no work for later.
    ///
    /// All of the export is read and verified first, so a damaged or truncated one changes nothing. Until it is loaded,
    /// a large one takes its size in temporary space in the store's directory. The load is not one transaction: after a
    /// crash or a disk error a part of the pairs is there, and importing again completes it.
    ///
    /// # Errors
    /// [`Error::Stream`] if the reader fails, or what it gives is no whole export; those of [`Db::put`].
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

/// Reads an export, hands its pairs over for as long as they are taken, and returns their number. The last ones are
/// handed over once the checksum is known to be right.
fn read_export(reader: impl Read, mut take: impl FnMut(Batch) -> bool) -> Result<u64> {
    let mut stream = Summed { stream: BufReader::with_capacity(READ_BYTES, reader), sum: crc32fast::Hasher::new() };
    if stream.read::<{ BEGINNING.len() }>()? != *BEGINNING {
        return Err(Error::Stream("it is no export of this format".to_owned()));
    }
    let (mut count, mut batch) = (0, Batch::default());
    loop {
        let key_bytes = u32::from_le_bytes(stream.read()?) as usize;
        if key_bytes == 0 {
            break;
        }
        let value_bytes = u32::from_le_bytes(stream.read()?) as usize;
        if key_bytes > KEY_BYTES_MAX || value_bytes > VALUE_BYTES_MAX {
            return Err(Error::Stream(format!("pair {count} is longer than one can be")));
        }
        let (key, value) = (stream.read_bytes(key_bytes)?, stream.read_bytes(value_bytes)?);
        batch.pairs.push((checked_key(&key)?, Change::Put(Bytes::from(value))));
        (count, batch.bytes) = (count + 1, batch.bytes + key_bytes + value_bytes);
        if batch.bytes >= LOAD_BYTES && !take(std::mem::take(&mut batch)) {
            return Ok(count);
        }
    }
    let expected = u64::from_le_bytes(stream.read()?);
    let sum = stream.sum.clone().finalize();
    if u32::from_le_bytes(stream.read()?) != sum || expected != count {
        return Err(Error::Stream("it is damaged: its checksum differs".to_owned()));
    }
    take(batch);
    Ok(count)
}

/// A stream, and the checksum of what went through it.
#[derive(Debug)]
struct Summed<S> {
    stream: S,
    sum: crc32fast::Hasher,
}

impl<W: Write> Summed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.sum.update(bytes);
        self.stream.write_all(bytes)
    }
}

impl<R: Read> Summed<R> {
    fn read<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.stream.read_exact(&mut bytes)?;
        self.sum.update(&bytes);
        Ok(bytes)
    }

    fn read_bytes(&mut self, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.stream.read_exact(&mut bytes)?;
        self.sum.update(&bytes);
        Ok(bytes)
    }
}

impl From<io::Error> for Error {
    /// Of the caller's stream: all else goes through the engine.
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::UnexpectedEof => Error::Stream("it ends too early".to_owned()),
            _ => Error::Stream(error.to_string()),
        }
    }
}
