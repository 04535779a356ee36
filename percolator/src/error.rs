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
    /// A record does not decode, or a value that a record names is missing. Stop, and keep the directory: there may
    /// be no other replica. Never skip the record.
    #[error(
        "mvcc: corrupt {what}; keep the directory: it may hold the only copy. Replace this store only if other stores \
         have replicas of all its regions (see \"Damaged files\" in docs/operations.md)"
    )]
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_for_a_corrupt_record_is_safe_without_replicas() {
        let text = Error::Corrupt { what: "lock record" }.to_string();
        assert!(text.contains("keep the directory") && text.contains("only if other stores have replicas"), "{text}");
    }
}
