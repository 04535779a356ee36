//! The streams on which regions' leaders are answered, by store: what is decided between two heartbeats leaves at once.
//! One that is full or gone gets nothing: the next heartbeat brings the same.

use std::collections::BTreeMap;
use std::task::Poll;

use futures_util::StreamExt as _;
use futures_util::stream::poll_fn;
use nokv_engine::Engine;
use nokv_placement::schedule::NextStep;
use nokv_proto::pdpb::RegionHeartbeatResponse;
use nokv_proto::version::Feature;
use nokv_raftstore::StoreId;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::leader_state::LeaderState;
use crate::placement::Placement;
use crate::placement::grpc::heartbeats::Answers;
use crate::placement::grpc::wire::next_step;

/// What may wait for one stream.
const WAITING_MAX: usize = 1_024;

/// The region heartbeat response stream of each store, for sending operator steps between heartbeats.
#[derive(Debug, Default)]
pub(crate) struct Pushes(Mutex<BTreeMap<StoreId, mpsc::WeakSender<RegionHeartbeatResponse>>>);

/// The way to one stream, which ends with it.
#[derive(Clone, Debug)]
pub(crate) struct Way(mpsc::Sender<RegionHeartbeatResponse>);

impl Pushes {
    /// The leaders on `store` are answered on this stream from now on.
    pub(crate) fn note(&self, store: StoreId, way: &Way) {
        let mut ways = self.0.lock();
        if !ways.get(&store).and_then(mpsc::WeakSender::upgrade).is_some_and(|known| known.same_channel(&way.0)) {
            let is_new = ways.insert(store, way.0.downgrade()).is_none();
            if is_new {
                ways.retain(|_, known| known.strong_count() > 0);
            }
        }
    }

    /// Sends a response that no heartbeat has asked for.
    pub(crate) fn push(&self, store: StoreId, response: RegionHeartbeatResponse) {
        let way = self.0.lock().get(&store).and_then(mpsc::WeakSender::upgrade);
        if let Some(way) = way {
            // The next heartbeat brings it, too.
            let _ = way.try_send(response);
        }
    }
}

impl<E: Engine> Placement<E> {
    /// Has regions' leaders begin with what was decided without a heartbeat of theirs.
    pub(crate) fn push(&self, steps: Vec<RegionHeartbeatResponse>) {
        for step in steps {
            self.inner.pushes.push(StoreId(step.target_peer.unwrap_or_default().store_id), step);
        }
    }
}

impl LeaderState {
    /// The responses that tell leaders to execute the steps which the scheduler has just returned.
    pub(crate) fn responses(&self, steps: impl IntoIterator<Item = NextStep>) -> Vec<RegionHeartbeatResponse> {
        let is_joint_enabled = self.durable_version.require(Feature::JointMoves).is_ok();
        let response = |next| {
            let demoted = self.scheduler.demoted_by(&self.state, &next).filter(|_| is_joint_enabled);
            next_step(self.state.cluster_id(), next, demoted)
        };
        steps.into_iter().map(response).collect()
    }
}

/// Makes a stream of responses to heartbeats, and has what is pushed leave on it in between. It ends as the first does.
pub(crate) fn pushed_between(
    responses: impl FnOnce(Way) -> Answers<RegionHeartbeatResponse>,
) -> Answers<RegionHeartbeatResponse> {
    let (way, mut pushed) = mpsc::channel(WAITING_MAX);
    let mut responses = responses(Way(way));
    Box::pin(poll_fn(move |cx| match responses.poll_next_unpin(cx) {
        Poll::Pending => match pushed.poll_recv(cx) {
            Poll::Ready(Some(response)) => Poll::Ready(Some(Ok(response))),
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        },
        ready => ready,
    }))
}
