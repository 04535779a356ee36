//! Who may do what, as this node knows it: a compiled table that every request reads, and that changes while the node
//! runs.
//!
//! ```text
//!   placement ──every 3 s──▶ follow.rs ──┐
//!                                        ├──▶ Access ──rules()──▶ the request path
//!   --auth-file, in a static cluster ────┘      └──▶ kept_table.rs: the last one, for the next start
//! ```
//!
//! * `caller.rs`: who is at the other end of a request's connection. `identified.rs`: turns away who is unknown.
//! * `monitors.rs`: pages that need a right.
//! * `follow.rs`: asks placement for the table. `kept_table.rs`: the file that has the last one.
//!
//! Invariants: a table is taken over whole or not at all; a node without contact goes on with its last one; one that
//! never had any knows no user ([`Rules::is_known`] is false), where there may be some.
//!
//! `salvage.rs` carries the table out of a damaged directory.
//!
//! Deliberately absent: which call needs which permission; that stands with the calls.

mod caller;
mod follow;
mod identified;
mod kept_table;
mod monitors;
mod salvage;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use nokv_access::{Caller, Rights, Rules, TableError};
use nokv_proto::accesspb::AccessTable;
use nokv_transport::tls::{Failures, Peer};
use tonic::Status;
use tonic::codegen::http::{Extensions, HeaderMap};

pub use caller::{caller_of, token_in};
pub(crate) use identified::is_guessing;
pub use identified::now_ms;
pub use kept_table::{TABLE_FILE, decode as decode_table, encode as encode_table};
pub use monitors::monitors_only;
pub use salvage::salvage_table;

/// What this node knows of permissions. Clones are the same.
#[derive(Clone, Debug)]
pub struct Access(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    rules: ArcSwap<Rules>,
    /// Where the last table is kept.
    kept: Option<PathBuf>,
    /// Of nodes, and of everybody while permissions are off.
    everything: Arc<Rights>,
    /// Tokens that nobody knows, by the address of who has shown them.
    unknown_tokens: Failures,
}

/// Why a table was not taken over; the one before counts.
#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    /// Correct the table.
    #[error(transparent)]
    Table(#[from] TableError),
    /// It counts, but would be forgotten by a restart. Look after the disk.
    #[error("failed to save permissions in {}: {source}", path.display())]
    Disk {
        /// The file.
        path: PathBuf,
        /// The system's reason.
        source: io::Error,
    },
}

impl Default for Access {
    /// Permissions are off.
    fn default() -> Self {
        Self::with(Rules::default(), None)
    }
}

impl Access {
    fn with(rules: Rules, kept: Option<PathBuf>) -> Self {
        Self(Arc::new(Shared {
            rules: ArcSwap::from_pointee(rules),
            kept,
            everything: Arc::new(Rights::everything("")),
            unknown_tokens: Failures::default(),
        }))
    }

    /// Permissions of a node in this directory, which keeps its last table. Without one, `if_none` counts.
    ///
    /// # Errors
    /// The disk fails. If no copy of the file is intact, nobody is known: the cluster has the table.
    pub fn open(workdir: &Path, if_none: Rules) -> io::Result<Self> {
        let path = workdir.join(TABLE_FILE);
        let rules = match kept_table::read(&path)? {
            Some(Ok(table)) => Rules::compile(&table).unwrap_or_else(|_| Rules::unknown()),
            Some(Err(_)) => Rules::unknown(),
            None => if_none,
        };
        Ok(Self::with(rules, Some(path)))
    }

    /// The rules as they are now. To be held for a moment only; [`Access::rules_for_long`] is for longer.
    pub fn rules(&self) -> Guard<Arc<Rules>> {
        self.0.rules.load()
    }

    /// The same, for who keeps them while others are taken over.
    pub fn rules_for_long(&self) -> Arc<Rules> {
        self.0.rules.load_full()
    }

    /// What the sender of a request with these headers and extensions may do. Nodes may do everything, and so may
    /// everybody while permissions are off. Whoever has a certificate but is in no table has no right.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if nobody knows who it is; `UNAVAILABLE` until the cluster's table is known.
    pub fn rights_of(&self, headers: &HeaderMap, extensions: &Extensions) -> Result<Arc<Rights>, Status> {
        let rules = self.rules();
        if !rules.is_enabled() {
            return Ok(self.0.everything.clone());
        }
        match caller_of(headers, extensions, &rules, now_ms()) {
            Caller::Node => Ok(self.0.everything.clone()),
            _ if !rules.is_known() => {
                Err(Status::unavailable("this node has not loaded the cluster's permissions yet"))
            }
            Caller::User(name) => Ok(rules.user(&name).unwrap_or_else(|| Arc::new(Rights::nothing(&name)))),
            Caller::Unknown => Err(self.unidentified(headers, Peer::of(extensions))),
        }
    }

    /// The table that is kept in `workdir`, if a copy of it is intact.
    ///
    /// # Errors
    /// The disk fails.
    pub fn stored_table(workdir: &Path) -> io::Result<Option<AccessTable>> {
        Ok(kept_table::read(&workdir.join(TABLE_FILE))?.and_then(Result::ok))
    }

    /// Sets or removes the table of a directory that has no identity yet.
    #[doc(hidden)]
    pub fn store_first_table(workdir: &Path, table: Option<&AccessTable>) -> io::Result<()> {
        let path = workdir.join(TABLE_FILE);
        table.map_or_else(|| kept_table::remove(&path), |table| kept_table::write(&path, table))
    }

    /// Takes a table over, and keeps it in the directory.
    ///
    /// # Errors
    /// [`AccessError`]
    pub fn take(&self, table: &AccessTable) -> Result<(), AccessError> {
        self.0.rules.store(Arc::new(Rules::compile(table)?));
        let Some(path) = &self.0.kept else { return Ok(()) };
        kept_table::write(path, table).map_err(|source| AccessError::Disk { path: path.clone(), source })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use nokv_proto::accesspb::User;

    use super::*;

    fn table(revision: u64, users: &[&str]) -> AccessTable {
        let user = |name: &&str| User { name: (*name).to_owned(), ..User::default() };
        AccessTable { revision, enabled: true, users: users.iter().map(user).collect(), ..AccessTable::default() }
    }

    #[test]
    fn the_last_table_counts_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let access = Access::open(dir.path(), Rules::default()).unwrap();
        assert!(!access.rules().is_enabled());
        access.take(&table(1, &["alice"])).unwrap();
        // What is wrong is not taken over.
        assert!(access.take(&table(2, &["bob", "bob"])).is_err());
        for access in [access, Access::open(dir.path(), Rules::unknown()).unwrap()] {
            assert!(access.rules().is_known() && access.rules().is_enabled());
            assert_eq!(access.rules().revision(), 1);
            assert!(access.rules().user("alice").is_some());
        }
    }

    #[test]
    fn who_has_no_table_or_half_of_one_knows_nobody() {
        let dir = tempfile::tempdir().unwrap();
        let is_known = || Access::open(dir.path(), Rules::unknown()).unwrap().rules().is_known();
        assert!(!is_known());
        Access::open(dir.path(), Rules::default()).unwrap().take(&table(1, &["alice"])).unwrap();
        assert!(is_known());
        let file = dir.path().join(TABLE_FILE);
        let whole = fs::read(&file).unwrap();
        for damaged in [&whole[..whole.len() - 1], &[], &[2], &[&whole[..], b"x"].concat()] {
            fs::write(file.with_extension("copy"), &whole).unwrap();
            fs::write(&file, damaged).unwrap();
            assert!(is_known(), "the copy is intact: {damaged:?}");
            fs::write(file.with_extension("copy"), damaged).unwrap();
            assert!(!is_known(), "{damaged:?}");
        }
    }
}
