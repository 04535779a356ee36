//! Reads the entries that are left in a damaged raft log, and changes no file.
//! Each file is read up to its first damaged record.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind, Read as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::record::{FRAME_BYTES, Head, Op, PAGE, frame, ops, payload_at};

/// The entries in `directory` by group and index, as far as `is_wanted(group, index)`. There may be gaps.
///
/// # Errors
/// If a file cannot be read for a reason other than damage.
pub fn salvage_raft_log(
    directory: &Path,
    is_wanted: impl Fn(u64, u64) -> bool,
) -> io::Result<BTreeMap<(u64, u64), Bytes>> {
    let mut entries = BTreeMap::new();
    let files = files_in_use(directory)?;
    for (place, (head, path)) in files.iter().enumerate() {
        let end = files.get(place + 1).map_or(u64::MAX, |(next, _)| next.first_record);
        let (bytes, mut at) = (fs::read(path)?, PAGE);
        for record in head.first_record..end {
            let Some(payload) = bytes.get(at..).and_then(|rest| payload_at(head.salt, record, rest)) else { break };
            at += FRAME_BYTES + payload.len();
            for op in ops(payload).map_while(Result::ok) {
                if let Op::Append { group, first, .. } = op {
                    let replaced: Vec<_> =
                        entries.range((group, first)..=(group, u64::MAX)).map(|(key, _)| *key).collect();
                    replaced.iter().for_each(|key| drop(entries.remove(key)));
                }
                if let Op::Append { group, first, entries: new } | Op::Move { group, first, entries: new } = op {
                    let wanted = (first..).zip(new).filter(|(index, _)| is_wanted(group, *index));
                    entries.extend(wanted.map(|(index, (_, entry))| ((group, index), Bytes::copy_from_slice(entry))));
                }
            }
        }
    }
    Ok(entries)
}

/// A file with one record that has this payload, for fuzzing.
#[doc(hidden)]
pub fn raft_log_file(payload: &[u8]) -> Vec<u8> {
    let head = Head { number: 1, salt: 0, first_record: 1 };
    [&head.encode()[..], &frame(head.salt, head.first_record, payload), payload].concat()
}

/// The files with a valid header, oldest first.
fn files_in_use(directory: &Path) -> io::Result<Vec<(Head, PathBuf)>> {
    let mut files = Vec::new();
    let listed = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(files),
        listed => listed?,
    };
    for entry in listed {
        let (path, mut page) = (entry?.path(), Vec::new());
        if path.extension().is_some_and(|extension| extension == "raft") {
            fs::File::open(&path)?.take(PAGE as u64).read_to_end(&mut page)?;
            files.extend(Head::decode(&page).map(|head| (head, path)));
        }
    }
    files.sort_by_key(|(head, _)| head.number);
    Ok(files)
}
