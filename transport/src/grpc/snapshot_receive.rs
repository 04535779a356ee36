//! Receiving a snapshot: each chunk goes to the sink, which may wait for the disk, before the next is read; the sender
//! meanwhile has no more in flight than the stream's window.

use std::time::Duration;

use futures_util::StreamExt;
use nokv_proto::nokvpb::SnapshotChunk;
use nokv_proto::raft_serverpb::{Done, RaftMessage};
use slog::{info, warn};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::{Response, Status, Streaming};

use super::receive::RaftTransportService;
use super::snapshot_transfers::{PROGRESS_HEADER, Receiving};
use crate::{Logged, RegionId, StoreId};

/// Time for which a snapshot waits for its turn; then the store decides, and usually refuses it. Short, since its
/// sender could serve another store meanwhile.
const TURN_WAIT_MAX: Duration = Duration::from_secs(2);

impl RaftTransportService {
    pub(super) async fn receive_snapshot(&self, stream: Streaming<SnapshotChunk>) -> Result<Response<Done>, Status> {
        let mut stopping = self.network.stopping.subscribe();
        let received = tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => Err(Status::unavailable("this node is shutting down")),
            received = self.take_in(stream) => received,
        };
        if let Err(status) = &received {
            self.network.counters.snapshots_refused.increment();
            warn!(self.network.logger, "failed to receive a snapshot"; "why" => status.message());
        }
        received
    }

    async fn take_in(&self, mut stream: Streaming<SnapshotChunk>) -> Result<Response<Done>, Status> {
        let first = self.next(&mut stream).await?.unwrap_or_default();
        let message = first
            .message
            .ok_or_else(|| Status::invalid_argument("a snapshot must begin with the message that describes it"))?;
        let (from, region) = (self.check(&message)?, message.region_id);
        let (known, mut done) = (Receiving::resume(&self.network, from, first.transfer), Response::new(Done {}));
        if first.asks_progress {
            done.metadata_mut().insert(PROGRESS_HEADER, known.map_or(0, |known| known.transfer().chunks()).into());
            return Ok(done);
        }
        let _permit = timeout(TURN_WAIT_MAX, self.network.receive_permits.acquire()).await;
        let receiving = match known {
            Some(known) => known,
            None if first.skipped > 0 => return Err(Status::failed_precondition("the snapshot has expired")),
            None => self.begin_transfer(from, first.transfer, message).await?,
        };
        let mut number = first.skipped;
        while let Some(chunk) = self.next(&mut stream).await? {
            let transfer = receiving.transfer();
            blocking(move || transfer.add(number, chunk.data)).await?;
            number += 1;
        }
        let transfer = receiving.transfer();
        blocking(move || transfer.finish()).await?;
        self.network.counters.snapshots_received.increment();
        info!(self.network.logger, "received a snapshot"; "from" => from.0, "region" => Logged(RegionId(region)));
        Ok(done)
    }

    async fn begin_transfer(&self, from: StoreId, id: u64, message: RaftMessage) -> Result<Receiving, Status> {
        let (network, inbox) = (self.network.clone(), self.inbox.clone());
        blocking(move || Receiving::begin(&network, from, id, message.region_id, || inbox.snapshot(message))).await
    }

    async fn next(&self, stream: &mut Streaming<SnapshotChunk>) -> Result<Option<SnapshotChunk>, Status> {
        let stall_timeout = self.network.options.snapshot_stall_timeout;
        match timeout(stall_timeout, stream.next()).await {
            Ok(item) => item.transpose(),
            Err(_) => Err(Status::deadline_exceeded(format!("no snapshot chunk received for {stall_timeout:?}"))),
        }
    }
}

/// Runs a blocking task on a thread for such. The text of its error goes to the sender.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, String> + Send + 'static) -> Result<T, Status> {
    match spawn_blocking(work).await {
        Ok(done) => done.map_err(Status::failed_precondition),
        Err(error) => Err(Status::internal(error.to_string())),
    }
}
