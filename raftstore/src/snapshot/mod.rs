//! Snapshots: a region's data at one applied index, for a peer that lags behind the log's beginning.
//!
//! ```text
//!   raft wants one ─► apply loop: a view after what is applied so far ─► raft: MsgSnapshot
//!        ─► source: chunk by chunk from that view ═══ network ═══► sink: checked, into an import of the engine
//!        ─► raft loop: restores, ONE synced write (`Liveness::Applying`) ─► apply loop: takes the import in ─► normal
//! ```
//!
//! 1. Make: raft asks `log_storage.rs::snapshot`, which has none. When it is the region's turn,
//!    `store/snapshots.rs::make_snapshots` has the apply loop take a view, and `peer/snapshot.rs::snapshot_made` keeps
//!    it for all peers that need one.
//! 2. Send: `peer/snapshot.rs::send_snapshot`, on a connection of its own; the network resumes it if that breaks. Raft
//!    learns of the end in any case (`peer/snapshot.rs::snapshot_sent`). If the leader crashes, the next one sends its
//!    own.
//! 3. Receive: `snapshot/sink.rs::finish` passes on only what is whole and durable.
//! 4. Wait: `peer/snapshot.rs::take_due_snapshot` returns it once all entries before it are applied;
//!    `store/snapshots.rs::restore` sees to it that no other region here owns a part of its range. Up to here a crash
//!    of the receiver leaves an import that the start discards (`open.rs::finish_what_was_begun`).
//! 5. Restore: `peer/snapshot.rs::restore` replaces log, hard state and record in one synced write.
//! 6. Take in: `apply/action.rs::take_in` puts the import in the place of the old data. After a crash from step 5 on,
//!    `apply/action.rs::resume` does it (again) at the start.
//! 7. Show: `store/snapshots.rs::snapshot_applied` lets request threads see the region.

pub mod chunk;
mod head;
mod sink;
mod source;

use std::fmt::Debug;

use nokv_engine::failpoint::{self, SNAPSHOT_WITHOUT_MARKS};
use nokv_engine::{Engine, ReadView};
use nokv_proto::metapb::Region;
use nokv_proto::raft_serverpb::RaftMessage;
use nokv_transport::{Network, OutgoingSnapshot, PeerId, RegionId, SnapshotReport, SnapshotSource, StoreId};
use raft::eraftpb::Snapshot;

use crate::log_storage::conf_state;
use crate::marks::MarksRecord;
use crate::message::{Mailbox, StoreMessage};
use crate::records::{ApplyRecord, RegionRecord};
use crate::{RegionExt, SafePoint, StoreError};

pub use head::SnapshotHead;
pub(crate) use sink::EngineReceiver;
pub use sink::SnapshotReceiver;
use source::ViewContent;

/// A snapshot's data, to be read any number of times.
pub trait SnapshotContent: Debug + Send + Sync {
    /// A reading from the beginning, in chunks of about `chunk_bytes`.
    fn open(&self, chunk_bytes: usize) -> Box<dyn SnapshotSource>;
}

/// A snapshot that is ready to be sent.
#[derive(Clone, Debug)]
pub struct RegionSnapshot {
    /// raft's description: index, term, members, and the [`SnapshotHead`] as its data.
    pub description: Snapshot,
    /// The data.
    pub content: std::sync::Arc<dyn SnapshotContent>,
}

impl RegionSnapshot {
    /// A snapshot of `region` as `engine` holds it now. Soon after a crash the data may be newer than the index; the
    /// receiver then applies some writes a second time.
    ///
    /// # Errors
    /// If a record is missing or the engine fails.
    pub fn make<E: Engine>(engine: &E, region: RegionId) -> Result<Self, StoreError> {
        let view = engine.view();
        let apply = ApplyRecord::load(&view, region)?;
        let record = RegionRecord::load(&view, region)?;
        let mut description = Snapshot::default();
        let metadata = description.mut_metadata();
        (metadata.index, metadata.term) = (apply.applied_index, apply.applied_term);
        metadata.set_conf_state(conf_state(&record.region));
        // The view has what the region's log said of the safe point before anything went below it.
        let safe_point = SafePoint::load(&view)?.get();
        let is_forgotten = failpoint::is_on(SNAPSHOT_WITHOUT_MARKS);
        let marks = if is_forgotten { MarksRecord::default() } else { MarksRecord::load(&view, region)? };
        description.data = SnapshotHead { region: record.region.clone(), safe_point }.encode_with(&marks);
        Ok(Self { description, content: std::sync::Arc::new(ViewContent::new(view, record.region)) })
    }
}

/// Reads the data here that a snapshot of `new` would replace: its replica, and the sources of merges in its range.
pub(crate) fn replaced_by<E: Engine>(
    engine: &E,
    new: &Region,
    chunk_bytes: usize,
) -> Result<Box<dyn SnapshotSource>, StoreError> {
    let view = engine.view();
    let mut old = RegionRecord::load(&view, new.region_id())?.region;
    if new.start_key < old.start_key {
        old.start_key = new.start_key.clone();
    }
    if !old.end_key.is_empty() && (new.end_key.is_empty() || new.end_key > old.end_key) {
        old.end_key = new.end_key.clone();
    }
    Ok(ViewContent::new(view, old).open(chunk_bytes))
}

/// Sends a snapshot that raft has asked for.
#[derive(Debug)]
pub struct SnapshotSender {
    /// The store to send it to.
    pub to: StoreId,
    /// The message that describes it.
    pub message: RaftMessage,
    /// Its data.
    pub source: Box<dyn SnapshotSource>,
}

impl SnapshotSender {
    /// Hands it to the network; how it ended comes to `mailbox`.
    pub fn send(self, network: &dyn Network, mailbox: &Mailbox) {
        let region = RegionId(self.message.region_id);
        let peer = PeerId(self.message.to_peer.map_or(0, |peer| peer.id));
        let mailbox = mailbox.clone();
        let report = SnapshotReport::new(move |outcome: Result<(), String>| {
            // A loop that has ended needs no report.
            let _ = mailbox.push(StoreMessage::SnapshotSent { region, peer, arrived: outcome.is_ok() });
        });
        network.send_snapshot(self.to, self.message, OutgoingSnapshot { source: self.source, report });
    }
}

/// A received snapshot: a finished import of the engine, and the message that described it.
#[derive(Debug)]
pub struct ArrivedSnapshot {
    /// With raft's `MsgSnapshot` inside.
    pub message: RaftMessage,
    /// The region as of the snapshot.
    pub region: Region,
    /// The import's name.
    pub import: String,
    /// Below it, the data may be missing.
    pub safe_point: u64,
}

/// All of a view's range of a region, as a check that nobody reads beyond it.
pub(crate) fn in_region(region: &Region, key: &[u8]) -> bool {
    region.range().contains(key)
}

impl<V: ReadView> Debug for ViewContent<V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ViewContent").field("region", &self.region().id).finish_non_exhaustive()
    }
}
