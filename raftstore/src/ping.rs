//! A round trip through every raft loop. A loop writes and syncs its log itself, so one that does not answer is waiting
//! for the disk, and its replicas acknowledge nothing meanwhile.

use futures_channel::oneshot;
use nokv_engine::Engine;
use nokv_transport::RegionId;

use crate::Raftstore;
use crate::message::StoreMessage;

impl<E: Engine> Raftstore<E> {
    /// Resolves once every raft loop has handled a message sent after this call, or has ended. It wakes no region. The
    /// message is exempt from the mailbox's bound, so wait for one call before making the next.
    pub async fn ping(&self) {
        for mailbox in self.mailboxes() {
            let (done, result) = oneshot::channel();
            // No region has this id; the error that says so is the answer.
            if mailbox.push(StoreMessage::Progress { region: RegionId(0), done }).is_ok() {
                let _ = result.await;
            }
        }
    }
}
