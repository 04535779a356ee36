//! RocksDB's errors as ours: damage is distinguished from a disk that fails.
//! The first failed write or sync ends all writing; see `crate::failure`.

use rocksdb::ErrorKind;

use crate::Error;

/// The end of an error about a blob file that is not known by name.
pub(super) const IN_SOME_BLOB_FILE: &str = "in a *.blob file (`nokv db check` finds which)";

/// A failed read, or the error of a failed write before it is remembered.
pub(super) fn from_rocks(error: rocksdb::Error) -> Error {
    let text = error.as_ref();
    let is_missing = text.contains("No such file") && (text.contains(".sst") || text.contains(".blob"));
    match error.kind() {
        // RocksDB does not say which blob file it was reading.
        ErrorKind::Corruption if text.to_lowercase().contains("blob") && !text.contains(".blob") => {
            Error::CorruptFile(format!("{text} {IN_SOME_BLOB_FILE}"))
        }
        ErrorKind::Corruption => Error::CorruptFile(error.into_string()),
        _ if is_missing => Error::CorruptFile(error.into_string()),
        _ => Error::Disk(error.into_string()),
    }
}
