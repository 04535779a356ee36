//! The snapshots that are being received. One whose connection breaks is kept for a moment, so that its sender can ask
//! how far it has come and go on from there. On a link that breaks more often than a snapshot takes, none would arrive
//! otherwise.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::network::GrpcNetwork;
use crate::{SnapshotSink, StoreId};

/// How long both ends wait for the next connection. Short, since the transfer keeps its place at both.
pub(super) const RESUME_TIME_MAX: Duration = Duration::from_secs(10);
/// Of the response that says how many chunks have arrived.
pub(super) const PROGRESS_HEADER: &str = "nokv-chunks";

/// The transfers that can be resumed, by their sender and its id for them.
#[derive(Default)]
pub(super) struct Transfers(Mutex<BTreeMap<(StoreId, u64), Weak<Transfer>>>);

/// One snapshot. A connection that is taken for broken may still deliver chunks beside the next one.
pub(super) struct Transfer {
    region: u64,
    /// `None` once it has ended.
    sink: Mutex<Option<Box<dyn SnapshotSink>>>,
    /// Those that the sink has taken.
    chunks: AtomicU64,
    connections: AtomicUsize,
}

impl Transfer {
    pub(super) fn chunks(&self) -> u64 {
        self.chunks.load(SeqCst)
    }

    /// Passes the chunk `number` to the sink, unless that has it already. Blocks on the disk.
    pub(super) fn add(&self, number: u64, chunk: Bytes) -> Result<(), String> {
        let mut kept = self.sink.lock();
        if number < self.chunks() {
            return Ok(());
        }
        let mut sink = kept.take().filter(|_| number == self.chunks()).ok_or(ENDED)?;
        sink.chunk(chunk)?;
        *kept = Some(sink);
        self.chunks.fetch_add(1, SeqCst);
        Ok(())
    }

    /// Blocks on the disk.
    pub(super) fn finish(&self) -> Result<(), String> {
        let sink = self.sink.lock().take();
        sink.ok_or(ENDED)?.finish()
    }
}

const ENDED: &str = "the snapshot has already failed, or was replaced";

/// A connection's hold on a transfer.
pub(super) struct Receiving {
    network: Arc<GrpcNetwork>,
    transfer: Arc<Transfer>,
    can_resume: bool,
}

impl Receiving {
    /// Begins a transfer into the sink of `open`. It replaces one of the same region that has no connection, whose
    /// sender may have crashed. Blocks on the disk.
    pub(super) fn begin(
        network: &Arc<GrpcNetwork>,
        from: StoreId,
        id: u64,
        region: u64,
        open: impl FnOnce() -> Result<Box<dyn SnapshotSink>, String>,
    ) -> Result<Self, String> {
        let others = Vec::from_iter(network.transfers.0.lock().values().filter_map(Weak::upgrade));
        for waiting in others.iter().filter(|other| other.region == region && other.connections.load(SeqCst) == 0) {
            *waiting.sink.lock() = None;
        }
        let (sink, chunks, connections) = (Mutex::new(Some(open()?)), AtomicU64::new(0), AtomicUsize::new(1));
        let transfer = Arc::new(Transfer { region, sink, chunks, connections });
        let mut known = network.transfers.0.lock();
        known.retain(|_, transfer| transfer.strong_count() > 0);
        known.extend((id != 0).then(|| ((from, id), Arc::downgrade(&transfer))));
        Ok(Self { network: network.clone(), transfer, can_resume: id != 0 })
    }

    /// Goes on with a transfer, if it is still kept.
    pub(super) fn resume(network: &Arc<GrpcNetwork>, from: StoreId, id: u64) -> Option<Self> {
        let transfer = network.transfers.0.lock().get(&(from, id))?.upgrade()?;
        transfer.connections.fetch_add(1, SeqCst);
        Some(Self { network: network.clone(), transfer, can_resume: true })
    }

    pub(super) fn transfer(&self) -> Arc<Transfer> {
        self.transfer.clone()
    }
}

impl Drop for Receiving {
    fn drop(&mut self) {
        self.transfer.connections.fetch_sub(1, SeqCst);
        // A sink that is locked is at work on a chunk.
        if self.can_resume && self.transfer.sink.try_lock().is_none_or(|sink| sink.is_some()) {
            let (transfer, mut stopping) = (self.transfer(), self.network.stopping.subscribe());
            self.network.runtime.spawn(async move {
                let _ = timeout(RESUME_TIME_MAX, stopping.wait_for(|stopping| *stopping)).await;
                drop(transfer);
            });
        }
    }
}
