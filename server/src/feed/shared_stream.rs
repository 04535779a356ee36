//! The stream that the subscriptions of one feed share. Its memory does not depend on their number: only a few read
//! changes at a time, and their responses wait in one window.

use std::sync::Arc;

use futures_util::stream::{self, BoxStream, StreamExt as _};
use nokv_proto::nokvpb::{FollowResponse, FollowUpdate};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tonic::Status;

use super::End;

/// Subscriptions that do the same kind of [`Work`] at a time.
const WORKERS: usize = 2;
/// Memory of an update besides its events.
const UPDATE_BYTES: usize = 128;

/// An update with its part of the window, or the end of the stream.
type Queued = Result<(FollowUpdate, OwnedSemaphorePermit), Status>;

/// The responses of a shared stream.
pub type FollowResponses = BoxStream<'static, Result<FollowResponse, Status>>;

/// Where changes are read from. Each kind has its own slots, so that no scan holds up new changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Work {
    Scan,
    Batches,
}

/// The sending end.
pub(super) struct SharedStream {
    queue: mpsc::UnboundedSender<Queued>,
    window: Arc<Semaphore>,
    window_bytes: u32,
    scans: Arc<Semaphore>,
    batches: Arc<Semaphore>,
}

impl SharedStream {
    /// Each response has all updates that are waiting: up to `window_bytes`, or a single larger one.
    pub(super) fn new(window_bytes: usize) -> (Arc<Self>, FollowResponses) {
        let window_bytes = u32::try_from(window_bytes).unwrap_or(u32::MAX).max(1);
        let [window, scans, batches] = [window_bytes as usize, WORKERS, WORKERS].map(|it| Arc::new(Semaphore::new(it)));
        let (queue, queued) = mpsc::unbounded_channel::<Queued>();
        let responses = stream::unfold(queued, |mut queued| async move {
            let mut waiting = Vec::new();
            queued.recv_many(&mut waiting, usize::MAX).await;
            let is_open = !waiting.is_empty();
            let updates: Result<Vec<_>, Status> = waiting.into_iter().map(|it| it.map(|(update, _)| update)).collect();
            is_open.then_some((updates.map(|updates| FollowResponse { updates }), queued))
        });
        (Arc::new(Self { queue, window, window_bytes, scans, batches }), responses.boxed())
    }

    pub(super) fn slots(&self, work: Work) -> Arc<Semaphore> {
        if work == Work::Scan { self.scans.clone() } else { self.batches.clone() }
    }

    /// Waits until the window has room for an update whose events take `bytes`.
    pub(super) async fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, End> {
        let bytes = u32::try_from(bytes + UPDATE_BYTES).unwrap_or(u32::MAX).min(self.window_bytes);
        self.window.clone().acquire_many_owned(bytes).await.map_err(|_| End::Abandoned)
    }

    pub(super) fn send(&self, update: FollowUpdate, room: OwnedSemaphorePermit) -> Result<(), End> {
        self.queue.send(Ok((update, room))).map_err(|_| End::Abandoned)
    }

    /// Ends the stream, and each subscription when it next waits for it.
    pub(super) fn abort(&self, status: Status) {
        if !self.window.is_closed() {
            [&self.window, &self.scans, &self.batches].into_iter().for_each(|it| it.close());
            // A subscriber that is gone needs no reason.
            let _ = self.queue.send(Err(status));
        }
    }

    /// Resolves when the subscriber is gone.
    pub(super) async fn closed(&self) {
        self.queue.closed().await;
    }
}
