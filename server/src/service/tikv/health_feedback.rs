//! Health feedback: the slow score from which client-go learns to send reads to other replicas.
//! It is the score of the store's heartbeat: 1, or 100 while the store is stalled.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nokv_proto::kvrpcpb::HealthFeedback;
use nokv_proto::tikvpb::BatchCommandsResponse;
use nokv_proto::tikvpb::batch_commands_response::response::Cmd as Reply;
use nokv_transport::StoreId;

use crate::placement::{SCORE_HEALTHY, SCORE_STALLED};
use crate::stall_watch::StallWatch;

/// The health of one store. Each stream has a clone.
#[derive(Clone, Debug)]
pub(super) struct StoreHealth {
    store: StoreId,
    pub(super) stall: StallWatch,
    /// The number of the last feedback on any stream.
    sequence: Arc<AtomicU64>,
    /// What this stream's client was last told.
    was_stalled: bool,
}

impl StoreHealth {
    pub(super) fn new(store: StoreId) -> Self {
        Self { store, stall: StallWatch::default(), sequence: Arc::default(), was_stalled: false }
    }

    /// The feedback for a client that asks outside a stream.
    pub(super) fn feedback(&self) -> HealthFeedback {
        self.report(self.stall.stalled_for().is_some())
    }

    /// Adds feedback to a frame that answers a request for it, or if the score has changed. client-go reads the
    /// frame's field, not the response's.
    pub(super) fn attach(&mut self, frame: &mut BatchCommandsResponse) {
        let is_stalled = self.stall.stalled_for().is_some();
        let mut feedback = (is_stalled != self.was_stalled).then(|| self.report(is_stalled));
        for response in &mut frame.responses {
            if let Some(Reply::GetHealthFeedback(asked)) = &mut response.cmd {
                asked.health_feedback = Some(*feedback.get_or_insert_with(|| self.report(is_stalled)));
            }
        }
        (frame.health_feedback, self.was_stalled) = (feedback, is_stalled);
    }

    fn report(&self, is_stalled: bool) -> HealthFeedback {
        let score = if is_stalled { SCORE_STALLED } else { SCORE_HEALTHY };
        HealthFeedback {
            store_id: self.store.0,
            feedback_seq_no: self.sequence.fetch_add(1, Ordering::Relaxed) + 1,
            slow_score: i32::try_from(score).unwrap_or(i32::MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stream_is_told_when_a_stall_begins_and_ends() {
        let mut health = StoreHealth::new(StoreId(7));
        let stall = health.stall.clone();
        let mut next_frame = || {
            let mut frame = BatchCommandsResponse::default();
            health.attach(&mut frame);
            frame.health_feedback.map(|it| (it.store_id, it.feedback_seq_no, it.slow_score))
        };
        assert_eq!(next_frame(), None);
        let (answer, answered) = tokio::sync::oneshot::channel::<()>();
        let mut check = Box::pin(stall.check(answered));
        assert!(tokio::time::timeout(Duration::from_secs(3), &mut check).await.is_err());
        assert_eq!([next_frame(), next_frame()], [Some((7, 1, 100)), None]);
        drop(answer);
        check.await;
        assert_eq!([next_frame(), next_frame()], [Some((7, 2, 1)), None]);
    }
}
