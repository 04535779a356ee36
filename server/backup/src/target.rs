//! The place where backup files are stored.
//! Names are relative paths with `/` between their parts.

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::{Error, Result};

/// The direct children of a folder, without the folder's name, sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// Files.
    pub files: Vec<String>,
    /// Folders.
    pub folders: Vec<String>,
}

/// Storage for whole files.
pub trait Target: Send + Sync {
    /// Stores or replaces a file, atomically. It is durable when this returns.
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, Result<()>>;

    /// Reads a file; [`Error::NotFound`] if there is none.
    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Bytes>>;

    /// Lists a folder, or the top level if `folder` is empty. A folder that does not exist is empty.
    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Listing>>;

    /// Deletes a file, if it exists.
    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>>;

    /// Fails as [`Target::get`] would for a missing file, if possible without reading it.
    #[doc(hidden)]
    fn find<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { self.get(name).await.map(drop) })
    }

    /// Describes the file system that has or would have `folder`. It changes when a mount is lost. `None` if unknown.
    #[doc(hidden)]
    fn mount<'a>(&'a self, _folder: &'a str) -> BoxFuture<'a, Result<Option<String>>> {
        Box::pin(async { Ok(None) })
    }

    /// Why the target cannot hold backups, whatever its content, as the end of a sentence.
    #[doc(hidden)]
    fn objection(&self) -> BoxFuture<'_, Result<Option<&'static str>>> {
        Box::pin(async { Ok(None) })
    }
}

/// True if `path` cannot lead out of the folder to which it is relative.
pub(crate) fn is_relative_path(path: &str) -> bool {
    path.split('/').all(|part| !matches!(part, "" | "." | "..") && !part.contains(|c: char| c.is_control()))
}

/// Refuses a name that leads out of the location. Names come from manifests and requests.
pub(crate) fn check_name(name: &str) -> Result<&str> {
    match is_relative_path(name) {
        true => Ok(name),
        false => Err(Error::Refused(format!("invalid backup file name {name:?}"))),
    }
}
