//! The file in which `rejoin` saves what it discards: JSON for each change, and a last line `{"end":true}`.
//! Only the field `stored`, which has a checksum, is read back. The other fields are for people.

use std::fs::File;
use std::hash::{DefaultHasher, Hasher as _};
use std::io::{self, BufRead as _, BufReader, BufWriter, Seek as _, Write as _};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use nokv_placement::state::MetadataEntries;
use nokv_proto::nokvpb::MetadataEntry;
use nokv_replication::{Archive, Discarded};
use nokv_topology::ValueText;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use crate::auth_text::TableText;
use crate::cli::json::with_strings;

const END: &str = r#"{"end":true}"#;

/// A file that gets its name once it is complete and verified. It never replaces another.
pub(super) struct SavedFile {
    path: PathBuf,
    draft: Mutex<Option<Draft>>,
    /// The numbers of keys and of metadata entries in the file, once it has its name.
    saved: Mutex<Option<(u64, u64)>>,
}

struct Draft {
    out: BufWriter<NamedTempFile>,
    digest: DefaultHasher,
    keys: u64,
    metadata: u64,
}

impl SavedFile {
    /// Checks that the file can be created.
    pub(super) fn at(path: &Path) -> io::Result<Self> {
        let file = SavedFile { path: std::path::absolute(path)?, draft: Mutex::default(), saved: Mutex::default() };
        if file.path.symlink_metadata().is_ok() {
            return Err(io::Error::other("the file exists"));
        }
        tempfile::tempfile_in(file.directory()).map(|_| file)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// `None` if there was nothing to save, or not yet.
    pub(super) fn saved(&self) -> Option<(u64, u64)> {
        *self.saved.lock()
    }

    fn directory(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }
}

impl Archive for SavedFile {
    fn begin(&self) -> io::Result<()> {
        let out = BufWriter::new(NamedTempFile::new_in(self.directory())?);
        *self.draft.lock() = Some(Draft { out, digest: DefaultHasher::new(), keys: 0, metadata: 0 });
        Ok(())
    }

    fn add(&self, change: Discarded) -> io::Result<()> {
        let mut draft = self.draft.lock();
        let draft = draft.as_mut().ok_or(io::ErrorKind::NotFound)?;
        let (stored, mut line) = (change.encode().map_err(io::Error::other)?, describe(&change));
        draft.digest.write(&stored);
        draft.keys += u64::from(!change.is_metadata);
        draft.metadata += u64::from(change.is_metadata);
        line.as_object_mut().map(|line| line.insert("stored".to_owned(), STANDARD.encode(stored).into()));
        writeln!(draft.out, "{}", with_strings(&["timestamp"], line))
    }

    fn finish(&self) -> io::Result<()> {
        let draft = self.draft.lock().take().filter(|it| it.keys + it.metadata > 0);
        let Some(Draft { mut out, digest, keys, metadata }) = draft else { return Ok(()) };
        writeln!(out, "{END}")?;
        let (mut file, mut found) = (out.into_inner()?, DefaultHasher::new());
        file.as_file().sync_all()?;
        file.rewind()?;
        read(&file, |change| found.write(&change.encode().unwrap_or_default()))?;
        if found.finish() != digest.finish() {
            return Err(io::Error::other("the file differs from what was written"));
        }
        let mut saved = self.saved.lock();
        if saved.is_some() { file.persist(&self.path) } else { file.persist_noclobber(&self.path) }?;
        *saved = Some((keys, metadata));
        File::open(self.directory())?.sync_all()
    }
}

/// The kind and the name of a metadata entry, and its last value as `nokv auth import` reads it.
pub(super) fn metadata_of(change: &Discarded) -> Option<(&'static str, String, Value)> {
    let value = change.value.clone().or_else(|| change.before.clone());
    let entry = change.is_metadata.then(|| MetadataEntry { key: change.key.clone(), value, timestamp: 0 })?;
    let (table, keyspaces) = MetadataEntries::from_wire(&[entry]).decode()?;
    let TableText { roles, users, tokens, .. } = TableText::of(&table);
    Some(match (roles.first(), users.first(), tokens.first(), keyspaces.first()) {
        (Some(it), ..) => ("role", it.name.clone(), json!(it)),
        (_, Some(it), ..) => ("user", it.name.clone(), json!(it)),
        (_, _, Some(it), _) => ("token", it.name.clone(), json!(it)),
        (.., Some(it)) => {
            let value = json!({ "id": it.id(), "state": it.state().as_str_name(), "config": it.config });
            ("keyspace", it.name.clone(), value)
        }
        _ => ("auth", "enabled".to_owned(), true.into()),
    })
}

pub(super) fn describe(change: &Discarded) -> Value {
    if let Some((kind, name, value)) = metadata_of(change) {
        let value = change.value.is_some().then_some(value);
        return json!({ "kind": kind, "key": name, "value": value, "timestamp": change.timestamp.0 });
    }
    let (shown, text) = (change.shown(), |bytes: Bytes| ValueText::from_bytes(bytes.as_ref()));
    json!({
        "kind": shown.kind, "space": (!shown.space.is_empty()).then_some(shown.space), "key": text(shown.key),
        "element": shown.element.map(text), "value": shown.value.map(text), "timestamp": change.timestamp.0,
    })
}

pub(super) fn read(file: impl io::Read, mut found: impl FnMut(Discarded)) -> io::Result<()> {
    let mut has_ended = false;
    for (index, line) in BufReader::new(file).lines().enumerate() {
        let line = line?;
        has_ended = line == END;
        if !has_ended {
            found(parse(&line).ok_or_else(|| io::Error::other(format!("line {} is corrupt", index + 1)))?);
        }
    }
    if has_ended { Ok(()) } else { Err(io::Error::other(format!("it is truncated: the last line must be {END}"))) }
}

/// A line whose readable fields were edited is refused, because the edit would have no effect.
fn parse(line: &str) -> Option<Discarded> {
    let line: Value = serde_json::from_str(line).ok()?;
    let change = Discarded::decode(&STANDARD.decode(line.get("stored")?.as_str()?).ok()?)?;
    let expected = describe(&change);
    ["kind", "space", "key", "element", "value"]
        .iter()
        .all(|field| line.get(field) == expected.get(field))
        .then_some(change)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_file_is_refused_or_read_exactly() {
        let folder = tempfile::tempdir().unwrap();
        let (path, mut change) = (folder.path().join("saved"), Discarded::default());
        (change.key, change.value) = ("key".into(), Some("value".into()));
        let file = SavedFile::at(&path).unwrap();
        file.begin().and_then(|()| file.add(change.clone())).unwrap();
        assert!(!path.exists());
        file.finish().unwrap();
        assert!(SavedFile::at(&path).is_err());

        let changes = |bytes: &[u8]| {
            let mut changes = Vec::new();
            read(bytes, |change| changes.push(change)).ok().map(|()| changes)
        };
        let (bytes, whole) = (std::fs::read(&path).unwrap(), Some(vec![change]));
        assert_eq!(changes(&bytes), whole);
        for at in 0..bytes.len() - 1 {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!([None, whole.clone()].contains(&changes(&damaged)) && changes(&bytes[..at]).is_none(), "{at}");
        }
    }
}
