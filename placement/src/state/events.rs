//! The event log: what happened in the cluster, as numbered records. When it is full, the kind with the most events
//! loses its oldest, so that a day of balancing does not push out the last change of a setting.

use std::collections::{BTreeMap, VecDeque};

use nokv_engine::WriteBatch;
use nokv_engine::failpoint::{self, KEEP_EVENTS_IN_MEMORY};
use nokv_proto::nokvpb::{Event, ListEventsRequest, ListEventsResponse};
use nokv_proto::version::Feature;

use super::State;
use super::records::Records;

/// Events that are kept.
pub const EVENTS_MAX: usize = 10_000;
/// Events in one response.
const PAGE_MAX: usize = 1_000;
const MESSAGE_BYTES_MAX: usize = 512;
const NAME_BYTES_MAX: usize = 128;

/// What an event is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EventKind {
    /// A store joins, leaves, moves, or changes its health.
    Store,
    /// Placement's leader or members change, or a history begins.
    Placement,
    /// An operator ends.
    Operator,
    /// A setting of the cluster or of a store changes.
    Setting,
    /// A backup, the schedule or the log backup.
    Backup,
    /// A restore begins or ends.
    Restore,
    /// A recovery from a lost majority begins or ends.
    Recovery,
    /// The cluster version or the release of a store changes.
    Upgrade,
    /// Replicas differ.
    Consistency,
    /// The cluster's role in replication, or its mode, changes.
    Replication,
}

impl EventKind {
    /// The names of all kinds, in the order of the variants.
    pub const NAMES: [&str; 10] = [
        "store",
        "placement",
        "operator",
        "setting",
        "backup",
        "restore",
        "recovery",
        "upgrade",
        "consistency",
        "replication",
    ];

    /// Its name in events.
    pub fn name(self) -> &'static str {
        Self::NAMES.get(self as usize).copied().unwrap_or_default()
    }

    /// An event of this kind.
    pub fn event(self, message: String) -> Event {
        Event { kind: self.name().to_owned(), message, ..Event::default() }
    }

    /// An event of this kind about a failure.
    pub fn warning(self, message: String) -> Event {
        Event { is_warning: true, ..self.event(message) }
    }
}

/// The events that are kept. The newest is never removed, so no sequence number is used twice.
#[derive(Clone, Debug, Default)]
pub(super) struct Events {
    all: BTreeMap<u64, Event>,
    /// The sequence numbers of each kind, ascending.
    by_kind: BTreeMap<String, VecDeque<u64>>,
}

impl Events {
    /// Adds an event that is newer than all others.
    pub(super) fn push(&mut self, event: Event) {
        self.by_kind.entry(event.kind.clone()).or_default().push_back(event.sequence);
        self.all.insert(event.sequence, event);
    }

    fn evict(&mut self) -> Option<u64> {
        let sequence = self.by_kind.values_mut().max_by_key(|sequences| sequences.len())?.pop_front()?;
        self.all.remove(&sequence).map(|_| sequence)
    }
}

impl State {
    /// All events that are kept, oldest first.
    pub fn events(&self) -> impl DoubleEndedIterator<Item = &Event> {
        self.events.all.values()
    }

    /// The newest events that match `filter`.
    pub fn find_events(&self, filter: &ListEventsRequest) -> ListEventsResponse {
        let limit = usize::try_from(filter.limit).ok().filter(|it| (1..PAGE_MAX).contains(it)).unwrap_or(PAGE_MAX);
        let is_about = |wanted: u64, id: u64| wanted == 0 || wanted == id;
        let newer = self.events().rev().take_while(|event| event.sequence > filter.after_sequence);
        // Times are those of several leaders' clocks, and need not be ordered.
        let mut matches = newer.filter(|event| {
            (filter.before_sequence == 0 || event.sequence < filter.before_sequence)
                && event.time_ms >= filter.since_ms
                && (filter.kinds.is_empty() || filter.kinds.contains(&event.kind))
                && is_about(filter.store_id, event.store_id)
                && is_about(filter.region_id, event.region_id)
        });
        let mut events: Vec<Event> = matches.by_ref().take(limit).cloned().collect();
        events.reverse();
        ListEventsResponse { events, has_more: matches.next().is_some() }
    }

    /// Appends `event` with the next number and the time `now_ms`. `None` if the cluster version has no event log.
    pub fn record_event(&mut self, event: Event, now_ms: u64, batch: &mut WriteBatch) -> Option<&Event> {
        self.cluster_version().require(Feature::Events).ok()?;
        let sequence = self.events().next_back().map_or(1, |last| last.sequence.saturating_add(1));
        let event = Event {
            sequence,
            time_ms: now_ms,
            message: one_line(&event.message, MESSAGE_BYTES_MAX),
            user: one_line(&event.user, NAME_BYTES_MAX),
            ..event
        };
        if !failpoint::is_on(KEEP_EVENTS_IN_MEMORY) {
            Records(batch).event(sequence, Some(&event));
        }
        self.events.push(event);
        if self.events.all.len() > EVENTS_MAX
            && let Some(evicted) = self.events.evict()
        {
            Records(batch).event(evicted, None);
        }
        self.events.all.get(&sequence)
    }
}

/// `text` without control characters, cut to `bytes_max` with an ellipsis.
pub(super) fn one_line(text: &str, bytes_max: usize) -> String {
    let mut line = String::new();
    for character in text.chars().map(|it| if it.is_control() { ' ' } else { it }) {
        if line.len() + character.len_utf8() + '…'.len_utf8() > bytes_max {
            line.push('…');
            break;
        }
        line.push(character);
    }
    line
}
