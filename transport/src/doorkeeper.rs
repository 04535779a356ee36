//! Admission of nodes: the right to send raft messages to this one. It is checked once for each connection, before
//! anything is read from it, and for each snapshot: a vote or an acknowledgement counts for the store that made the
//! promise, and that is a directory, not an address.

use std::fmt::Debug;

use nokv_proto::nokvpb::Hello;

use crate::StoreId;

/// Identity of this node, and the check of other nodes' identities.
pub trait Doorkeeper: Debug + Send + Sync + 'static {
    /// Identity of this node, as sent to the store `to`.
    ///
    /// # Errors
    /// It is not a member of the cluster any more; the text says why.
    fn introduce(&self, to: StoreId) -> Result<Hello, String>;

    /// Checks that a node with this identity may send messages. May wait for the disk.
    ///
    /// # Errors
    /// It may not; the text is for the logs of both, and says what the operator must do.
    fn admit(&self, caller: &Hello) -> Result<(), String>;

    /// This node's recovery number. Once it rises, nothing more is read from the connections that were admitted under a
    /// lower one. Must not block.
    fn recovery_number(&self) -> u64 {
        0
    }
}

/// Admits every store without a check: for networks whose nodes have no directories.
#[derive(Debug)]
pub(crate) struct OpenDoor(pub(crate) StoreId);

impl Doorkeeper for OpenDoor {
    fn introduce(&self, to: StoreId) -> Result<Hello, String> {
        Ok(Hello { store_id: self.0.0, to_store_id: to.0, ..Hello::default() })
    }

    fn admit(&self, caller: &Hello) -> Result<(), String> {
        if caller.to_store_id == self.0.0 {
            return Ok(());
        }
        Err(format!("store id mismatch: this is store {}, not store {}", self.0, caller.to_store_id))
    }
}
