//! Receives a snapshot: every chunk is checked (checksum, order, keys of the region) and goes into an import of the
//! engine. Only a whole one, durable on this disk, is passed to the raft loop.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use nokv_engine::{Engine, Importer, WriteOp, WriteOps};
use nokv_proto::metapb::Region;
use nokv_proto::raft_serverpb::RaftMessage;
use nokv_transport::{RegionId, SnapshotSink, StoreId};
use parking_lot::Mutex;
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};

use super::chunk::{self, Chunk, Counting, Totals};
use super::{ArrivedSnapshot, SnapshotHead, in_region};
use crate::low_disks::LowDisks;
use crate::mailboxes::Mailboxes;
use crate::message::StoreMessage;
use crate::region_size::RegionSize;
use crate::shrinking::{NO_ROOM, SHRINKS, ShrinkCheck};
use crate::{Config, RegionExt};

/// The most snapshots of one region on this disk. A leader repeats its snapshot until the follower has restored it, and
/// only the apply loop removes those that were replaced.
const IMPORTS_MAX: usize = 2;

/// Receives snapshots: one for each store.
pub trait SnapshotReceiver: fmt::Debug + Send + Sync {
    /// Begins to receive a snapshot.
    ///
    /// # Errors
    /// Why not.
    fn begin(&self, message: RaftMessage) -> Result<Box<dyn SnapshotSink>, String>;
}

/// The receiver of a store on `E`.
#[derive(Debug)]
pub(crate) struct EngineReceiver<E> {
    engine: E,
    store: StoreId,
    mailboxes: Arc<Mailboxes>,
    receiving: Arc<Mutex<BTreeSet<RegionId>>>,
    receiving_max: usize,
    disks: Arc<LowDisks>,
    counter: AtomicU64,
}

impl<E: Engine> EngineReceiver<E> {
    pub(crate) fn new(
        engine: E,
        store: StoreId,
        mailboxes: Arc<Mailboxes>,
        disks: &Arc<LowDisks>,
        config: &Config,
    ) -> Self {
        Self {
            engine,
            store,
            mailboxes,
            receiving: Arc::default(),
            receiving_max: config.snapshots_receiving_max,
            disks: disks.clone(),
            counter: AtomicU64::new(0),
        }
    }

    fn reserve(&self, region: RegionId) -> Result<Reserved, String> {
        let mut receiving = self.receiving.lock();
        if receiving.len() >= self.receiving_max {
            return Err(format!("this store is already receiving {} snapshots", receiving.len()));
        }
        if !receiving.insert(region) {
            return Err(format!("a snapshot of region {region} is already being received"));
        }
        Ok(Reserved { region, receiving: self.receiving.clone() })
    }

    /// The beginning of the name for a further import of the region.
    fn import_prefix(&self, Reserved { region, .. }: &Reserved) -> Result<String, String> {
        let prefix = format!("snapshot-{}-", region.0);
        let imports = self.engine.imports().map_err(|error| error.to_string())?;
        if imports.iter().filter(|name| name.starts_with(&prefix)).count() >= IMPORTS_MAX {
            return Err(format!("earlier snapshots of region {region} are still waiting to be applied"));
        }
        Ok(prefix)
    }
}

impl<E: Engine> SnapshotReceiver for EngineReceiver<E> {
    fn begin(&self, message: RaftMessage) -> Result<Box<dyn SnapshotSink>, String> {
        let raft = Message::parse_from_carllerche_bytes(&message.message).map_err(|error| error.to_string())?;
        let head = (raft.get_msg_type() == MessageType::MsgSnapshot)
            .then(|| raft.get_snapshot())
            .and_then(SnapshotHead::of)
            .filter(|SnapshotHead { region, .. }| {
                region.id == message.region_id && region.peer_on(self.store) == message.to_peer.as_ref()
            })
            .ok_or("the message does not describe a snapshot for a peer of this store")?;
        let SnapshotHead { region, safe_point } = head;
        let reserved = self.reserve(region.region_id())?;
        let prefix = self.import_prefix(&reserved)?;
        let check = (raft.context == SHRINKS).then(|| self.disks.shrinking.begin(&self.engine, &region));
        let shrink_check = check.transpose()?;
        let index = raft.get_snapshot().get_metadata().index;
        let number = self.counter.fetch_add(1, Ordering::Relaxed);
        // Names of an earlier life of this process may be in use until they are taken in or discarded at its start.
        let import = format!("{prefix}{index}-{}-{number}", raft.term);
        let importer = self.engine.importer(&import).map_err(|error| error.to_string())?;
        Ok(Box::new(EngineSink {
            message,
            region,
            safe_point,
            import,
            importer: Some(importer),
            shrink_check,
            disks: self.disks.clone(),
            store: self.store,
            counting: Counting::default(),
            size: RegionSize::default(),
            ended: None,
            mailboxes: self.mailboxes.clone(),
            _reserved: reserved,
        }))
    }
}

/// A place among the snapshots that are received at the same time.
#[derive(Debug)]
struct Reserved {
    region: RegionId,
    receiving: Arc<Mutex<BTreeSet<RegionId>>>,
}

impl Drop for Reserved {
    fn drop(&mut self) {
        self.receiving.lock().remove(&self.region);
    }
}

struct EngineSink {
    message: RaftMessage,
    region: Region,
    safe_point: u64,
    import: String,
    importer: Option<Box<dyn Importer>>,
    /// For a snapshot that is sent only to free space.
    shrink_check: Option<ShrinkCheck>,
    disks: Arc<LowDisks>,
    store: StoreId,
    counting: Counting,
    size: RegionSize,
    ended: Option<Totals>,
    mailboxes: Arc<Mailboxes>,
    _reserved: Reserved,
}

impl EngineSink {
    fn put_all(&mut self, batch: &[u8]) -> Result<(), String> {
        let importer = self.importer.as_mut().ok_or("the snapshot has already failed")?;
        if let Some(check) = &mut self.shrink_check {
            check.admit(batch.len() as u64)?;
        } else if !self.disks.admits_backlog(self.store, batch.len() as u64) {
            return Err(NO_ROOM.to_owned());
        }
        let mut records = 0;
        for op in WriteOps::new(batch) {
            match op.map_err(|error| error.to_string())? {
                WriteOp::Put { cf, key, value } if in_region(&self.region, key) => {
                    importer.add(cf, key, value).map_err(|error| error.to_string())?;
                    self.size += RegionSize { bytes: (key.len() + value.len()) as u64, records: 1 };
                }
                _ => return Err("a chunk contains data that does not belong to the snapshot".to_owned()),
            }
            records += 1;
        }
        self.counting.add(batch, records);
        Ok(())
    }
}

impl SnapshotSink for EngineSink {
    fn chunk(&mut self, chunk: Bytes) -> Result<(), String> {
        let taken = match chunk::decode(&chunk) {
            _ if self.ended.is_some() => Err("received a chunk after the last one".to_owned()),
            None => Err("checksum mismatch in a chunk".to_owned()),
            Some(Chunk::Data(batch)) => self.put_all(&batch),
            Some(Chunk::End(totals)) => {
                self.ended = Some(totals);
                Ok(())
            }
        };
        if taken.is_err() {
            self.importer = None;
        }
        taken
    }

    fn finish(mut self: Box<Self>) -> Result<(), String> {
        let importer = self.importer.take().ok_or("the snapshot has already failed")?;
        if self.ended != Some(self.counting.totals()) {
            return Err("the snapshot is incomplete".to_owned());
        }
        // Its view would keep the engine from dropping the old files.
        self.shrink_check = None;
        self.mailboxes.admit_snapshot()?;
        importer.finish().map_err(|error| error.to_string())?;
        let Self { message, region, import, safe_point, size, mailboxes, .. } = *self;
        mailboxes.snapshot_sizes.lock().insert(region.region_id(), size);
        let arrived = ArrivedSnapshot { message, region, import, safe_point };
        let mailbox = mailboxes.of(arrived.region.region_id());
        mailbox.push(StoreMessage::Snapshot(Box::new(arrived))).map_err(|_| "this node is shutting down".to_owned())
    }
}

impl fmt::Debug for EngineSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EngineSink").field("import", &self.import).finish_non_exhaustive()
    }
}
