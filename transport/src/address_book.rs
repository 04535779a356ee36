//! Addresses of stores. One book is shared by everything in a process that connects to stores. It may change while it
//! is read: stores join, move and leave.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;

use crate::StoreId;

/// The address of each known store. Clones share one book; a change is seen by all of them.
#[derive(Clone, Debug, Default)]
pub struct AddressBook {
    entries: Arc<RwLock<BTreeMap<StoreId, Arc<str>>>>,
}

impl AddressBook {
    /// An empty book.
    #[must_use]
    pub fn new() -> AddressBook {
        AddressBook::default()
    }

    /// Sets the address of `store`: `host:port`, `[ipv6]:port`. Connections to an address that changed are replaced
    /// within about a second.
    ///
    /// # Errors
    /// The text is no such address; the book is as it was.
    pub fn set(&self, store: StoreId, address: &str) -> Result<(), BadAddress> {
        check(address).map_err(|reason| BadAddress { store, address: address.to_owned(), reason })?;
        self.entries.write().insert(store, address.into());
        Ok(())
    }

    /// Removes `store`; returns true if it was known. Connections to it end within about a second.
    pub fn remove(&self, store: StoreId) -> bool {
        self.entries.write().remove(&store).is_some()
    }

    /// Address of `store`, if it is known.
    #[must_use]
    pub fn get(&self, store: StoreId) -> Option<Arc<str>> {
        self.entries.read().get(&store).cloned()
    }

    /// All entries, by store id.
    #[must_use]
    pub fn entries(&self) -> Vec<(StoreId, Arc<str>)> {
        self.entries.read().iter().map(|(store, address)| (*store, Arc::clone(address))).collect()
    }
}

/// A text that is no address. Nothing was changed; the caller corrects its configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("store {store}: invalid address {address:?}, expected host:port: {reason}")]
pub struct BadAddress {
    /// The store whose address it was to be.
    pub store: StoreId,
    /// The text as given.
    pub address: String,
    /// The fault in it.
    pub reason: &'static str,
}

fn check(address: &str) -> Result<(), &'static str> {
    match nokv_proto::values::connectable_address(address)? {
        (_, 0) => Err("the port must not be 0"),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clones_share_one_book() {
        let book = AddressBook::new();
        let other = book.clone();
        book.set(StoreId(1), "localhost:20160").unwrap();
        assert_eq!(other.get(StoreId(1)).as_deref(), Some("localhost:20160"));
        other.set(StoreId(1), "[::1]:20161").unwrap();
        assert_eq!(book.entries(), vec![(StoreId(1), "[::1]:20161".into())]);
        assert!(book.remove(StoreId(1)));
        assert!(!other.remove(StoreId(1)));
        assert_eq!(other.get(StoreId(1)), None);
    }

    #[test]
    fn a_bad_address_is_refused_and_leaves_the_old_one() {
        let book = AddressBook::new();
        book.set(StoreId(7), "db-7.internal:20160").unwrap();
        for bad in ["", "host", ":1", "host:", "host:0", "host:65536", "::1:80", "http://host:80", "a b:80"] {
            let error = book.set(StoreId(7), bad).unwrap_err();
            assert_eq!(error.address, bad);
            assert!(error.to_string().starts_with("store 7: "), "{error}");
        }
        assert_eq!(book.get(StoreId(7)).as_deref(), Some("db-7.internal:20160"));
    }
}
