//! The receipt on this store's disk, by which an old copy of the disk is noticed. See `docs/design/copies.md`.
//! It only rises, and is synced before placement sees it, so no crash leaves a lower one than placement knows.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nokv_client::PlacementLeader;
use nokv_engine::{Cf, Engine, WriteBatch};
use nokv_proto::pdpb::{PutStoreRequest, RequestHeader};
use nokv_proto::version::Feature;
use nokv_raftstore::Raftstore;
use nokv_raftstore::marks::StandbyMark;
use slog::{Logger, info, warn};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};
use tonic::metadata::MetadataMap;
use tonic::{Request, Status};

use super::reporter::{StoreSelf, TIMEOUT, late};
use crate::executor::{DiskCheck, Hold};
use crate::placement::{
    DIRECTORY_HEADER, MARK_HEADERS, OLD_DISK_HEADER, OLD_PLACEMENT_HEADER, OPENED_AT_HEADER, RECEIPT_HEADER, number_in,
};

/// Its key in [`Cf::Raft`]. The value is a u64le.
const KEY: [u8; 1] = [0x1a];
/// Interval of renewals, while the store applies entries.
const RENEW_EVERY: Duration = Duration::from_secs(1);

pub(super) struct Receipt<E: Engine> {
    me: StoreSelf<E>,
    raftstore: Raftstore<E>,
    log: Logger,
    /// What is synced, once it has been read. Locked while it is shown or written.
    kept: Arc<Mutex<Option<u64>>>,
    /// It is to be shown even if the store is idle.
    is_due: AtomicBool,
    pub(super) check: Arc<DiskCheck>,
}

impl<E: Engine> Receipt<E> {
    pub(super) fn new(me: StoreSelf<E>, raftstore: Raftstore<E>, check: Arc<DiskCheck>, log: Logger) -> Self {
        Self { me, raftstore, log, kept: Arc::default(), is_due: AtomicBool::new(false), check }
    }

    /// A snapshot from stores on old disks would erase the newer commits, so none is taken before the first check.
    pub(super) fn protect_disk(&self) {
        if !matches!(self.read(), Ok(0)) {
            self.raftstore.defer_snapshots();
        }
    }

    /// Only a renewal holds or releases the store, because heartbeats may overtake it.
    pub(super) fn note_heartbeat(&self, response: &MetadataMap) {
        self.is_due.store(response.contains_key(OLD_PLACEMENT_HEADER), Ordering::Relaxed);
    }

    /// Renews it now, and after entries were applied. A failure is retried; the heartbeats notice a lost leader.
    pub(super) async fn keep_renewing(&self, leader: &PlacementLeader) -> Infallible {
        let mut covered = None;
        loop {
            let applied = Some(self.raftstore.regions().iter().map(|it| it.applied_index).fold(0, u64::wrapping_add));
            if applied != covered || self.is_due.load(Ordering::Relaxed) {
                covered = self.renew(leader).await.ok().and(applied);
            }
            sleep(RENEW_EVERY).await;
        }
    }

    /// Reports an old disk, and then makes all earlier copies of this one recognizable.
    pub(super) async fn renew(&self, leader: &PlacementLeader) -> Result<(), Status> {
        let mut kept = self.kept.clone().lock_owned().await;
        let old = kept.map_or_else(|| self.read(), Ok)?;
        *kept = Some(old);
        let mut headers = self.show(leader, old, false).await?;
        if self.hold_for(&headers) == Some(Hold::OldDisk) {
            headers = self.show(leader, old, true).await?;
        }
        if let Some(hold) = self.hold_for(&headers) {
            return Err(Status::failed_precondition(hold.reason()));
        }
        let mark = MARK_HEADERS.into_iter().find_map(|(state, name)| {
            let (epoch, opened_at) = (number_in(&headers, name)?, number_in(&headers, OPENED_AT_HEADER)?);
            Some(StandbyMark { epoch, state, opened_at, ..StandbyMark::default() })
        });
        if self.check.admit().is_err() {
            info!(self.log, "the disk is accepted, and the store serves requests again");
        }
        self.check.conclude(mark);
        self.raftstore.set_isolated(false);
        let next = number_in(&headers, RECEIPT_HEADER);
        let may_write =
            self.raftstore.cluster_version().get().enables(Feature::Histories) && !self.raftstore.is_disk_low();
        let Some(next) = next.filter(|next| may_write && *next > old) else { return Ok(()) };
        let raftstore = self.raftstore.clone();
        // The lock goes with the write, which outlives a cancelled call.
        let written = crate::blocking::run(move || {
            let mut batch = WriteBatch::new();
            batch.put(Cf::Raft, &KEY, &next.to_le_bytes());
            raftstore.engine().write(&batch, true).map(|()| *kept = Some(next))
        });
        written.await.map_err(internal)?.map_err(internal)?;
        self.show(leader, next, false).await.map(drop)
    }

    /// Holds the store if the response with these `headers` demands it.
    fn hold_for(&self, headers: &MetadataMap) -> Option<Hold> {
        let is_old = (number_in(headers, RECEIPT_HEADER) == Some(0)).then_some(Hold::OldDisk);
        let hold = headers.contains_key(OLD_PLACEMENT_HEADER).then_some(Hold::OldPlacement).or(is_old)?;
        if self.check.hold(hold) {
            warn!(self.log, "{}", hold.reason());
        }
        self.raftstore.set_isolated(self.check.admit().is_err());
        Some(hold)
    }

    fn read(&self) -> Result<u64, Status> {
        let Some(bytes) = self.raftstore.engine().get(Cf::Raft, &KEY).map_err(internal)? else { return Ok(0) };
        <[u8; 8]>::try_from(bytes.as_ref()).map(u64::from_le_bytes).map_err(internal)
    }

    /// Returns the headers of the response; a leader of release 0.3 sends no [`RECEIPT_HEADER`].
    async fn show(&self, leader: &PlacementLeader, kept: u64, is_old: bool) -> Result<MetadataMap, Status> {
        let ident = self.me.handshake.ident();
        let header = Some(RequestHeader { cluster_id: ident.cluster, sender_id: self.me.store.id, ..leader.header() });
        let mut request = Request::new(PutStoreRequest { header, store: Some(self.me.store.clone()) });
        request.metadata_mut().insert(DIRECTORY_HEADER, ident.directory.into());
        request.metadata_mut().insert(RECEIPT_HEADER, kept.into());
        if is_old {
            request.metadata_mut().insert(OLD_DISK_HEADER, 1_u64.into());
        }
        let response = timeout(TIMEOUT, leader.client().put_store(request)).await.map_err(late)??;
        let (headers, response, _) = response.into_parts();
        let refusal = response.header.and_then(|header| header.error);
        refusal.map_or(Ok(headers), |error| Err(Status::failed_precondition(error.message)))
    }

    /// False until the store has registered: a second process with a copy of the directory never does.
    pub(super) async fn is_in_use(&self) -> bool {
        self.kept.lock().await.is_some()
    }
}

fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}
