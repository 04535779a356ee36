//! Semi-synchronous replication: tells clients and stores which commits they may acknowledge, and stores whether any
//! commit is waiting. Responses rest on the applied record alone.
//!
//! A lease of the asynchronous mode is made of a timestamp that was allocated before the mode was read. So every lease
//! lies below `T + MODE_LEASE_MS` for any T that is allocated after a change to the semi-synchronous mode.

use std::time::Duration;

use nokv_client::MODE_LEASE_MS;
use nokv_engine::Engine;
use nokv_percolator::Timestamp;
use nokv_proto::nokvpb::confirmation_request::Wait;
use nokv_proto::nokvpb::replication_record::{Mode, Phase, Role};
use nokv_proto::nokvpb::{ConfirmationRequest, ConfirmationResponse, ReplicationRecord};
use nokv_proto::version::Feature;
use parking_lot::Mutex;
use prometheus::core::Collector;
use prometheus::{IntCounter, IntGauge};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::leader_state::LeaderState;
use crate::placement::{Placement, PlacementError};

/// How long a request is held while a commit waits.
const PROGRESS_MAX: Duration = Duration::from_millis(500);
/// How long a store's request is held while none does.
const DEMAND_MAX: Duration = Duration::from_secs(1);
/// How long the response to a change of users is held. Clients give a request up after two seconds.
const METADATA_MAX: Duration = Duration::from_millis(1_500);
/// A client counts as waiting for so long after its response: its next request may be on the way.
const LINGER: Duration = Duration::from_millis(50);
/// The timeout of a record that has none, and the longest one.
const TIMEOUT_MS_DEFAULT: u64 = 5_000;
const TIMEOUT_MS_MAX: u64 = 60_000;
/// How long a commit waits in a cluster that has become a standby, which confirms nothing.
const TIMEOUT_MS_OF_STANDBY: u64 = 1_000;

/// The requests that a node holds.
#[derive(Debug)]
pub(in crate::placement) struct ConfirmationHost {
    /// Notified when the applied record changes, and when the first client begins to wait.
    changed: Notify,
    waiting: IntGauge,
    last_left: Mutex<Option<Instant>>,
    stalls: IntCounter,
}

/// Counts a waiting client.
struct Waiting<'a>(&'a ConfirmationHost);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        *self.0.last_left.lock() = Some(Instant::now());
        self.0.waiting.dec();
    }
}

impl Default for ConfirmationHost {
    fn default() -> Self {
        let valid = "names are valid constants";
        let waiting = IntGauge::new("nokv_semi_sync_waiting_clients", "Clients and stores that wait for the standby.");
        let stalls = IntCounter::new("nokv_semi_sync_stalls_total", "Waits for the standby that saw no progress.");
        Self {
            changed: Notify::new(),
            waiting: waiting.expect(valid),
            last_left: Mutex::default(),
            stalls: stalls.expect(valid),
        }
    }
}

impl ConfirmationHost {
    pub(in crate::placement) fn collectors(&self) -> [Box<dyn Collector>; 2] {
        [Box::new(self.waiting.clone()), Box::new(self.stalls.clone())]
    }

    fn is_awaited(&self) -> bool {
        self.waiting.get() > 0 || self.last_left.lock().is_some_and(|left| left.elapsed() < LINGER)
    }

    fn enter(&self) -> Waiting<'_> {
        let was_awaited = self.is_awaited();
        self.waiting.inc();
        if !was_awaited {
            self.changed.notify_waiters();
        }
        Waiting(self)
    }
}

/// What a record says about commits, without a lease.
pub(super) fn terms_of(record: &ReplicationRecord) -> ConfirmationResponse {
    let has_standby = record.role() == Role::Primary;
    let terms =
        ConfirmationResponse { promoted_ts: record.promoted_ts, has_standby, ..ConfirmationResponse::default() };
    match (record.role(), record.mode()) {
        // Its resolved timestamp is that of another history: commits of its own may have been discarded.
        (Role::Standby, _) => ConfirmationResponse { required: true, timeout_ms: TIMEOUT_MS_OF_STANDBY, ..terms },
        (Role::Primary, Mode::SemiSynchronous) => {
            let has_copy = !matches!(record.phase(), Phase::Preparing | Phase::Copying);
            let timeout_ms = if record.timeout_ms == 0 { TIMEOUT_MS_DEFAULT } else { record.timeout_ms };
            ConfirmationResponse {
                required: true,
                acknowledge_ts: if has_copy { record.resolved_ts } else { 0 },
                timeout_ms: timeout_ms.min(TIMEOUT_MS_MAX),
                ..terms
            }
        }
        _ => terms,
    }
}

impl LeaderState {
    /// The timestamp with which a semi-synchronous standby gets the present metadata, unless it has confirmed that.
    pub(crate) fn unconfirmed_metadata(&self) -> Option<u64> {
        let terms = &self.durable_terms;
        // No timestamp from before a promotion is confirmed.
        let timestamp = self.state.metadata_changed_ts().max(terms.promoted_ts + 1);
        let waits = terms.required && terms.has_standby && self.state.cluster_version().enables(Feature::Histories);
        (waits && terms.acknowledge_ts < timestamp).then_some(timestamp)
    }
}

impl<E: Engine> Placement<E> {
    /// Waits briefly for a semi-synchronous standby to confirm the present metadata; false if it has not.
    pub(crate) async fn confirm_metadata(&self) -> Result<bool, PlacementError> {
        let Some(timestamp) = self.look(|leader| leader.unconfirmed_metadata())? else { return Ok(true) };
        let _waiting = self.inner.confirmation.enter();
        self.await_terms(METADATA_MAX, |it| !it.required || it.acknowledge_ts >= timestamp).await
    }

    /// Which commits may be acknowledged; see `nokvpb_confirmation.proto`. It waits for up to a second.
    ///
    /// # Errors
    /// [`PlacementError`], mostly because this node does not lead.
    pub async fn confirmation(&self, request: ConfirmationRequest) -> Result<ConfirmationResponse, PlacementError> {
        let (host, terms) = (&self.inner.confirmation, || self.look(|leader| leader.durable_terms));
        let first = terms()?;
        match request.wait() {
            Wait::Demand => {
                let is_awaited = |terms: &ConfirmationResponse| terms.required && host.is_awaited();
                let awaited = self.await_terms(DEMAND_MAX, is_awaited).await?;
                return Ok(ConfirmationResponse { awaited, ..terms()? });
            }
            Wait::Progress if first.required => {
                let (_waiting, hold) = (host.enter(), PROGRESS_MAX.min(Duration::from_millis(first.timeout_ms)));
                if !self.await_terms(hold, |it| !it.required || it.acknowledge_ts > request.known_ts).await? {
                    host.stalls.inc();
                }
            }
            Wait::Progress | Wait::None => {}
        }
        let before = terms()?;
        if before.required || request.without_lease {
            return Ok(before);
        }
        let lease = Timestamp(self.timestamps(1).await?).later(MODE_LEASE_MS);
        let after = terms()?;
        Ok(if after.required { after } else { ConfirmationResponse { acknowledge_ts: lease.0, ..after } })
    }

    /// Answers by the record in memory from now on. To be called when all that was decided in `term` is applied.
    pub(super) fn publish_terms(&self, term: u64) {
        let has_changed = self.look(|leader| {
            let terms = terms_of(leader.state.replication());
            leader.term == term && std::mem::replace(&mut leader.durable_terms, terms) != terms
        });
        if has_changed.unwrap_or(false) {
            self.inner.confirmation.changed.notify_waiters();
        }
    }

    /// Waits until `is_due`; false if that is not so within `hold`.
    async fn await_terms(
        &self,
        hold: Duration,
        is_due: impl Fn(&ConfirmationResponse) -> bool,
    ) -> Result<bool, PlacementError> {
        let until = Instant::now() + hold;
        loop {
            let changed = self.inner.confirmation.changed.notified();
            if is_due(&self.look(|leader| leader.durable_terms)?) {
                return Ok(true);
            }
            if timeout_at(until, changed).await.is_err() {
                return Ok(false);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_primary_with_a_complete_copy_confirms_commits() {
        let of = |role: Role, phase: Phase, mode: Mode| {
            let (role, phase, mode) = (role.into(), phase.into(), mode.into());
            let terms = terms_of(&ReplicationRecord { role, phase, mode, resolved_ts: 7, ..Default::default() });
            assert_eq!(terms.has_standby, role == i32::from(Role::Primary));
            (terms.required, terms.acknowledge_ts)
        };
        assert_eq!(of(Role::Primary, Phase::Streaming, Mode::SemiSynchronous), (true, 7));
        assert_eq!(of(Role::Primary, Phase::Draining, Mode::SemiSynchronous), (true, 7));
        assert_eq!(of(Role::Primary, Phase::Copying, Mode::SemiSynchronous), (true, 0));
        assert_eq!(of(Role::Primary, Phase::Streaming, Mode::Asynchronous), (false, 0));
        assert_eq!(of(Role::None, Phase::Streaming, Mode::SemiSynchronous), (false, 0));
        assert_eq!(of(Role::Standby, Phase::Streaming, Mode::Asynchronous), (true, 0));
    }
}
