//! Locations of backups, and the list of those that a node may use.
//! A request names a location; it never carries credentials or a server's address.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use crate::target::is_relative_path;
use crate::{EncryptionKey, Error, MemoryTarget, Result, Storage, Target};

/// `file:///DIR` or `s3://BUCKET/PREFIX`, without a final slash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location(String);

impl FromStr for Location {
    type Err = Error;

    fn from_str(url: &str) -> Result<Self> {
        let url = url.trim().trim_end_matches('/');
        let is_bucket = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        let in_s3 = url.strip_prefix("s3://").filter(|path| path.split('/').next().is_some_and(is_bucket));
        match url.strip_prefix("file:///").or(in_s3) {
            Some(path) if is_relative_path(path) && !path.contains(['?', '#']) => Ok(Self(url.to_owned())),
            // The URL is not quoted: it may hold credentials.
            _ => Err(Error::Refused(
                "invalid backup location: expected file:///DIR or s3://BUCKET/PREFIX, without \"..\", credentials or \
                 parameters"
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
    key: Option<EncryptionKey>,
}

impl fmt::Debug for Locations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.allowed.iter().map(|(location, _)| location)).finish()
    }
}

impl Locations {
    /// Allows these locations, and what lies below them. With a key, all files are written encrypted.
    pub fn new(allowed: Vec<(Location, Arc<dyn Target>)>, key: Option<EncryptionKey>) -> Self {
        Self { allowed, anywhere: None, key }
    }

    /// Every URL leads to `target`.
    pub fn in_memory(target: MemoryTarget) -> Self {
        Self { anywhere: Some(target), ..Self::default() }
    }

    /// `url` in its normal form; if it is empty, the first allowed location.
    pub fn resolve(&self, url: &str) -> Result<Location> {
        match self.allowed.first() {
            Some((first, _)) if url.is_empty() => Ok(first.clone()),
            None if url.is_empty() => {
                Err(Error::Refused("no backup location: start every node with --backup-location URL".to_owned()))
            }
            _ => url.parse(),
        }
    }

    /// Opens `url`, if it is allowed. An empty one is the first allowed location.
    pub fn open(&self, url: &str) -> Result<Storage> {
        if let Some(target) = &self.anywhere {
            return Ok(Storage::new(Arc::new(target.clone()), None));
        }
        let location = self.resolve(url)?;
        let Some((allowed, target)) = self.allowed.iter().find(|(allowed, _)| allowed.contains(&location)) else {
            return Err(Error::Refused(format!(
                "backup location {location} is not allowed: start every node with --backup-location {location}"
            )));
        };
        let target = match location.0.strip_prefix(&format!("{allowed}/")) {
            Some(folder) => Arc::new(Below { target: target.clone(), folder: format!("{folder}/") }),
            None => target.clone(),
        };
        Ok(Storage::new(target, self.key.clone()))
    }
}

/// A folder of another target.
struct Below {
    target: Arc<dyn Target>,
    folder: String,
}

type Call<'a, T> = futures_util::future::BoxFuture<'a, Result<T>>;

impl Target for Below {
    fn put<'a>(&'a self, name: &'a str, content: bytes::Bytes) -> Call<'a, ()> {
        Box::pin(async move { self.target.put(&format!("{}{name}", self.folder), content).await })
    }

    fn get<'a>(&'a self, name: &'a str) -> Call<'a, bytes::Bytes> {
        Box::pin(async move { self.target.get(&format!("{}{name}", self.folder)).await })
    }

    fn find<'a>(&'a self, name: &'a str) -> Call<'a, ()> {
        Box::pin(async move { self.target.find(&format!("{}{name}", self.folder)).await })
    }

    fn list<'a>(&'a self, folder: &'a str) -> Call<'a, crate::Listing> {
        Box::pin(async move { self.target.list(&format!("{}{folder}", self.folder)).await })
    }

    fn mount<'a>(&'a self, folder: &'a str) -> Call<'a, Option<String>> {
        Box::pin(async move { self.target.mount(&format!("{}{folder}", self.folder)).await })
    }

    fn delete<'a>(&'a self, name: &'a str) -> Call<'a, ()> {
        Box::pin(async move { self.target.delete(&format!("{}{name}", self.folder)).await })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spaces_around_a_location_are_ignored() {
        assert_eq!(" file:///my backups/ ".parse::<Location>().unwrap().to_string(), "file:///my backups");
    }
}
