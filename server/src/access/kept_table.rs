//! The file in a node's directory that has the last table of users and roles: a node that starts without contact to
//! placement goes on with it. It is kept twice, so that no single lost or outdated file turns permissions off.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use nokv_proto::accesspb::AccessTable;
use prost::Message as _;

/// Its name. In it: `01` · CRC-32 of the rest, u32be · accesspb.AccessTable.
pub const TABLE_FILE: &str = "access";

/// Extension of the second copy.
const COPY: &str = "copy";

const VERSION: u8 = 1;

/// The file is there, and cannot be understood.
#[derive(Debug)]
pub(super) struct Damaged;

/// The newer of the intact copies; `None` if there is no file.
pub(super) fn read(path: &Path) -> io::Result<Option<Result<AccessTable, Damaged>>> {
    let copies = [read_one(&path.with_extension(COPY))?, read_one(path)?];
    Ok(copies.into_iter().flatten().max_by_key(|copy| copy.as_ref().ok().map(|table| table.revision)))
}

/// True if both copies are intact and have this table.
pub(super) fn has(path: &Path, table: &AccessTable) -> bool {
    let is_it = |path: &Path| matches!(read_one(path), Ok(Some(Ok(kept))) if kept == *table);
    is_it(path) && is_it(&path.with_extension(COPY))
}

fn read_one(path: &Path) -> io::Result<Option<Result<AccessTable, Damaged>>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(decode(&bytes).ok_or(Damaged))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Puts the table in the place of the one before, durably.
pub(super) fn write(path: &Path, table: &AccessTable) -> io::Result<()> {
    write_one(path, table)?;
    write_one(&path.with_extension(COPY), table)
}

/// Removes both copies, durably.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    for copy in [path, &path.with_extension(COPY)] {
        match fs::remove_file(copy) {
            Ok(()) => path.parent().map_or(Ok(()), |folder| File::open(folder)?.sync_all())?,
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn write_one(path: &Path, table: &AccessTable) -> io::Result<()> {
    let next = path.with_extension("next");
    // Not for everybody's eyes: it says who may do what.
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&next)?;
    file.write_all(&encode(table))?;
    file.sync_all()?;
    fs::rename(&next, path)?;
    path.parent().map_or(Ok(()), |folder| File::open(folder)?.sync_all())
}

/// A table as it is kept.
pub fn encode(table: &AccessTable) -> Vec<u8> {
    let table = table.encode_to_vec();
    [&[VERSION], &crc32fast::hash(&table).to_be_bytes()[..], &table].concat()
}

/// What [`encode`] has made; `None` if that is not whole.
pub fn decode(bytes: &[u8]) -> Option<AccessTable> {
    let (version, rest) = bytes.split_first()?;
    let (sum, table) = rest.split_first_chunk::<4>()?;
    let is_whole = *version == VERSION && u32::from_be_bytes(*sum) == crc32fast::hash(table);
    is_whole.then(|| AccessTable::decode(table).ok())?
}
