//! Failures that prevent a command from producing a reply. Expected rejections, such as a lock or a write conflict, are
//! part of the reply instead; see [`KeyError`](crate::KeyError).

/// The result type of this crate.
pub type Result<T> = std::result::Result<T, Error>;

/// A failure of this node or of its data. The client receives only an internal error.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The engine failed. The caller must stop the peer or the node and report the error; see [`nokv_engine::Error`].
    #[error(transparent)]
    Engine(#[from] nokv_engine::Error),
    /// The stored data is corrupt. The caller must never skip the record.
    ///
    /// If a record cannot be decoded, stop the node and keep its directory, which may hold the only replica. If a
    /// record refers to a missing value, fail only the request, because all replicas may lack the value.
    #[error("mvcc: corrupt {what}; {}", advice(.what))]
    Corrupt {
        /// Describes what is corrupt.
        what: &'static str,
    },
    /// A newer release wrote a record with an unknown format or field. Run that release: ignoring the field would lose
    /// information.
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
