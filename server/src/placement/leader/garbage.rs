//! The safe point of garbage collection advances by itself, so far behind the present as the cluster's settings say,
//! and not beyond what somebody holds: a service with a time to live, or a named snapshot.
//!
//! Placement's record comes first: from then on nobody can hold anything below. Then whoever leads ends the older
//! transactions and sends the safe point to every region, as `nokv gc` does. If it fails half-way, the next turn, here
//! or on another leader, does it again. So the record is no measure of progress; `Delivery::reached` is.
//!
//! There is one way for the safe point to rise, [`Placement::raise_safe_point`], whoever wants it: the timer here, PD's
//! clients by `UpdateGCSafePoint`, and every store that gets one by `KvGC` (`agreed.rs`).

use std::time::Duration;

use nokv_client::Client;
use nokv_engine::Engine;
use nokv_percolator::Timestamp;
use nokv_placement::state::{Command, Refusal, Reply};
use slog::{Logger, info, warn};
use tokio::time::Instant;

use crate::placement::{Placement, PlacementError};

/// How often it is looked whether a turn is due.
const LOOK: Duration = Duration::from_secs(5);
/// The longest pause between two turns.
const PAUSE_MAX: Duration = Duration::from_secs(300);
/// The time in which every Go client learns a new safe point: they poll it every 10 seconds.
const NOTICE: Duration = Duration::from_secs(15);

impl<E: Engine> Placement<E> {
    /// Records that a client has polled the safe point.
    pub(crate) fn note_safe_point_poll(&self) {
        *self.inner.safe_point_polled.lock() = Some(Instant::now());
    }

    /// How long a new safe point is published before the regions enforce it. A Go client that knows it reports a read
    /// below it as `ErrGCTooEarly`, on which programs restart a scan; a store's refusal is just an error to them.
    fn notice(&self) -> Duration {
        let is_polled = self.inner.safe_point_polled.lock().is_some_and(|at| at.elapsed() < 2 * NOTICE);
        if is_polled { NOTICE } else { Duration::ZERO }
    }

    /// Records for the list of problems that a turn has failed, or else that nothing is left to send.
    fn note_delivery(&self, error: Option<String>) {
        let delivery = &mut self.inner.health.lock().delivery;
        if error.is_none() {
            delivery.done_ms = Some(self.now_ms());
        }
        delivery.notice_ms = 0;
        delivery.error = error;
    }

    /// Has the safe point rise to `target`, as far as no service and no named snapshot needs what is older; where it
    /// stands then.
    ///
    /// # Errors
    /// [`PlacementError`]; [`Refusal::SafePointAhead`] if `target` has not been handed out yet.
    pub async fn raise_safe_point(&self, target: u64) -> Result<u64, PlacementError> {
        // By the clock from which transactions have their timestamps, whatever this machine's shows.
        let now = self.timestamps(1).await?;
        if target >= now {
            return Err(Refusal::SafePointAhead { asked: target, now }.into());
        }
        match self.decide(Command::AdvanceSafePoint { target }).await? {
            Reply::SafePoint(safe_point) => Ok(safe_point),
            _ => Err(Refusal::Wrong("unexpected reply to a safe point request").into()),
        }
    }
}

/// Runs for ever; does something only while this node leads placement.
pub async fn keep_safe_point<E: Engine>(placement: Placement<E>, client: Client, log: Logger) {
    let mut sent = Timestamp::ZERO;
    let mut last: Option<Instant> = None;
    let mut error = None;
    loop {
        placement.note_delivery(error.take());
        tokio::time::sleep(LOOK).await;
        let Ok(life_ms) = placement.look(|leader| leader.state.settings().gc_life_ms) else {
            // Another leader may get further than this one did; what it sent is sent again, once.
            (sent, last) = (Timestamp::ZERO, None);
            continue;
        };
        let pause = PAUSE_MAX.min(Duration::from_millis(life_ms / 2));
        if life_ms == 0 || last.is_some_and(|last| last.elapsed() < pause) {
            continue;
        }
        match turn(&placement, &client, sent, &log).await {
            Ok(safe_point) => (sent, last) = (safe_point, Some(Instant::now())),
            Err(why) => {
                warn!(log, "failed to send the safe point to every region; will retry"; "why" => &why);
                error = Some(why);
            }
        }
    }
}

/// The safe point that every region knows now.
async fn turn<E: Engine>(
    placement: &Placement<E>,
    client: &Client,
    sent: Timestamp,
    log: &Logger,
) -> Result<Timestamp, String> {
    let now = match placement.timestamps(1).await {
        // A standby collects nothing until its copy is complete.
        Err(error) if error.standby_reason().is_some() => return Ok(sent),
        now => Timestamp(now.map_err(|error| error.to_string())?),
    };
    // After the timestamp: once a longer retention is acknowledged, no turn applies the shorter one to a later time.
    let life_ms = placement.look(|leader| leader.state.settings().gc_life_ms).map_err(|error| error.to_string())?;
    if life_ms == 0 {
        return Ok(sent);
    }
    let target = Timestamp::compose(now.physical_ms().saturating_sub(life_ms), 0);
    let safe_point = placement.raise_safe_point(target.0).await.map_err(|error| error.to_string())?;
    let safe_point = Timestamp(safe_point);
    if safe_point.is_zero() || safe_point <= sent {
        return Ok(sent);
    }
    let notice = placement.notice();
    placement.inner.health.lock().delivery.notice_ms = notice.as_secs() * 1_000;
    tokio::time::sleep(notice).await;
    let report = client.collect_garbage(safe_point).await.map_err(|error| error.to_string())?;
    info!(log, "advanced the safe point"; "to" => safe_point.0, "regions" => report.regions,
        "locks committed" => report.locks_committed, "locks rolled back" => report.locks_rolled_back);
    Ok(safe_point)
}
