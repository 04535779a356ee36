//! Failures of a command: it has no reply. Refusals that *are* a reply (locked, conflict, …) are a
//! [`KeyError`](crate::KeyError) inside it.

/// The crate's result.
pub type Result<T> = std::result::Result<T, Error>;

/// A failure of this machine or its data; no reply to the client follows from it but "internal".
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The engine failed. Do what [`nokv_engine::Error`] says: stop the peer or the node loudly.
    #[error(transparent)]
    Engine(#[from] nokv_engine::Error),
    /// A record does not decode: stop, and keep the directory, since there may be no other replica. Or a value that a
    /// record names is missing, which all replicas may share: fail the request. Never skip the record.
    #[error("mvcc: corrupt {what}; {}", advice(.what))]
    Corrupt {
        /// The record, and its fault.
        what: &'static str,
    },
    /// A record of a format or with a field that this version does not know: written by a newer one. Run that one;
    /// reading on would lose what the field says.
    #[error("mvcc: unknown {what} {tag:#04x}, written by a newer version; run that version or a later one")]
    UnknownFormat {
        /// Kind of tag.
        what: &'static str,
        /// The tag as found.
        tag: u8,
    },
}

const NO_VALUE: &str = "value: a record refers to a value that is missing";
pub(crate) const MISSING_VALUE: Error = Error::Corrupt { what: NO_VALUE };

impl Error {
    /// True if a record is intact, but its large value is missing.
    #[doc(hidden)]
    pub fn is_missing_value(&self) -> bool {
        matches!(self, Error::Corrupt { what: NO_VALUE })
    }
}

fn advice(what: &str) -> &'static str {
    if what == NO_VALUE {
        return "run `nokv region check --all` (see \"Missing values\" in docs/operations.md)";
    }
    "keep the directory: it may hold the only copy. Replace this store only if other stores have replicas of all its \
     regions (see \"Damaged files\" in docs/operations.md)"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_for_a_corrupt_record_is_safe_without_replicas() {
        let text = Error::Corrupt { what: "lock record" }.to_string();
        assert!(text.contains("keep the directory") && text.contains("only if other stores have replicas"), "{text}");
    }
}
