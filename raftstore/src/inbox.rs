//! Delivers each message from the network to the mailbox of the raft loop that owns the region. If the mailbox is full,
//! the message is dropped, and Raft retransmits as needed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use nokv_proto::raft_serverpb::RaftMessage;
use nokv_transport::{Inbox, RegionId, SnapshotSink, StoreId};

use crate::mailboxes::Mailboxes;
use crate::message::StoreMessage;
use crate::snapshot::SnapshotReceiver;
use crate::store::is_store_message;

/// The store's implementation of the transport's [`Inbox`].
#[derive(Clone, Debug)]
pub struct StoreInbox {
    mailboxes: Arc<Mailboxes>,
    snapshots: Arc<dyn SnapshotReceiver>,
}

impl StoreInbox {
    pub(crate) fn new(mailboxes: Arc<Mailboxes>, snapshots: Arc<dyn SnapshotReceiver>) -> Self {
        Self { mailboxes, snapshots }
    }
}

impl Inbox for StoreInbox {
    fn raft_message(&self, message: RaftMessage) {
        if self.mailboxes.is_isolated.load(Ordering::Relaxed) {
            return;
        }
        if is_store_message(&message) {
            for mailbox in self.mailboxes.all() {
                let _ = mailbox.offer(StoreMessage::Raft(message.clone()));
            }
            return;
        }
        let mailbox = self.mailboxes.of(RegionId(message.region_id));
        let _ = mailbox.offer(StoreMessage::Raft(message));
    }

    fn unreachable(&self, store: StoreId) {
        for mailbox in self.mailboxes.all() {
            let _ = mailbox.offer(StoreMessage::Unreachable(store));
        }
    }

    fn snapshot(&self, message: RaftMessage) -> Result<Box<dyn SnapshotSink>, String> {
        self.mailboxes.admit_snapshot()?;
        self.snapshots.begin(message)
    }
}
