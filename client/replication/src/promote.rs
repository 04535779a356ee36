//! Making a standby writable: by force, or as the second half of a switchover.
//! It needs the standby only. Once the phase is PROMOTING, the resolved timestamp is final and replicators are fenced.

use nokv_client::Timestamp;
use nokv_proto::nokvpb::job::Kind;
use nokv_proto::nokvpb::replication_record::{Mode, Phase, Role};
use nokv_proto::nokvpb::standby_step_request::{State, Step};
use nokv_proto::nokvpb::{ReplicationRecord, StandbyStepRequest};

use crate::error::{Result, refuse};
use crate::link::{owning, settle};
use crate::ranges::Range;
use crate::site::{Side, Site, newest};

/// Added to the highest known timestamp, so that one pass over the data usually finds no higher one.
const MARGIN_MS: u64 = 2_000;

impl Site {
    /// Makes this standby writable without its primary, and returns the timestamp up to which it has every transaction.
    /// Later ones are lost. The former primary is not told: keep clients away from it until [`crate::Link::rejoin`].
    ///
    /// # Errors
    /// [`crate::Error::Refused`] if it is no standby, or if its initial copy is incomplete.
    pub async fn promote(&self) -> Result<Timestamp> {
        owning(&[self.job(Kind::Switchover, "promote command")], settle(|| self.try_promote())).await
    }

    async fn try_promote(&self) -> Result<Timestamp> {
        let mut side = self.side().await?;
        match side.state() {
            (Role::Standby, _) if side.is_complete() => side.force_promotion().await?,
            (Role::Standby, _) => {
                return refuse(format!(
                    "the initial copy to {side} is incomplete, so it has no consistent state; let the replicator \
                     finish, or give the copy up with `nokv replication stop`"
                ));
            }
            (Role::None, _) if side.record.forced => side.open().await?,
            (Role::Primary, Phase::Opening) if side.record.switch_ts != 0 => side.open().await?,
            _ => return refuse(format!("{side} is not a standby")),
        }
        Ok(Timestamp(side.record.switch_ts))
    }
}

impl Side<'_> {
    /// Promotes a standby by force, unless a promotion has begun, which it finishes.
    pub(crate) async fn force_promotion(&mut self) -> Result<()> {
        if self.phase() != Phase::Promoting {
            let edit = |record: &mut ReplicationRecord| {
                record.forced = true;
                record.highest_ts = Timestamp(newest(record)).later(MARGIN_MS).0;
            };
            self.enter(Role::Standby, Phase::Promoting, edit).await?;
        }
        self.finish_promotion().await
    }

    /// From the phase PROMOTING to a writable cluster.
    pub(crate) async fn finish_promotion(&mut self) -> Result<()> {
        let (is_complete, ReplicationRecord { forced, resolved_ts, copy_ts, .. }) =
            (self.is_complete(), self.record.clone());
        // After a planned switchover, only a sync can have written above the resolved timestamp.
        if forced || copy_ts > resolved_ts {
            self.trim_above(if is_complete { resolved_ts } else { resolved_ts.max(copy_ts) }).await?;
        }
        let edit = |record: &mut ReplicationRecord| {
            record.highest_ts = newest(record);
            (record.copy_ts, record.copy_ranges) = (0, Vec::new());
            if forced {
                record.switch_ts = resolved_ts;
                record.set_mode(Mode::Asynchronous);
            } else {
                record.resolved_ts = record.switch_ts;
            }
            if !is_complete {
                // It shares no history with the other cluster.
                (record.link_id, record.peer_cluster_id, record.forced) = (0, 0, false);
            }
        };
        self.enter(if forced { Role::None } else { Role::Primary }, Phase::Opening, edit).await?;
        self.open().await
    }

    /// Removes the versions above `timestamp`. None is removed before the record has a timestamp as high as its own.
    async fn trim_above(&mut self, timestamp: u64) -> Result<()> {
        self.mark(State::Standby, 0).await?;
        loop {
            let highest_ts = self.record.highest_ts.max(1);
            let request = StandbyStepRequest { highest_ts, ..self.request(Step::Trim, Range::default(), timestamp) };
            let found = self.step_everywhere(request).await?.highest_ts;
            if found <= highest_ts {
                return Ok(());
            }
            self.change(|record| record.highest_ts = record.highest_ts.max(Timestamp(found).later(MARGIN_MS).0))
                .await?;
        }
    }

    /// Lifts the marks if the phase is OPENING. Transactions that began on a standby still cannot write.
    pub(crate) async fn open(&mut self) -> Result<()> {
        if self.phase() != Phase::Opening {
            return Ok(());
        }
        self.mark(State::Open, self.record.promoted_ts).await?;
        self.change(|record| record.set_phase(Phase::Streaming)).await
    }
}
