//! Fencing a former primary: it drains as for a switchover, so it loses nothing. Its stores also refuse reads.
//! [`Site::stop`] lifts the fence.

use nokv_percolator::failpoint;
use nokv_proto::nokvpb::history::Cause;
use nokv_proto::nokvpb::replication_record::{Phase, Role};
use nokv_proto::nokvpb::standby_step_request::State;

use crate::error::{Result, refuse};
use crate::failpoints::SKIP_FENCE;
use crate::link::settle;
use crate::site::{Side, Site};

impl Side<'_> {
    /// True if this cluster was promoted by force, and its former primary must not accept writes.
    pub(crate) fn demands_fence(&self) -> bool {
        self.record.forced && self.is_complete() && !self.record.drill && !self.record.fenced && self.has_histories()
    }

    /// True if `other` is a primary whose place this cluster has taken. Either may have returned from old disks, so the
    /// later promotion counts.
    pub(crate) fn has_replaced(&self, other: &Side<'_>) -> bool {
        if other.demands_fence() && other.role() == Role::None {
            return self.role() == Role::Primary && self.is_linked_to(other) && self.has_followed(other);
        }
        let is_later = match self.role() {
            Role::Primary => self.record.promoted_ts > other.record.promoted_ts,
            _ => self.demands_fence() && self.record.highest_ts >= other.record.promoted_ts,
        };
        other.role() == Role::Primary
            && other.has_histories()
            && (is_later && (self.is_linked_to(other) || self.has_left(other)) || self.descends_from(other))
    }

    /// True if this cluster was the standby of `other` after the last promotion that `other` knows of.
    pub(crate) fn has_followed(&self, other: &Side<'_>) -> bool {
        let promotion = other.lineage.histories.iter().rfind(|it| it.cause() == Cause::Promotion);
        promotion.is_some_and(|promotion| self.lineage.inherited.iter().any(|it| it.id == promotion.id))
    }

    /// True if this cluster was promoted from the link that `other` still has, and has another standby by now.
    fn has_left(&self, other: &Side<'_>) -> bool {
        self.role() == Role::Primary
            && other.record.peer_cluster_id == self.cluster_id
            && self.lineage.inherited.last().is_some_and(|it| it.cluster_id == other.cluster_id)
            // The id of a link is the timestamp of its start.
            && self.record.promoted_ts > other.record.link_id
    }

    /// The same after any changes of roles with that standby. A cluster gets another peer after a drill only by being
    /// erased, so the histories before that do not count.
    fn descends_from(&self, other: &Side<'_>) -> bool {
        let since = other.record.link_id.max(other.record.promoted_ts);
        let histories = self.lineage.histories.iter().rev();
        let mut promotions = histories
            .take_while(|it| it.cause() != Cause::Standby || it.branch_ts != 0)
            .filter(|it| it.cause() == Cause::Promotion && it.begin_ts > since);
        other.record.peer_cluster_id == self.cluster_id
            && self.record.peer_cluster_id != other.cluster_id
            && promotions.any(|promotion| other.lineage.histories.iter().any(|it| it.id == promotion.parent_id))
    }

    pub(crate) fn require_unfenced(&self) -> Result<()> {
        if self.record.fenced {
            return refuse(format!(
                "{self} is fenced, because its standby was promoted; run `nokv replication rejoin`, or if the \
                 promotion was a mistake, `nokv replication stop` on {self}"
            ));
        }
        Ok(())
    }

    pub(crate) async fn fence(&mut self) -> Result<()> {
        if failpoint::is_on(SKIP_FENCE) {
            return Ok(());
        }
        if !self.record.fenced {
            self.enter(self.role(), Phase::Draining, |record| record.fenced = true).await?;
        }
        self.mark(State::Draining, 0).await.map(drop)
    }

    /// Ends the warning of this promoted cluster that its former primary is not fenced.
    pub(crate) async fn end_fence_warning(&mut self) -> Result<()> {
        if !self.record.peer_unfenced {
            return Ok(());
        }
        self.change(|record| record.peer_unfenced = false).await
    }
}

impl Site {
    /// Gives the regions that a recovery has created or set back the mark that this cluster's record implies.
    #[doc(hidden)]
    pub async fn mark_again(&self) -> Result<()> {
        let attempt = || async {
            let side = self.side().await?;
            match side.state() {
                (Role::Standby, _) => side.mark(State::Standby, 0).await.map(drop),
                (_, Phase::Draining) => side.mark(State::Draining, 0).await.map(drop),
                _ if side.record.revision == 0 => Ok(()),
                _ => side.mark(State::Open, side.record.promoted_ts).await.map(drop),
            }
        };
        settle(attempt).await
    }
}
