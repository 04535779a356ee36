//! Locations of backups, and the list of those that a node may use.
//! A request names a location; it never carries credentials or a server's address.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::target::is_relative_path;
use crate::top_level::is_backup_file;
use crate::{EncryptionKey, Error, MemoryTarget, Result, Storage, Target};

/// The number of targets that an unrestricted node keeps open.
const TARGETS_MAX: usize = 16;

/// `file:///DIR` or `s3://BUCKET/PREFIX`, without a final slash. An absolute path is read as a `file` URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location(String);

impl FromStr for Location {
    type Err = Error;

    fn from_str(url: &str) -> Result<Self> {
        let url = url.trim().trim_end_matches('/');
        let url = if url.starts_with('/') { format!("file://{url}") } else { url.to_owned() };
        let is_bucket = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        let in_s3 = url.strip_prefix("s3://").filter(|path| path.split('/').next().is_some_and(is_bucket));
        match url.strip_prefix("file:///").or(in_s3) {
            Some(path) if is_relative_path(path) && !path.contains(['?', '#']) => Ok(Self(url.clone())),
            // The URL is not quoted: it may hold credentials.
            _ => Err(Error::Refused(
                "invalid backup location: expected an absolute path, file:///DIR or s3://BUCKET/PREFIX, without \
                 \"..\", credentials or parameters"
                    .to_owned(),
            )),
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Location {
    /// True if `other` is this location or lies below it.
    pub fn contains(&self, other: &Self) -> bool {
        other.0.strip_prefix(&self.0).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// Its target.
    #[cfg(feature = "targets")]
    pub fn target(&self, s3: &crate::S3Settings) -> Result<Arc<dyn Target>> {
        let Some(path) = self.0.strip_prefix("s3://") else {
            return Ok(Arc::new(crate::DirectoryTarget::new(self.0.trim_start_matches("file://"))));
        };
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        Ok(Arc::new(crate::S3Target::new(bucket, prefix, s3)?))
    }
}

/// The locations that a node was started with, and its encryption key. By default there are none.
#[derive(Clone, Default)]
pub struct Locations {
    allowed: Vec<(Location, Arc<dyn Target>)>,
    anywhere: Option<MemoryTarget>,
    unrestricted: Option<Arc<Unrestricted>>,
    key: Option<EncryptionKey>,
}

type OpenTarget = dyn Fn(&Location) -> Result<Arc<dyn Target>> + Send + Sync;

/// The targets of a node that has no list of locations.
struct Unrestricted {
    open: Box<OpenTarget>,
    /// A target is reused, because it limits its threads and connections.
    targets: Mutex<BTreeMap<String, Arc<dyn Target>>>,
}

impl Unrestricted {
    fn target(&self, location: &Location) -> Result<Arc<dyn Target>> {
        let mut targets = self.targets.lock();
        if let Some(target) = targets.get(&location.0) {
            return Ok(target.clone());
        }
        let target: Arc<dyn Target> =
            Arc::new(Below { target: (self.open)(location)?, folder: String::new(), only_backup_files: true });
        if targets.len() >= TARGETS_MAX {
            targets.clear();
        }
        targets.insert(location.0.clone(), target.clone());
        Ok(target)
    }
}

impl fmt::Debug for Locations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.allowed.iter().map(|(location, _)| location)).finish()
    }
}

impl Locations {
    /// Allows these locations, and what lies below them. With a key, all files are written encrypted.
    pub fn new(allowed: Vec<(Location, Arc<dyn Target>)>, key: Option<EncryptionKey>) -> Self {
        Self { allowed, key, ..Self::default() }
    }

    /// Opens any location with `open`, but only the files of the backup format.
    /// The caller must check [`Storage::objection`] for a location that a request names.
    #[doc(hidden)]
    pub fn unrestricted(
        open: impl Fn(&Location) -> Result<Arc<dyn Target>> + Send + Sync + 'static,
        key: Option<EncryptionKey>,
    ) -> Self {
        let unrestricted = Unrestricted { open: Box::new(open), targets: Mutex::default() };
        Self { unrestricted: Some(Arc::new(unrestricted)), key, ..Self::default() }
    }

    /// True if it was created by [`Locations::unrestricted`].
    #[doc(hidden)]
    pub fn is_unrestricted(&self) -> bool {
        self.unrestricted.is_some()
    }

    /// Every URL leads to `target`.
    pub fn in_memory(target: MemoryTarget) -> Self {
        Self { anywhere: Some(target), ..Self::default() }
    }

    /// `url` in its normal form; if it is empty, the first allowed location.
    pub fn resolve(&self, url: &str) -> Result<Location> {
        match self.allowed.first() {
            Some((first, _)) if url.is_empty() => Ok(first.clone()),
            None if url.is_empty() => Err(Error::Refused(
                "no backup location: specify a location, or set one with `nokv backup enable`".to_owned(),
            )),
            _ => url.parse(),
        }
    }

    /// Opens `url`, if it is allowed. An empty one is the first allowed location.
    pub fn open(&self, url: &str) -> Result<Storage> {
        if let Some(target) = &self.anywhere {
            return Ok(Storage::new(Arc::new(target.clone()), None));
        }
        let location = self.resolve(url)?;
        if let Some(unrestricted) = &self.unrestricted {
            return Ok(Storage::new(unrestricted.target(&location)?, self.key.clone()));
        }
        let Some((allowed, target)) = self.allowed.iter().find(|(allowed, _)| allowed.contains(&location)) else {
            return Err(Error::Refused(format!(
                "backup location {location} is not allowed: start every node with --backup-location {location}"
            )));
        };
        let target = match location.0.strip_prefix(&format!("{allowed}/")) {
            Some(folder) => Below::folder(target.clone(), folder),
            None => target.clone(),
        };
        Ok(Storage::new(target, self.key.clone()))
    }

    /// The other allowed locations that have a later backup or log than `storage`, whose URL is `url`.
    #[doc(hidden)]
    pub async fn newer_than(&self, url: &str, storage: &Storage) -> Vec<String> {
        let mut others = Vec::from_iter(self.allowed.iter().map(|(it, target)| (target.clone(), it.to_string())));
        others.retain(|(_, other)| other != url);
        storage.newer_among(others).await
    }
}

/// A folder of another target.
pub(crate) struct Below {
    target: Arc<dyn Target>,
    /// Empty, or with a final slash.
    folder: String,
    only_backup_files: bool,
}

impl Below {
    pub(crate) fn folder(target: Arc<dyn Target>, folder: &str) -> Arc<dyn Target> {
        Arc::new(Self { target, folder: format!("{folder}/"), only_backup_files: false })
    }

    fn file(&self, name: &str) -> Result<String> {
        if self.only_backup_files && !is_backup_file(name) {
            return Err(Error::Refused(format!("invalid backup file name {name:?}")));
        }
        Ok(format!("{}{name}", self.folder))
    }
}

type Call<'a, T> = futures_util::future::BoxFuture<'a, Result<T>>;

impl Target for Below {
    fn put<'a>(&'a self, name: &'a str, content: bytes::Bytes) -> Call<'a, ()> {
        Box::pin(async move { self.target.put(&self.file(name)?, content).await })
    }

    fn get<'a>(&'a self, name: &'a str) -> Call<'a, bytes::Bytes> {
        Box::pin(async move { self.target.get(&self.file(name)?).await })
    }

    fn find<'a>(&'a self, name: &'a str) -> Call<'a, ()> {
        Box::pin(async move { self.target.find(&self.file(name)?).await })
    }

    fn list<'a>(&'a self, folder: &'a str) -> Call<'a, crate::Listing> {
        Box::pin(async move {
            let folder = format!("{}{folder}", self.folder);
            self.target.list(folder.trim_end_matches('/')).await
        })
    }

    fn mount<'a>(&'a self, folder: &'a str) -> Call<'a, Option<String>> {
        Box::pin(async move { self.target.mount(&format!("{}{folder}", self.folder)).await })
    }

    fn objection(&self) -> Call<'_, Option<&'static str>> {
        self.target.objection()
    }

    fn delete<'a>(&'a self, name: &'a str) -> Call<'a, ()> {
        Box::pin(async move { self.target.delete(&self.file(name)?).await })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spaces_around_a_location_are_ignored() {
        assert_eq!(" file:///my backups/ ".parse::<Location>().unwrap().to_string(), "file:///my backups");
    }

    #[test]
    fn an_absolute_path_is_a_location() {
        assert_eq!("/mnt/backups/".parse::<Location>().unwrap().to_string(), "file:///mnt/backups");
        for path in ["/", "backups", "./backups", "/mnt/../etc", "//mnt"] {
            assert!(path.parse::<Location>().is_err(), "{path}");
        }
    }
}
