//! Sending a snapshot: a task, a connection and a stream of its own, so that nothing else waits behind it. A chunk is
//! read only when the one before it is on its way, and no faster than the rate allows.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use nokv_proto::nokvpb::SnapshotChunk;
use nokv_proto::nokvpb::raft_transport_client::RaftTransportClient;
use nokv_proto::raft_serverpb::RaftMessage;
use slog::{debug, info, warn};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status};

use super::connect::{connect, whole_story};
use super::hello::say_hello;
use super::network::GrpcNetwork;
use crate::{OutgoingSnapshot, SnapshotSource, StoreId};

/// Number of chunks that are read ahead of the connection.
const CHUNKS_AHEAD: usize = 2;

impl GrpcNetwork {
    pub(super) fn begin_snapshot(self: Arc<Self>, to: StoreId, message: RaftMessage, snapshot: OutgoingSnapshot) {
        let runtime = self.runtime.clone();
        runtime.spawn(async move {
            let OutgoingSnapshot { source, report } = snapshot;
            let region = message.region_id;
            let mut stopping = self.stopping.subscribe();
            let sending = async {
                // First come, first served. The raft loops bound how many wait: each holds few views.
                let _permit = self.snapshot_permits.acquire().await;
                timeout(self.options.snapshot_timeout, self.send_whole_snapshot(to, message, source)).await
            };
            let sent = tokio::select! {
                sent = sending =>
                    sent.unwrap_or_else(|_| Err(format!("timed out after {:?}", self.options.snapshot_timeout))),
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
    ) -> Result<(), String> {
        let address = self.book.get(to).ok_or("no address is known for the store")?;
        let channel = connect(&address, &self.options, self.tls()).await?;
        debug!(self.logger, "sending a snapshot"; "to" => to.0, "region" => message.region_id);
        let (chunks, waiting) = mpsc::channel(CHUNKS_AHEAD);
        let mut client = RaftTransportClient::new(channel);
        let mut request = Request::new(ReceiverStream::new(waiting));
        say_hello(&mut request, self.doorkeeper().as_ref(), to)?;
        let mut answer = pin!(client.image(request));
        let answered = tokio::select! {
            answered = &mut answer => answered,
            pumped = self.pump(message, source, chunks) => {
                // A snapshot that breaks off has no last chunk, so the receiver knows that it is not whole.
                pumped?;
                answer.await
            }
        };
        answered.map(drop).map_err(|status| describe(&status))
    }

    /// Reads the chunks and passes them on. Ends without an error when nobody takes them any more.
    async fn pump(
        &self,
        message: RaftMessage,
        mut source: Box<dyn SnapshotSource>,
        chunks: mpsc::Sender<SnapshotChunk>,
    ) -> Result<(), String> {
        let first = SnapshotChunk { message: Some(message), ..SnapshotChunk::default() };
        let mut next = Some(first);
        let mut not_before = Instant::now();
        while let Some(chunk) = next {
            let bytes = chunk.data.len();
            match timeout(self.options.snapshot_stall_timeout, chunks.send(chunk)).await {
                Ok(Ok(())) => self.counters.snapshot_sent_bytes.add(bytes),
                Ok(Err(_)) => return Ok(()),
                Err(_) => {
                    return Err(format!("stalled: no chunk accepted for {:?}", self.options.snapshot_stall_timeout));
                }
            }
            not_before = not_before.max(Instant::now()) + self.time_for(bytes);
            sleep_until(not_before).await;
            let read = tokio::task::spawn_blocking(move || {
                let chunk = source.next_chunk();
                (source, chunk)
            });
            let (back, chunk) = read.await.map_err(|error| error.to_string())?;
            source = back;
            next = chunk?.map(|data| SnapshotChunk { message: None, data });
        }
        Ok(())
    }

    fn time_for(&self, bytes: usize) -> Duration {
        match self.options.snapshot_bytes_per_s_max {
            0 => Duration::ZERO,
            rate => Duration::from_secs_f64(bytes as f64 / rate as f64),
        }
    }
}

fn describe(status: &Status) -> String {
    match status.code() {
        Code::FailedPrecondition | Code::ResourceExhausted | Code::InvalidArgument => status.message().to_owned(),
        _ => format!("{:?}: {}", status.code(), whole_story(status)),
    }
}
