//! A target in memory, for tests and the simulator.
//! It fails on demand; a failed write may or may not have taken effect, as with a lost response.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use crate::target::check_name;
use crate::{Error, Listing, Result, Target};

/// Files in memory. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct MemoryTarget(Arc<Mutex<Files>>);

#[derive(Debug, Default)]
struct Files {
    by_name: BTreeMap<String, Bytes>,
    failures: u64,
    /// Calls that succeed before the target goes down.
    down_after: Option<u64>,
}

impl MemoryTarget {
    /// Makes the next `calls` calls fail. Every second one takes effect nevertheless.
    pub fn fail_next(&self, calls: u64) {
        self.0.lock().failures = calls;
    }

    /// Makes all calls fail, or ends that.
    pub fn set_down(&self, is_down: bool) {
        self.0.lock().down_after = is_down.then_some(0);
    }

    /// Makes all calls after the next `calls` fail.
    pub fn set_down_after(&self, calls: u64) {
        self.0.lock().down_after = Some(calls);
    }

    /// The names of all files.
    pub fn names(&self) -> Vec<String> {
        self.0.lock().by_name.keys().cloned().collect()
    }

    /// The content of a file.
    pub fn file(&self, name: &str) -> Option<Bytes> {
        self.0.lock().by_name.get(name).cloned()
    }

    /// Replaces or removes a file.
    pub fn set_file(&self, name: &str, content: Option<Bytes>) {
        let files = &mut self.0.lock().by_name;
        match content {
            Some(content) => files.insert(name.to_owned(), content),
            None => files.remove(name),
        };
    }

    fn call<T>(&self, name: &str, operation: impl FnOnce(&mut BTreeMap<String, Bytes>) -> T) -> Result<T> {
        check_name(name)?;
        let mut files = self.0.lock();
        if files.down_after == Some(0) {
            return Err(Error::unavailable(name, "the target is down"));
        }
        files.down_after = files.down_after.map(|calls| calls - 1);
        if files.failures == 0 {
            return Ok(operation(&mut files.by_name));
        }
        files.failures -= 1;
        if files.failures % 2 == 1 {
            operation(&mut files.by_name);
        }
        Err(Error::unavailable(name, "injected failure"))
    }
}

impl Target for MemoryTarget {
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { self.call(name, |files| drop(files.insert(name.to_owned(), content))) })
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            self.call(name, |files| files.get(name).cloned())?.ok_or_else(|| Error::NotFound { file: name.to_owned() })
        })
    }

    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Listing>> {
        Box::pin(async move {
            let (name, prefix) =
                if folder.is_empty() { ("top", String::new()) } else { (folder, format!("{folder}/")) };
            self.call(name, |files| {
                let mut listing = Listing::default();
                for rest in files.range(prefix.clone()..).map_while(|(name, _)| name.strip_prefix(&prefix)) {
                    match rest.split_once('/') {
                        Some((child, _)) => listing.folders.push(child.to_owned()),
                        None => listing.files.push(rest.to_owned()),
                    }
                }
                listing.folders.sort();
                listing.folders.dedup();
                listing
            })
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { self.call(name, |files| drop(files.remove(name))) })
    }
}
