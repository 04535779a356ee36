//! Collects the events of a subscription into responses. The caller's permission is checked before each response, and
//! an idle subscription sends an empty one, so it ends soon after its permission is revoked.
//!
//! Events are added only after [`Outbox::begin`] or [`Outbox::next_step`], which wait for the node's response memory.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nokv_access::{Action, KeySpace};
use nokv_engine::{Cf, KeyRange, ReadView};
use nokv_percolator::{Key, Timestamp, WriteKind, WriteRecord};
use nokv_proto::nokvpb::feed_event::Kind;
use nokv_proto::nokvpb::{FeedEvent, FollowUpdate, SubscribeRequest, SubscribeResponse};
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::mpsc::Sender;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::End;
use super::shared_stream::{SharedStream, Work};
use crate::response_memory::Connection;
use crate::service::RequestScope;

/// Memory of an event besides its keys and value.
const EVENT_BYTES: usize = 128;
/// An empty response is due after this time.
pub(super) const HEARTBEAT: Duration = Duration::from_millis(500);
/// A subscriber that reads nothing for so long loses its stream, which may be holding a view.
const SEND_MAX: Duration = Duration::from_secs(600);

/// Where the responses of a subscription go.
pub(super) enum Sink {
    Own(Sender<Result<SubscribeResponse, Status>>),
    /// With the id of the subscription.
    Shared(Arc<SharedStream>, u64),
}

/// Who has subscribed.
#[derive(Clone)]
pub(super) struct Subscriber {
    pub(super) scope: RequestScope,
    /// `None` within the process.
    pub(super) connection: Option<Arc<Connection>>,
}

/// The right to do one kind of [`Work`].
pub(super) struct Slot {
    _permit: Option<OwnedSemaphorePermit>,
}

/// The sending end of a subscription.
pub(super) struct Outbox {
    sink: Sink,
    subscriber: Subscriber,
    /// The subscriber knows that the subscription has ended.
    is_closed: bool,
    /// The subscribed user keys; an empty end means no upper limit.
    start: Bytes,
    end: Bytes,
    events: Vec<FeedEvent>,
    bytes: usize,
    response_bytes: usize,
    /// Changes at or below it have been sent.
    resolved: Timestamp,
    resolved_sent: Timestamp,
    sent_at: Instant,
}

/// The large value of a commit record is not in the view.
pub(super) struct MissingValue;

impl Outbox {
    pub(super) fn new(sink: Sink, subscriber: Subscriber, request: &SubscribeRequest, response_bytes: usize) -> Self {
        let (from, sent_at) = (Timestamp(request.from_ts), Instant::now());
        Self {
            sink,
            subscriber,
            is_closed: false,
            start: request.start_key.clone(),
            end: request.end_key.clone(),
            events: Vec::new(),
            bytes: 0,
            response_bytes,
            resolved: from,
            resolved_sent: from,
            sent_at,
        }
    }

    pub(super) fn check_permission(&self) -> Result<(), Status> {
        let call = match self.sink {
            Sink::Own(_) => "nokvpb.ChangeFeed/Subscribe",
            Sink::Shared(..) => "nokvpb.StoreFeed/Follow",
        };
        self.subscriber.scope.check_range(call, Action::Read, KeySpace::Txn, self.start.as_ref()..self.end.as_ref())
    }

    pub(super) fn resolved(&self) -> Timestamp {
        self.resolved
    }

    /// Raises the resolved timestamp. Every change up to it must have been added.
    pub(super) fn resolve(&mut self, resolved: Timestamp) {
        self.resolved = self.resolved.max(resolved);
    }

    /// Adds the change that a record of `Cf::Write` stands for, if it is one and is above the resolved timestamp.
    pub(super) fn add_record(
        &mut self,
        view: &impl ReadView,
        versioned: &[u8],
        record: &[u8],
    ) -> Result<Result<(), MissingValue>, End> {
        let (key, commit_ts) = Key::split_ts(versioned)?;
        if commit_ts <= self.resolved {
            return Ok(Ok(()));
        }
        let record = WriteRecord::decode(record)?;
        let (kind, value) = match (record.kind, record.short_value) {
            (WriteKind::Lock | WriteKind::Rollback, _) => return Ok(Ok(())),
            (WriteKind::Delete, _) => (Kind::Delete, Bytes::new()),
            (WriteKind::Put, Some(value)) => (Kind::Put, Bytes::copy_from_slice(value)),
            (WriteKind::Put, None) => {
                let value_key = Key::from_encoded(key.to_vec()).append_ts(record.start_ts);
                let Some(value) = view.get(Cf::Default, &value_key)? else { return Ok(Err(MissingValue)) };
                (Kind::Put, value)
            }
        };
        let (key, commit_ts, start_ts) = (Key::decode_encoded(key)?.into(), commit_ts.0, record.start_ts.0);
        self.add(FeedEvent { kind: kind.into(), key, value, end_key: Bytes::new(), commit_ts, start_ts });
        Ok(Ok(()))
    }

    /// Adds an event for the subscribed keys within a range of encoded keys, if there are any.
    pub(super) fn add_range(&mut self, kind: Kind, range: KeyRange<'_>, history: u64) {
        let key = self.start.clone().max(Key::first_from(range.start).into());
        let upper = (!range.end.is_empty()).then(|| Bytes::from(Key::first_from(range.end)));
        let end_key = upper.into_iter().chain((!self.end.is_empty()).then(|| self.end.clone())).min();
        if end_key.as_ref().is_none_or(|end_key| key < end_key) {
            let end_key = end_key.unwrap_or_default();
            self.add(FeedEvent { kind: kind.into(), key, end_key, commit_ts: history, ..FeedEvent::default() });
        }
    }

    fn add(&mut self, event: FeedEvent) {
        self.bytes += event.key.len() + event.value.len() + event.end_key.len() + EVENT_BYTES;
        self.events.push(event);
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= self.response_bytes
    }

    /// Waits until events may be added. They must be flushed before the slot is dropped.
    pub(super) async fn begin(&mut self, work: Work) -> Result<Slot, End> {
        let mut permit = None;
        if let Sink::Shared(stream, _) = &self.sink {
            let mut slot = pin!(stream.slots(work).acquire_owned());
            let acquired = match timeout(HEARTBEAT, &mut slot).await {
                Ok(acquired) => acquired,
                Err(_) => {
                    // One heartbeat shows that the subscription is accepted. Those with a slot keep the stream alive.
                    self.flush().await?;
                    slot.await
                }
            };
            permit = Some(acquired.map_err(|_| End::Abandoned)?);
        }
        // New changes for a subscriber that keeps up do not wait for other clients.
        self.wait_for_memory(work == Work::Batches).await?;
        Ok(Slot { _permit: permit })
    }

    /// Flushes, lets the other tasks of the thread run, and waits until more events may be added.
    pub(super) async fn next_step(&mut self) -> Result<(), End> {
        self.flush().await?;
        tokio::task::yield_now().await;
        self.wait_for_memory(false).await
    }

    async fn wait_for_memory(&mut self, is_first: bool) -> Result<(), End> {
        let connection = self.subscriber.connection.as_ref().filter(|connection| !connection.has_room(is_first));
        let Some(connection) = connection.cloned() else { return Ok(()) };
        let mut room = Box::pin(connection.room(is_first));
        loop {
            match timeout(HEARTBEAT, &mut room).await {
                Ok(room) => return room.map(drop).map_err(End::from),
                Err(_) => self.flush().await?,
            }
        }
    }

    /// Sends a response if there is anything new, or if a heartbeat is due.
    pub(super) async fn flush(&mut self) -> Result<(), End> {
        if self.events.is_empty() && self.resolved == self.resolved_sent && self.sent_at.elapsed() < HEARTBEAT {
            return Ok(());
        }
        let mut events = std::mem::take(&mut self.events);
        if let (Some(connection), Some(event)) = (&self.subscriber.connection, events.first_mut()) {
            connection.count_unsent(&mut event.key, self.bytes);
        }
        self.send(Ok(SubscribeResponse { region_error: None, events, resolved_ts: self.resolved.0 })).await?;
        (self.bytes, self.resolved_sent, self.sent_at) = (0, self.resolved, Instant::now());
        Ok(())
    }

    async fn send(&self, response: Result<SubscribeResponse, Status>) -> Result<(), End> {
        let is_last = !response.as_ref().is_ok_and(|response| response.region_error.is_none());
        let check_permission = || if is_last { Ok(()) } else { self.check_permission() };
        match &self.sink {
            Sink::Own(sender) => {
                let Ok(Ok(room)) = timeout(SEND_MAX, sender.reserve()).await else { return Err(End::Abandoned) };
                check_permission()?;
                room.send(response);
                Ok(())
            }
            Sink::Shared(stream, id) => {
                let room = timeout(SEND_MAX, stream.reserve(self.bytes)).await.map_err(|_| End::Abandoned)??;
                check_permission()?;
                let status = response.as_ref().err().map(|it| (i32::from(it.code()), it.message().to_owned()));
                let (code, message) = status.unwrap_or_default();
                stream.send(FollowUpdate { id: *id, response: response.ok(), code, message }, room)
            }
        }
    }

    /// Tells the subscriber why the subscription ends.
    pub(super) async fn close(mut self, end: End) {
        (self.events, self.bytes) = (Vec::new(), 0);
        let last = match end {
            End::Region(error) => Ok(SubscribeResponse { region_error: Some(error), ..SubscribeResponse::default() }),
            End::Status(status) => Err(status),
            End::Abandoned => return,
        };
        self.is_closed = self.send(last).await.is_ok();
    }
}

impl Drop for Outbox {
    /// Without this, the subscriber would wait for ever on a stream that other subscriptions keep alive.
    fn drop(&mut self) {
        if let (Sink::Shared(stream, _), false) = (&self.sink, self.is_closed) {
            stream.abort(Status::unavailable("the store closed the stream; subscribe again"));
        }
    }
}
