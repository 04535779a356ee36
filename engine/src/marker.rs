//! The file `NOKV` in a directory: shows that the directory belongs to NoKV and in which format it is, before anything
//! else in it is touched. A directory with other files and no marker belongs to another program, and is left alone.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

const NAME: &str = "NOKV";
const NAME_UNFINISHED: &str = "NOKV.tmp";
/// What a new ext4 file system has in its root.
const LOST_AND_FOUND: &str = "lost+found";
/// The releases that a marker may require and that this program satisfies, oldest first.
const RELEASES: [&str; 3] = ["0.3", "0.4", "0.5"];
const REQUIRES: &str = ", requires NoKV ";

/// The lock on a directory.
#[derive(Debug)]
#[cfg(feature = "rocksdb")]
pub struct Lock(File);

#[cfg(feature = "rocksdb")]
impl Drop for Lock {
    /// Closing the file is not enough: a child process that another thread has just forked shares it until its `exec`.
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

/// Creates the marker in `directory`, in `format` (a line), if it is new or empty, and checks it otherwise.
///
/// # Errors
/// The reason, for a person.
pub fn claim(directory: &Path, format: &'static str) -> Result<(), String> {
    claim_one(directory, &[format]).map(drop)
}

/// The same where several formats can be read. A new directory gets the first; the one that it has is returned.
///
/// # Errors
/// As [`claim`].
pub fn claim_one(directory: &Path, formats: &[&'static str]) -> Result<&'static str, String> {
    let newest = *formats.first().ok_or("no supported format")?;
    fs::create_dir_all(directory).map_err(|error| error.to_string())?;
    if let Some(format) = find(directory, formats)? {
        return Ok(format);
    }
    create(directory, newest).map_err(|error| error.to_string())?;
    Ok(newest)
}

/// The format of a directory, if it is one of `formats`; `None` if the directory is missing or empty. Changes nothing.
///
/// # Errors
/// The reason, for a person.
pub fn find(directory: &Path, formats: &[&'static str]) -> Result<Option<&'static str>, String> {
    let content = match fs::read(directory.join(NAME)) {
        Ok(content) => content,
        Err(error) if error.kind() == ErrorKind::NotFound => return check_empty(directory).map(|()| None),
        Err(error) => return Err(error.to_string()),
    };
    let is_it = |format: &str| {
        format.as_bytes() == content || RELEASES.iter().any(|release| requiring(format, release).as_bytes() == content)
    };
    formats.iter().find(|format| is_it(format)).map(|format| Some(*format)).ok_or_else(|| {
        let (theirs, ours) = (String::from_utf8_lossy(&content), formats.first().unwrap_or(&"").trim_end());
        format!(
            "written by another version of NoKV, or its file {NAME} is damaged (found {:?}, this version reads \
             {ours:?}); keep the directory, and if it is damaged, run `nokv db salvage`",
            theirs.trim_end()
        )
    })
}

/// A marker's text with the oldest release that may open the directory. Older releases quote it in their error.
fn requiring(marker: &str, release: &str) -> String {
    let format = marker.split_once(REQUIRES).map_or(marker.trim_end(), |(format, _)| format);
    format!("{format}{REQUIRES}{release} or later\n")
}

/// Makes releases older than `release` refuse the directory. If that replaces the marker, the new file is locked for
/// writing before it gets its name, and the lock is added to `locks`.
#[cfg(feature = "rocksdb")]
pub fn require(directory: &Path, release: &str, locks: &mut Vec<Lock>) -> io::Result<()> {
    let marker = fs::read_to_string(directory.join(NAME))?;
    let place = RELEASES.iter().position(|known| *known == release);
    let place = place.ok_or_else(|| io::Error::other(format!("unknown release {release}")))?;
    if !RELEASES.iter().skip(place).any(|release| requiring(&marker, release) == marker) {
        let unfinished = directory.join(NAME_UNFINISHED);
        let mut file = File::create(&unfinished)?;
        file.write_all(requiring(&marker, release).as_bytes())?;
        file.sync_all()?;
        let lock = file.try_lock().is_ok().then(|| Lock(file));
        fs::rename(&unfinished, directory.join(NAME))?;
        locks.extend(lock);
    }
    File::open(directory)?.sync_all()
}

/// Copies the marker of one directory into another, whose other files are there already.
#[cfg(feature = "rocksdb")]
pub fn copy(from: &Path, to: &Path) -> io::Result<()> {
    create(to, &fs::read_to_string(from.join(NAME))?)
}

/// Locks the marker: for one writer, or for any number of readers. `None`: it is locked by others.
#[cfg(feature = "rocksdb")]
pub fn lock(directory: &Path, for_reading: bool) -> io::Result<Option<Lock>> {
    let file = File::open(directory.join(NAME))?;
    match if for_reading { file.try_lock_shared() } else { file.try_lock() } {
        Ok(()) => Ok(Some(Lock(file))),
        Err(fs::TryLockError::WouldBlock) => Ok(None),
        Err(fs::TryLockError::Error(error)) => Err(error),
    }
}

/// Refuses a directory without a marker that has any file but what a crash in [`create`] or a new file system leaves.
fn check_empty(directory: &Path) -> Result<(), String> {
    let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
    let mut names: Vec<String> = match fs::read_dir(directory).and_then(|entries| entries.map(name).collect()) {
        Ok(names) => names,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error.to_string()),
    };
    names.retain(|name| name != NAME_UNFINISHED && name != LOST_AND_FOUND);
    if names.iter().any(|name| name == "CURRENT" || name.starts_with("SYNCED") || name.ends_with(".raft")) {
        return Err(format!(
            "it has database files, but the file {NAME} is missing: it is damaged, or belongs to another program; keep \
             the directory, and see `nokv db salvage` and \"Damaged files\" in docs/operations.md"
        ));
    }
    let Some(name) = names.iter().min() else { return Ok(()) };
    Err(format!("not a NoKV database, and not empty; choose an empty directory (this one contains {name:?})"))
}

/// Writes the marker atomically, whenever the machine stops.
fn create(directory: &Path, format: &str) -> io::Result<()> {
    let unfinished = directory.join(NAME_UNFINISHED);
    let mut file = File::create(&unfinished)?;
    file.write_all(format.as_bytes())?;
    file.sync_all()?;
    fs::rename(&unfinished, directory.join(NAME))?;
    File::open(directory)?.sync_all()
}
