//! Reading every record of a database, which has RocksDB verify the checksums of its tables and blob files.
//! It names a damaged table by itself; a damaged blob file is found here, by the checksums of its records.

use std::fs;

use bytes::Buf as _;

use super::engine::RocksEngine;
use super::error::{IN_SOME_BLOB_FILE, from_rocks};
use super::layout::BlobFile;
use crate::rocks_manifest::masked_crc32c;
use crate::{Cf, Error, Result};

const BLOB_MAGIC: [u8; 4] = 2_395_959u32.to_le_bytes();
const BLOB_HEADER_BYTES: usize = 30;
const BLOB_FOOTER_BYTES: usize = 32;

impl RocksEngine {
    /// Reads all records of all column families, old versions included. Takes as long as reading the directory.
    ///
    /// # Errors
    /// [`Error::CorruptFile`] with the name of the first damaged file; [`Error::Disk`].
    pub fn verify(&self) -> Result<()> {
        for family in Cf::ALL.into_iter().filter_map(|cf| self.shared.family_if_any(cf)) {
            let mut options = rocksdb::ReadOptions::default();
            options.fill_cache(false);
            options.set_total_order_seek(true);
            let mut records = self.shared.db.raw_iterator_cf_opt(family, options);
            records.seek_to_first();
            while records.valid() {
                records.next();
            }
            records.status().map_err(|error| self.name_blob_file(from_rocks(error)))?;
        }
        Ok(())
    }

    fn name_blob_file(&self, error: Error) -> Error {
        let Error::CorruptFile(text) = &error else { return error };
        let Some(what) = text.strip_suffix(IN_SOME_BLOB_FILE) else { return error };
        let names: Vec<_> = self.blob_files().unwrap_or_default().iter().map(BlobFile::name).collect();
        let paths: Vec<_> = names.iter().map(|name| self.shared.db.path().join(name)).collect();
        match paths.iter().find(|path| fs::read(path).ok().and_then(|bytes| check_blob_file(&bytes)).is_none()) {
            Some(path) => Error::CorruptFile(format!("{what}in {}", path.display())),
            // All checksums are right: a file has the contents of another, or a wrong header.
            None => {
                Error::CorruptFile(format!("{what}in {}, one of {}", self.shared.db.path().display(), names.join(", ")))
            }
        }
    }
}

/// `None` if a checksum in a blob file is wrong. The layout is that of RocksDB's `db/blob/blob_log_format.h`.
fn check_blob_file(file: &[u8]) -> Option<()> {
    let (rest, footer) = file.split_last_chunk::<BLOB_FOOTER_BYTES>()?;
    let (header, mut rest) = rest.split_first_chunk::<BLOB_HEADER_BYTES>()?;
    let (footer, checksum) = footer.split_last_chunk()?;
    (header.starts_with(&BLOB_MAGIC) && masked_crc32c(footer) == u32::from_le_bytes(*checksum)).then_some(())?;
    while !rest.is_empty() {
        // The lengths of key and value, and an expiry time.
        let (mut described, mut behind) = rest.split_at_checked(24)?;
        (behind.try_get_u32_le().ok()? == masked_crc32c(described)).then_some(())?;
        let checksum = behind.try_get_u32_le().ok()?;
        let bytes = described.try_get_u64_le().ok()?.checked_add(described.try_get_u64_le().ok()?)?;
        let (pair, next) = behind.split_at_checked(usize::try_from(bytes).ok()?)?;
        (masked_crc32c(pair) == checksum).then_some(())?;
        rest = next;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Engine as _, RocksOptions, WriteBatch};

    #[test]
    fn a_blob_file_of_rocksdb_is_intact_until_any_bit_behind_its_header_is_flipped() {
        let directory = tempfile::tempdir().unwrap();
        let options = RocksOptions { blob_value_bytes_min: 8, ..RocksOptions::default() };
        let engine = RocksEngine::open(directory.path(), &options).unwrap();
        let mut batch = WriteBatch::new();
        (0..3u8).for_each(|key| batch.put(Cf::Raw, &[key], b"a value of some length"));
        engine.write(&batch, true).unwrap();
        engine.flush().unwrap();
        let [blob] = engine.blob_files().unwrap()[..] else { panic!("one blob file") };
        let file = fs::read(directory.path().join(blob.name())).unwrap();
        assert_eq!((file.len() as u64, check_blob_file(&file)), (blob.bytes, Some(())));
        for at in BLOB_HEADER_BYTES..file.len() {
            let mut damaged = file.clone();
            damaged[at] ^= 1 << (at % 8);
            assert_eq!((check_blob_file(&damaged), check_blob_file(&file[..at])), (None, None), "{at}");
        }
    }
}
