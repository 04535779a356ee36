//! Settings and events on the leader. Reads pass through the deciding task like changes do, after the leadership was
//! confirmed: they see every acknowledged change, and none that may still be lost.

use nokv_engine::{Engine, WriteBatch};
use nokv_placement::state::{InvalidSetting, State};
use nokv_proto::nokvpb::{Event, ListEventsRequest, ListEventsResponse, SetSettingResponse, Setting};
use nokv_proto::version::{Disabled, Feature};
use slog::info;
use tokio::sync::oneshot;

use super::leader_loop::Job;
use super::leader_state::LeaderState;
use crate::placement::host::context;
use crate::placement::{Placement, PlacementError};

type Work = dyn FnOnce(&mut LeaderState, &mut WriteBatch) + Send;

/// Work on the state, for the deciding task.
pub(crate) struct StateWork(pub(super) Box<Work>);

impl std::fmt::Debug for StateWork {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateWork").finish_non_exhaustive()
    }
}

impl<E: Engine> Placement<E> {
    /// All settings of the cluster.
    ///
    /// # Errors
    /// [`PlacementError`].
    pub async fn settings(&self) -> Result<Vec<Setting>, PlacementError> {
        self.with_state(|state, _| state.described_settings()).await
    }

    /// Changes a setting for `user`, and returns when that is applied.
    ///
    /// # Errors
    /// [`PlacementError`]; the change may have taken effect. After [`InvalidSetting`] it has not.
    pub async fn set_setting(
        &self,
        name: String,
        value: String,
        user: String,
    ) -> Result<Result<SetSettingResponse, InvalidSetting>, PlacementError> {
        let (now_ms, by) = (self.reading().wall_ms, user.clone());
        let change = move |state: &mut State, batch: &mut _| state.change_setting((&name, &value), &by, now_ms, batch);
        let changed = self.with_state(change).await?;
        if let Ok(SetSettingResponse { setting: Some(it), previous_value, .. }) = &changed
            && it.value != *previous_value
        {
            info!(self.inner.log, "changed a cluster setting";
                "name" => &it.name, "from" => previous_value, "to" => &it.value, "by" => ?user);
        }
        Ok(changed)
    }

    /// The newest events that match `filter`.
    ///
    /// # Errors
    /// [`PlacementError`]; [`Disabled`] below cluster version 0.3.
    pub async fn events(
        &self,
        filter: ListEventsRequest,
    ) -> Result<Result<ListEventsResponse, Disabled>, PlacementError> {
        self.with_state(move |state, _| {
            state.cluster_version().require(Feature::Events).map(|()| state.find_events(&filter))
        })
        .await
    }

    /// Appends an event, and returns when that is applied.
    pub(crate) async fn record_event(&self, event: Event) -> Result<(), PlacementError> {
        self.with_state(self.recording(event)).await
    }

    /// Appends an event without waiting. It is lost if this node does not lead, or stops leading now.
    pub(crate) fn note_event(&self, event: Event) {
        self.without_waiting(self.recording(event));
    }

    /// Runs `work` in the next batch, if there is room.
    pub(super) fn without_waiting(&self, work: impl FnOnce(&mut State, &mut WriteBatch) + Send + 'static) {
        let work = StateWork(Box::new(move |leader, batch| work(&mut leader.state, batch)));
        let _ = self.inner.jobs.try_send(Job::Work(work, oneshot::channel().0));
    }

    fn recording(&self, event: Event) -> impl FnOnce(&mut State, &mut WriteBatch) + Send + use<E> {
        let now_ms = self.reading().wall_ms;
        move |state, batch| {
            state.record_event(event, now_ms, batch);
        }
    }

    /// Runs `work` in the next batch, and returns its result when that is applied.
    pub(crate) async fn with_state<R: Send + 'static>(
        &self,
        work: impl FnOnce(&mut State, &mut WriteBatch) -> R + Send + 'static,
    ) -> Result<R, PlacementError> {
        self.with_leader(move |leader, batch| work(&mut leader.state, batch)).await
    }

    /// The same, with all that the leader knows.
    pub(super) async fn with_leader<R: Send + 'static>(
        &self,
        work: impl FnOnce(&mut LeaderState, &mut WriteBatch) -> R + Send + 'static,
    ) -> Result<R, PlacementError> {
        // An empty batch is not proposed, and would not show that another node leads by now.
        drop(self.raftstore().view(&context()).await?);
        let ((result, worked), (answer, applied)) = (oneshot::channel(), oneshot::channel());
        let work = StateWork(Box::new(move |leader, batch| drop(result.send(work(leader, batch)))));
        self.inner.jobs.send(Job::Work(work, answer)).await.map_err(|_| PlacementError::Stopping)?;
        applied.await.unwrap_or(Err(PlacementError::Stopping))?;
        worked.await.map_err(|_| PlacementError::Stopping)
    }
}
