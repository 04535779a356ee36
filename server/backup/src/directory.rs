//! A directory as a target. A file is synced before it gets its name, and its folders after that.
//! Files are readable by their owner and group only. A folder that is shared with its group hands that down.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::target::check_name;
use crate::threads::{Progress, Threads};
use crate::{Error, Listing, Result, Target};

/// Ends the name of a file that is being written.
const TEMPORARY: &str = ".tmp";
/// Begins the name that NFS gives to a deleted file while it is open.
const DELETED_ON_NFS: &str = ".nfs";
/// Every data directory has this file.
const DATA_MARKER: &str = "NOKV";
/// The mode bits of a shared folder: set-group-ID, and all rights for the group.
const SHARED: u32 = 0o2070;
/// A file is read and written in pieces of this size, and written with a pause between them.
const PIECE_BYTES: usize = 128 << 10;
const PIECE_PAUSE: Duration = Duration::from_micros(500);

/// The target of a `file://` URL. A call that makes no progress for 15 seconds fails.
#[derive(Clone, Debug)]
pub struct DirectoryTarget(PathBuf, Arc<Threads>);

// As in release 0.3. Its queue is never left half changed.
impl std::panic::UnwindSafe for DirectoryTarget {}
impl std::panic::RefUnwindSafe for DirectoryTarget {}

impl DirectoryTarget {
    /// The target in `directory`, which is created by the first write.
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        Self(directory.into(), Threads::new())
    }

    async fn call<T: Send + 'static>(
        &self,
        name: &str,
        operation: impl FnOnce(&Path, &Path, Progress<'_>) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        self.call_unchecked(check_name(name)?, operation).await
    }

    async fn call_unchecked<T: Send + 'static>(
        &self,
        name: &str,
        operation: impl FnOnce(&Path, &Path, Progress<'_>) -> io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let (root, path) = (self.0.clone(), self.0.join(name));
        let result =
            self.1.run(name, move |progress| operation(&root, &path, progress).map_err(|it| explain(it, &path)));
        result.await.map_err(|error| match error.kind() {
            ErrorKind::PermissionDenied
            | ErrorKind::ReadOnlyFilesystem
            | ErrorKind::StorageFull
            | ErrorKind::QuotaExceeded => Error::unusable(name, error),
            _ => Error::unavailable(name, error),
        })
    }
}

/// Adds the owner and the mode to a denial.
fn explain(error: io::Error, path: &Path) -> io::Error {
    if error.kind() != ErrorKind::PermissionDenied {
        return error;
    }
    let Some((path, found)) = path.ancestors().find_map(|it| Some((it, fs::metadata(it).ok()?))) else { return error };
    let (path, user, group, mode) = (path.display(), found.uid(), found.gid(), found.mode() & 0o7777);
    let advice = "nodes with different users need a common group, and folders with mode 2770";
    io::Error::new(error.kind(), format!("{error}: {path} has user {user}, group {group} and mode {mode:o} ({advice})"))
}

/// A unique name next to `path`: two nodes may write the same name at once.
fn temporary(path: &Path) -> io::Result<PathBuf> {
    let unique = u64::from_le_bytes(crate::envelope::random().map_err(io::Error::other)?);
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{unique:016x}{TEMPORARY}"));
    Ok(name.into())
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn create_folder(folder: &Path) -> io::Result<()> {
    let Some(parent) = folder.parent().filter(|_| !folder.is_dir()) else { return Ok(()) };
    create_folder(parent)?;
    let is_shared = fs::metadata(parent)?.mode() & SHARED == SHARED;
    match if is_shared { create_shared(folder) } else { fs::create_dir(folder) } {
        Err(error) if error.kind() != ErrorKind::AlreadyExists && !folder.is_dir() => Err(error),
        _ => File::open(parent)?.sync_all(),
    }
}

/// Overrides the umask before the folder gets its name, so that no other node is ever denied.
fn create_shared(folder: &Path) -> io::Result<()> {
    let temporary = temporary(folder)?;
    fs::create_dir(&temporary)?;
    let shared = fs::metadata(&temporary).and_then(|found| match found.mode() {
        mode if mode & SHARED == SHARED => Ok(()),
        mode => fs::set_permissions(&temporary, Permissions::from_mode(mode | SHARED)),
    });
    shared.and_then(|()| fs::rename(&temporary, folder)).inspect_err(|_| drop(fs::remove_dir(&temporary)))
}

fn read(path: &Path, progress: Progress<'_>) -> io::Result<Vec<u8>> {
    let (file, mut content) = (File::open(path)?, Vec::new());
    content.try_reserve_exact(usize::try_from(file.metadata()?.len()).unwrap_or(usize::MAX))?;
    while (&file).take(PIECE_BYTES as u64).read_to_end(&mut content)? == PIECE_BYTES {
        progress()?;
    }
    Ok(content)
}

fn write(root: &Path, path: &Path, content: &[u8], progress: Progress<'_>) -> io::Result<()> {
    create_folder(path.parent().unwrap_or(root))?;
    progress()?;
    let temporary = temporary(path)?;
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o640).open(&temporary)?;
    let synced = write_paced(&mut file, content, progress).and_then(|()| file.sync_all());
    let written = synced.and_then(|()| progress()).and_then(|()| fs::rename(&temporary, path));
    if written.is_err() {
        let _ = delete(root, &temporary);
    }
    written?;
    // Another writer may have created a folder without having synced it yet.
    path.ancestors().skip(1).take_while(|folder| folder.starts_with(root)).try_for_each(|it| File::open(it)?.sync_all())
}

/// Sends `content` to the disk in small pieces. The disk may also hold a raft log, whose syncs would otherwise wait for
/// the whole file.
fn write_paced(file: &mut File, content: &[u8], progress: Progress<'_>) -> io::Result<()> {
    for (number, piece) in content.chunks(PIECE_BYTES).enumerate() {
        if number > 0 {
            write_back(file)?;
            std::thread::sleep(PIECE_PAUSE);
        }
        file.write_all(piece)?;
        progress()?;
    }
    Ok(())
}

/// Waits until the device has been given the file's data. Unlike a sync, it commits no journal and flushes no cache.
#[cfg(target_os = "linux")]
#[allow(unsafe_code)]
fn write_back(file: &File) -> io::Result<()> {
    use std::os::fd::AsRawFd as _;
    let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call takes no pointer, and the descriptor is open.
    if unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) } == 0 {
        return Ok(());
    }
    // The kernel reports a failed write only once, so the final sync would succeed.
    let error = io::Error::last_os_error();
    if error.kind() == ErrorKind::Unsupported { Ok(()) } else { Err(error) }
}

#[cfg(not(target_os = "linux"))]
fn write_back(file: &File) -> io::Result<()> {
    file.sync_data()
}

/// The mount point above `folder`, with its inode. Device numbers differ between the clients of NFS.
fn mount(folder: &Path) -> io::Result<Option<String>> {
    let existing = folder.ancestors().find_map(|it| if_found(fs::canonicalize(it)).transpose()).transpose()?;
    let (mut device, mut top) = (None, None);
    for path in existing.iter().flat_map(|it| it.ancestors()) {
        let found = fs::metadata(path)?;
        if *device.get_or_insert(found.dev()) != found.dev() {
            break;
        }
        top = Some(format!("{} {}", path.display(), found.ino()));
    }
    Ok(top)
}

fn objection(root: &Path) -> io::Result<Option<&'static str>> {
    let Some(root) = if_found(fs::canonicalize(root))? else {
        return Ok(Some("does not exist; create the directory, and mount it on every node"));
    };
    let is_data = root.ancestors().any(|folder| folder.join(DATA_MARKER).is_file());
    Ok(is_data.then_some("is inside a data directory; choose a directory on other storage"))
}

fn list(folder: &Path, progress: Progress<'_>) -> io::Result<Listing> {
    let mut listing = Listing::default();
    for entry in if_found(fs::read_dir(folder))?.into_iter().flatten() {
        let entry = entry?;
        progress()?;
        let is_folder = match if_found(entry.file_type())? {
            // A broken link may stand for a folder on a mount that is missing.
            Some(kind) if kind.is_symlink() => match fs::metadata(entry.path()) {
                Ok(found) => found.is_dir(),
                Err(error) => {
                    return Err(io::Error::new(error.kind(), format!("link {:?}: {error}", entry.file_name())));
                }
            },
            Some(kind) => kind.is_dir(),
            None => continue,
        };
        let names = if is_folder { &mut listing.folders } else { &mut listing.files };
        names.extend(entry.file_name().into_string().ok().filter(|name| !name.starts_with(DELETED_ON_NFS)));
    }
    listing.files.sort();
    listing.folders.sort();
    Ok(listing)
}

fn delete(root: &Path, path: &Path) -> io::Result<()> {
    if_found(fs::remove_file(path))?;
    for folder in path.ancestors().skip(1) {
        // Empty folders go too, as in object storage.
        if folder == root || if_found(fs::remove_dir(folder)).is_err() {
            return if_found(File::open(folder))?.map_or(Ok(()), |folder| folder.sync_all());
        }
    }
    Ok(())
}

impl Target for DirectoryTarget {
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.call(name, move |root, path, progress| write(root, path, &content, progress)))
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            let content = self.call(name, |_, path, progress| if_found(read(path, progress))).await?;
            content.map(Bytes::from).ok_or_else(|| Error::NotFound { file: name.to_owned() })
        })
    }

    fn find<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let found = self.call(name, |_, path, _| if_found(path.metadata().map(drop))).await?;
            found.ok_or_else(|| Error::NotFound { file: name.to_owned() })
        })
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Listing>> {
        Box::pin(async move {
            let name = if folder.is_empty() { "." } else { check_name(folder)? };
            self.call_unchecked(name, |_, path, progress| list(path, progress)).await
        })
    }

    fn objection(&self) -> BoxFuture<'_, Result<Option<&'static str>>> {
        Box::pin(self.call_unchecked(".", |root, _, _| objection(root)))
    }

    fn mount<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Option<String>>> {
        Box::pin(self.call(folder, |_, path, _| mount(path)))
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.call(name, |root, path, _| delete(root, path)))
    }
}
