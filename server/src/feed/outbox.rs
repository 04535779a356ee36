//! Collects the events of a stream into responses. The caller's permission is checked before each response, and an
//! idle stream sends an empty one, so a stream ends soon after its permission is revoked.

use std::time::Duration;

use bytes::Bytes;
use nokv_access::{Action, KeySpace};
use nokv_engine::{Cf, KeyRange, ReadView};
use nokv_percolator::{Key, Timestamp, WriteKind, WriteRecord};
use nokv_proto::nokvpb::feed_event::Kind;
use nokv_proto::nokvpb::{FeedEvent, SubscribeResponse};
use tokio::sync::mpsc::Sender;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::End;
use crate::service::RequestScope;

/// The call's name in the audit log.
const CALL: &str = "nokvpb.ChangeFeed/Subscribe";
/// Memory of an event besides its keys and value.
const EVENT_BYTES: usize = 128;
/// An empty response is due after this time.
pub(super) const HEARTBEAT: Duration = Duration::from_millis(500);
/// A subscriber that reads nothing for so long loses its stream, which may be holding a view.
const SEND_MAX: Duration = Duration::from_secs(600);

/// The sending end of a stream.
pub(super) struct Outbox {
    sender: Sender<Result<SubscribeResponse, Status>>,
    scope: RequestScope,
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
    pub(super) fn new(
        sender: Sender<Result<SubscribeResponse, Status>>,
        scope: RequestScope,
        (start, end): (Bytes, Bytes),
        from: Timestamp,
        response_bytes: usize,
    ) -> Self {
        let sent_at = Instant::now();
        Self {
            sender,
            scope,
            start,
            end,
            events: Vec::new(),
            bytes: 0,
            response_bytes,
            resolved: from,
            resolved_sent: from,
            sent_at,
        }
    }

    pub(super) fn check_permission(&self) -> Result<(), Status> {
        self.scope.check_range(CALL, Action::Read, KeySpace::Txn, self.start.as_ref()..self.end.as_ref())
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

    /// Sends a response if there is anything new, or if a heartbeat is due.
    pub(super) async fn flush(&mut self) -> Result<(), End> {
        if self.events.is_empty() && self.resolved == self.resolved_sent && self.sent_at.elapsed() < HEARTBEAT {
            return Ok(());
        }
        let Ok(Ok(permit)) = timeout(SEND_MAX, self.sender.reserve()).await else { return Err(End::Abandoned) };
        self.check_permission()?;
        let events = std::mem::take(&mut self.events);
        permit.send(Ok(SubscribeResponse { region_error: None, events, resolved_ts: self.resolved.0 }));
        (self.bytes, self.resolved_sent, self.sent_at) = (0, self.resolved, Instant::now());
        Ok(())
    }

    /// Tells the subscriber why the stream ends.
    pub(super) async fn close(self, end: End) {
        let last = match end {
            End::Region(error) => {
                Ok(SubscribeResponse { region_error: Some(Box::new(error.into())), ..SubscribeResponse::default() })
            }
            End::Status(status) => Err(status),
            End::Abandoned => return,
        };
        // A subscriber that is gone needs no reason.
        let _ = timeout(SEND_MAX, self.sender.send(last)).await;
    }
}
