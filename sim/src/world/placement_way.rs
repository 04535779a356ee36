//! The link to placement, which runs on nodes and a network of its own: for clients of its timestamps, and for the
//! checks of scenarios. Stands in for gRPC: requests and responses are late and lost as those of clients are; without
//! a response, or after one that names another leader, the next node is asked.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use nokv_client::{ConfirmationSource, OracleError};
use nokv_engine::MemoryEngine;
use nokv_percolator::Timestamp;
use nokv_proto::nokvpb::{ConfirmationRequest, ConfirmationResponse};
use nokv_server::placement::{Placement, PlacementError};
use nokv_transport::StoreId;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Slot, World};
use crate::random::Random;

/// Timeout for the response of one node.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// Timeout of a request for timestamps.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before the next try.
const PAUSE: Duration = Duration::from_millis(25);
/// Requests, of a thousand, that go to a former leader, or to a node that never led.
const ASTRAY_PERMILLE: u64 = 100;

/// Link of one client or store to placement.
pub struct PlacementWay {
    world: Arc<World>,
    placement: Arc<World>,
    who: u64,
    state: Mutex<State>,
}

struct State {
    random: Random,
    /// The last known leader.
    leader: StoreId,
    /// The history of the latest timestamp, and whether a standby has repeated it.
    history: u64,
    is_repeated: bool,
}

impl PlacementWay {
    /// A link in `world`; `None` if that has no placement.
    pub fn new(world: &Arc<World>, who: u64) -> Option<Arc<Self>> {
        let placement = world.options.placement.clone()?;
        let random = Random::new(world.options.seed ^ who.rotate_right(16), "placement's askers");
        let state = Mutex::new(State { random, leader: StoreId(1), history: 0, is_repeated: false });
        Some(Arc::new(PlacementWay { world: world.clone(), placement, who, state }))
    }

    /// `count` timestamps that follow one another; the first. Unless the caller `accepts_repeat`, a standby
    /// gives distinct ones as well.
    ///
    /// # Errors
    /// No node could give them in time.
    pub async fn timestamps(&self, count: u32, accepts_repeat: bool) -> Result<Timestamp, OracleError> {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            let rule = self.world.clone();
            // What anybody was given before this was asked must be lower.
            let known = &self.world.invariants.timestamps;
            let floor = if accepts_repeat { known.newest() } else { known.highest() };
            let asked = self.ask(move |placement| async move {
                let grant = placement.grant_timestamps(count, accepts_repeat).await?;
                let (first, known) = (Timestamp(grant.first), &rule.invariants.timestamps);
                let held = if grant.repeated && accepts_repeat {
                    known.repeated(floor, first)
                } else {
                    known.given(floor, first, count)
                };
                rule.expect("timestamps are unique and rise", held);
                Ok((first, grant.history, grant.repeated))
            });
            if let Some((first, history, is_repeated)) = asked.await {
                let mut state = self.state.lock();
                (state.history, state.is_repeated) = (history, is_repeated);
                return Ok(first);
            }
            tokio::time::sleep(PAUSE).await;
        }
        Err(OracleError::Unavailable("placement does not answer".to_owned()))
    }

    /// The history of the latest timestamp.
    pub fn history(&self) -> u64 {
        self.state.lock().history
    }

    /// True if the latest timestamp was a standby's.
    pub fn is_standby(&self) -> bool {
        self.state.lock().is_repeated
    }

    /// Sends a request to the supposed leader of placement; `None` if it does not respond, or refuses.
    pub async fn ask<A, F>(&self, serve: impl FnOnce(Placement<MemoryEngine>) -> F + Send + 'static) -> Option<A>
    where
        A: Send + 'static,
        F: Future<Output = Result<A, PlacementError>> + Send + 'static,
    {
        self.ask_within(ANSWER_MAX, serve).await
    }

    async fn ask_within<A, F>(
        &self,
        patience: Duration,
        serve: impl FnOnce(Placement<MemoryEngine>) -> F + Send + 'static,
    ) -> Option<A>
    where
        A: Send + 'static,
        F: Future<Output = Result<A, PlacementError>> + Send + 'static,
    {
        let (to, there, back) = self.route();
        let (answer, receiver) = oneshot::channel();
        if let Some(there) = there {
            let placement = self.placement.clone();
            tokio::spawn(async move {
                tokio::time::sleep(there).await;
                let Some(node) = placement.slot(to).and_then(Slot::node) else { return };
                let Some(serving) = node.placement.clone() else { return };
                node.spawn(&placement, async move {
                    // The request may have timed out.
                    let _ = answer.send(serve(serving).await);
                });
            });
        }
        let answered = tokio::time::timeout(patience, receiver).await;
        match (answered, back) {
            (Ok(Ok(Ok(answer))), Some(back)) => {
                tokio::time::sleep(back).await;
                Some(answer)
            }
            (answered, _) => {
                if let Ok(Ok(Err(error @ PlacementError::Refused(_)))) = answered {
                    self.world.note(format_args!("placement refuses: {error}"));
                }
                self.look_elsewhere(to);
                None
            }
        }
    }

    fn look_elsewhere(&self, from: StoreId) {
        let stores = self.placement.options.stores;
        self.state.lock().leader = StoreId(from.0 % stores + 1);
    }

    /// The node to ask, and the delays of request and response; `None` if it is lost.
    fn route(&self) -> (StoreId, Option<Duration>, Option<Duration>) {
        let faults = self.world.weather.lock().client_links;
        let distance = self.world.distance_of(self.who);
        let mut state = self.state.lock();
        let State { random, leader, .. } = &mut *state;
        let micros = |duration: Duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let (least, most) = (micros(faults.delay_min).max(1), micros(faults.delay_max).max(1));
        let mut way = || {
            let delay = random.micros(least, most) + distance.delay;
            (!random.chance(u64::from(faults.drop_permille)) && !distance.is_cut).then_some(delay)
        };
        let (there, back) = (way(), way());
        let astray = random.chance(ASTRAY_PERMILLE);
        let to = if astray { StoreId(random.between(1, self.placement.options.stores)) } else { *leader };
        (to, there.filter(|_| !self.world.is_cut_from_placement(self.who, to)), back)
    }
}

impl ConfirmationSource for PlacementWay {
    fn ask(&self, request: ConfirmationRequest) -> BoxFuture<'_, Result<ConfirmationResponse, OracleError>> {
        // Placement may hold the request for a second.
        let asked =
            self.ask_within(ANSWER_MAX * 2, move |placement| async move { placement.confirmation(request).await });
        Box::pin(
            async move { asked.await.ok_or_else(|| OracleError::Unavailable("placement does not answer".to_owned())) },
        )
    }
}

impl std::fmt::Debug for PlacementWay {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PlacementWay").field("leader", &self.state.lock().leader).finish_non_exhaustive()
    }
}
