//! Sending a snapshot: a task, a connection and a stream of its own, so that nothing else waits behind it. A chunk is
//! read only when the one before it is on its way, and no faster than the rate allows. If the connection breaks, the
//! receiver is asked how far it has come, and a new connection goes on from there. Each step has a timeout, and the
//! whole has none: a slow transfer would begin again for ever.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nokv_proto::nokvpb::SnapshotChunk;
use nokv_proto::nokvpb::raft_transport_client::RaftTransportClient;
use nokv_proto::raft_serverpb::RaftMessage;
use parking_lot::Mutex;
use slog::{debug, info, warn};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status};

use super::connect::{connect, whole_story};
use super::hello::say_hello;
use super::network::GrpcNetwork;
use super::snapshot_transfers::{PROGRESS_HEADER, RESUME_TIME_MAX};

use crate::{Channel, Logged, OutgoingSnapshot, RegionId, SnapshotSource, StoreId};

/// Number of chunks that are read ahead of the connection.
const CHUNKS_AHEAD: usize = 2;
/// Pause between two attempts to resume.
const RESUME_PAUSE: Duration = Duration::from_millis(100);

/// A source, and the number of its next chunk.
struct Chunks(Arc<Mutex<(Box<dyn SnapshotSource>, u64)>>);

impl Chunks {
    /// The chunk `number`; `None` behind the last.
    async fn read(&self, number: u64) -> Result<Option<Bytes>, String> {
        let shared = self.0.clone();
        let read = tokio::task::spawn_blocking(move || {
            let (source, next) = &mut *shared.lock();
            if number < *next {
                *next =
                    source.rewind().then_some(0).ok_or("the connection broke, and the snapshot cannot be resumed")?;
            }
            loop {
                let chunk = source.next_chunk()?;
                *next += 1;
                if *next > number || chunk.is_none() {
                    return Ok(chunk);
                }
            }
        });
        read.await.map_err(|error| error.to_string())?
    }
}

/// Why a connection has not brought a snapshot to its end.
enum Failure {
    Broken(String),
    Final(String),
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        match status.code() {
            Code::FailedPrecondition | Code::ResourceExhausted | Code::InvalidArgument => {
                Self::Final(status.message().to_owned())
            }
            code @ (Code::PermissionDenied | Code::Unauthenticated | Code::Unimplemented) => {
                Self::Final(format!("{code:?}: {}", whole_story(&status)))
            }
            code => Self::Broken(format!("{code:?}: {}", whole_story(&status))),
        }
    }
}

impl GrpcNetwork {
    pub(super) fn begin_snapshot(self: Arc<Self>, to: StoreId, message: RaftMessage, snapshot: OutgoingSnapshot) {
        let runtime = self.runtime.clone();
        runtime.spawn(async move {
            let OutgoingSnapshot { source, report } = snapshot;
            let region = Logged(RegionId(message.region_id));
            let mut stopping = self.stopping.subscribe();
            let sending = async {
                // First come, first served. The raft loops bound how many wait: each holds few views.
                let _permit = self.snapshot_permits.acquire().await;
                let sent = self.send_whole_snapshot(to, message, source).await;
                match sent {
                    Err(Failure::Broken(_)) => self.outages.note_failure(to, Instant::now()),
                    _ => self.outages.end(to),
                }
                sent.map_err(|(Failure::Broken(why) | Failure::Final(why))| why)
            };
            let sent = tokio::select! {
                sent = sending => sent,
                _ = stopping.wait_for(|stopping| *stopping) => Err("this node is shutting down".to_owned()),
            };
            match &sent {
                Ok(()) => {
                    self.counters.snapshots_sent.increment();
                    info!(self.logger, "sent a snapshot"; "to" => to.0, "region" => region);
                }
                Err(why) => {
                    self.counters.snapshots_failed.increment();
                    warn!(self.logger, "failed to send a snapshot"; "to" => to.0, "region" => region, "why" => why);
                }
            }
            report.notify(sent);
        });
    }

    async fn send_whole_snapshot(
        &self,
        to: StoreId,
        message: RaftMessage,
        source: Box<dyn SnapshotSource>,
    ) -> Result<(), Failure> {
        let (chunks, region) = (Chunks(Arc::new(Mutex::new((source, 0)))), Logged(RegionId(message.region_id)));
        let mut first = SnapshotChunk { message: Some(message), transfer: rand::random(), ..SnapshotChunk::default() };
        let (mut client, mut advanced) = (self.dial(to).await.map_err(Failure::Broken)?, Instant::now());
        loop {
            debug!(self.logger, "sending a snapshot"; "to" => to.0, "region" => region, "skipped" => first.skipped);
            let why = match self.send_rest(client, to, first.clone(), &chunks).await {
                Err(why @ Failure::Broken(_)) => why,
                ended => return ended,
            };
            let progress = timeout(RESUME_TIME_MAX, self.await_progress(to, &first)).await;
            let Ok(Some((next, arrived @ 1..))) = progress else { return Err(why) };
            if arrived > first.skipped {
                advanced = Instant::now();
            } else if advanced.elapsed() > RESUME_TIME_MAX {
                return Err(why);
            }
            (client, first.skipped) = (next, arrived);
        }
    }

    async fn dial(&self, to: StoreId) -> Result<RaftTransportClient<Channel>, String> {
        let address = self.book.get(to).ok_or("no address is known for the store")?;
        Ok(RaftTransportClient::new(connect(&address, &self.options, self.tls()).await?))
    }

    /// A new connection, and the number of chunks that have arrived. `None` if the receiver does not tell.
    async fn await_progress(&self, to: StoreId, first: &SnapshotChunk) -> Option<(RaftTransportClient<Channel>, u64)> {
        loop {
            if let Ok(mut client) = self.dial(to).await {
                let question = SnapshotChunk { asks_progress: true, ..first.clone() };
                let mut request = Request::new(tokio_stream::once(question));
                say_hello(&mut request, self.doorkeeper().as_ref(), to).ok()?;
                match client.image(request).await.map_err(Failure::from) {
                    Ok(answer) => {
                        return Some((client, answer.metadata().get(PROGRESS_HEADER)?.to_str().ok()?.parse().ok()?));
                    }
                    Err(Failure::Final(_)) => return None,
                    Err(Failure::Broken(_)) => {}
                }
            }
            sleep(RESUME_PAUSE).await;
        }
    }

    async fn send_rest(
        &self,
        mut client: RaftTransportClient<Channel>,
        to: StoreId,
        first: SnapshotChunk,
        chunks: &Chunks,
    ) -> Result<(), Failure> {
        let (sender, waiting) = mpsc::channel(CHUNKS_AHEAD);
        let mut request = Request::new(ReceiverStream::new(waiting));
        say_hello(&mut request, self.doorkeeper().as_ref(), to).map_err(Failure::Final)?;
        let mut answer = pin!(client.image(request));
        let answered = tokio::select! {
            answered = &mut answer => answered,
            pumped = self.pump(first, chunks, sender) => {
                // A snapshot that breaks off has no last chunk, so the receiver knows that it is not whole.
                pumped.map_err(Failure::Final)?;
                self.await_step(answer).await.map_err(Failure::Final)?
            }
        };
        Ok(answered.map(drop)?)
    }

    /// Reads the chunks and passes them on. Ends without an error when nobody takes them any more.
    async fn pump(
        &self,
        first: SnapshotChunk,
        chunks: &Chunks,
        sender: mpsc::Sender<SnapshotChunk>,
    ) -> Result<(), String> {
        let (mut number, mut next) = (first.skipped, Some(first));
        let mut not_before = Instant::now();
        while let Some(chunk) = next {
            let bytes = chunk.data.len();
            match timeout(self.options.snapshot_stall_timeout, sender.send(chunk)).await {
                Ok(Ok(())) => self.counters.snapshot_sent_bytes.add(bytes),
                Ok(Err(_)) => return Ok(()),
                Err(_) => {
                    return Err(format!("stalled: no chunk accepted for {:?}", self.options.snapshot_stall_timeout));
                }
            }
            not_before = not_before.max(Instant::now()) + self.time_for(bytes);
            sleep_until(not_before).await;
            let read = self.await_step(chunks.read(number)).await??;
            next = read.map(|data| SnapshotChunk { data, ..SnapshotChunk::default() });
            number += 1;
        }
        Ok(())
    }

    /// Waits for a step that depends on the disk of either end.
    async fn await_step<T>(&self, step: impl Future<Output = T>) -> Result<T, String> {
        let time_max = self.options.snapshot_timeout;
        timeout(time_max, step).await.map_err(|_| format!("timed out after {time_max:?}"))
    }

    fn time_for(&self, bytes: usize) -> Duration {
        match self.options.snapshot_bytes_per_s_max {
            0 => Duration::ZERO,
            rate => Duration::from_secs_f64(bytes as f64 / rate as f64),
        }
    }
}
