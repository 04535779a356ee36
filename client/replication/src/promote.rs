//! Making a standby writable: by force, or as the second half of a switchover.
//! It needs the standby only. Once the phase is PROMOTING, the resolved timestamp is final and replicators are fenced.

use std::time::Duration;

use nokv_client::Timestamp;
use nokv_proto::nokvpb::job::Kind;
use nokv_proto::nokvpb::replication_record::{Mode, Phase, Role};
use nokv_proto::nokvpb::standby_step_request::{State, Step};
use nokv_proto::nokvpb::{ReplicationRecord, StandbyStepRequest};
use tokio::time::timeout;

use crate::error::{Error, Result, refuse};
use crate::link::{owning, settle};
use crate::preflight::Preview;
use crate::ranges::Range;
use crate::site::{Side, Site, newest};

/// Added to the highest known timestamp, so that one pass over the data usually finds no higher one.
const MARGIN_MS: u64 = 2_000;

/// Choices for [`Site::promote_with`].
#[derive(Clone, Debug, Default)]
pub struct Failover {
    former: Option<Site>,
    is_drill: bool,
}

impl Failover {
    /// Where to look for the primary. If it is not there, the promotion goes on after its client's deadline.
    #[must_use]
    pub fn fencing(self, former: Site) -> Self {
        Failover { former: Some(former), ..self }
    }

    /// In a drill the primary stays in use: nobody fences it, and it cannot rejoin. It must be reachable.
    #[must_use]
    pub fn drill(self, is_drill: bool) -> Self {
        Failover { is_drill, ..self }
    }

    /// Limits the wait for the former primary. Its client fails a little earlier, and knows why.
    async fn briefly<T>(&self, request: impl Future<Output = Result<T>>) -> Result<T> {
        let patience = self.former.as_ref().map_or(Duration::ZERO, |site| site.client().deadline());
        let late = |_| Error::Refused(format!("it did not respond within {} s", patience.as_secs()));
        timeout(patience + Duration::from_secs(1), Box::pin(request)).await.map_err(late)?
    }
}

/// The result of a promotion.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Promoted {
    /// The cluster has every transaction up to this timestamp.
    pub complete_to: Timestamp,
    /// `Ok` if the former primary is fenced; otherwise why it may not be.
    pub fence: Result<()>,
}

impl Site {
    /// Makes this standby writable without its primary, and returns the timestamp up to which it has every transaction.
    /// Later ones are lost. A running [`crate::Link::run`] fences the former primary once it reaches it.
    ///
    /// # Errors
    /// [`Error::Refused`] if it is no standby, or if its copy is incomplete.
    pub async fn promote(&self) -> Result<Timestamp> {
        Ok(self.promote_with(&Failover::default()).await?.complete_to)
    }

    /// Like [`Site::promote`], with other choices. Repeating a drill's promotion as a real one makes it real.
    ///
    /// # Errors
    /// As [`Site::promote`].
    pub async fn promote_with(&self, failover: &Failover) -> Result<Promoted> {
        owning(&[self.job(Kind::Switchover, "promote command")], settle(|| self.try_promote(failover))).await
    }

    /// Runs the checks of [`Site::promote_with`], and changes nothing.
    ///
    /// # Errors
    /// As [`Site::promote`].
    pub async fn preview_promote(&self, failover: &Failover) -> Result<Preview> {
        let (side, former) = self.check_promote(failover).await?;
        let kept = if side.role() == Role::Standby { side.record.resolved_ts } else { side.record.switch_ts };
        let keys = match &former {
            _ if failover.is_drill => Some(0),
            Ok(former) => failover.briefly(former.count_changes(kept)).await.unwrap_or(None),
            Err(_) => None,
        };
        let note = match former.and_then(|former| check_fence(&side, former, failover)) {
            Ok(former) => format!("the former primary {former} will refuse writes"),
            Err(why) => format!("the former primary will not be fenced: {why}"),
        };
        let preview = Preview::harmless(&side, format!("promote {side}"));
        Ok(Preview { keys, kept_up_to: Some(Timestamp(kept)), is_harmless: false, notes: vec![note], ..preview })
    }

    /// Returns this cluster, and the former primary or why it cannot be asked.
    async fn check_promote<'a>(&'a self, failover: &'a Failover) -> Result<(Side<'a>, Result<Side<'a>>)> {
        let side = self.side().await?;
        side.require_unfenced()?;
        let has_begun = match side.state() {
            (Role::Standby, phase) => phase == Phase::Promoting,
            (Role::None, _) if side.record.forced => true,
            (Role::Primary, Phase::Opening) if side.record.switch_ts != 0 => true,
            _ => return refuse(format!("{side} is not a standby")),
        };
        if side.role() == Role::Standby && !side.is_complete() {
            return refuse(format!(
                "the copy on {side} is incomplete, so it has no consistent state; let the replicator finish, or make \
                 the cluster writable as it is with `nokv replication stop`"
            ));
        }
        if failover.is_drill && !side.has_histories() {
            return refuse(format!("a drill needs cluster version 0.4 on {side}; below it, no promotion fences"));
        }
        if failover.is_drill && has_begun && !side.record.drill {
            return refuse(format!("{side} was already promoted, and not for a drill"));
        }
        side.require_ready(false).await?;
        let former = failover.briefly(find_former(&side, failover)).await;
        if let (Err(why), true) = (&former, failover.is_drill && !has_begun) {
            return refuse(format!(
                "a drill must check that commits on the primary do not wait for {side}, and failed to: {why}; specify \
                 the primary with --peer-addr and the other --peer-* flags"
            ));
        }
        if let (Ok(former), false) = (&former, has_begun) {
            if side.has_gone_back(former).await? {
                return refuse(format!(
                    "the copy on {side} is incomplete: it has lost data that it had confirmed to {former}; run `nokv \
                     replication run` to copy it again, or `nokv replication stop` on {former} to promote it anyway"
                ));
            }
            if failover.is_drill && former.record.mode() == Mode::SemiSynchronous {
                return refuse(format!(
                    "commits on {former} would fail during the drill; run `nokv replication mode async` there first"
                ));
            }
        }
        Ok((side, former))
    }

    async fn try_promote(&self, failover: &Failover) -> Result<Promoted> {
        let (mut side, former) = self.check_promote(failover).await?;
        if side.role() == Role::Standby {
            side.begin_promotion(failover.is_drill).await?;
        }
        if side.record.drill && !failover.is_drill {
            side.change(|record| (record.drill, record.peer_unfenced) = (false, true)).await?;
        }
        let attempt = || async {
            match check_fence(&side, former.clone()?.site.side().await?, failover)? {
                former if former.role() == Role::Standby => Ok(()),
                mut former if side.has_replaced(&former) => former.fence().await,
                former => refuse(format!("{former} became the primary after this promotion")),
            }
        };
        let fence = failover.briefly(settle(attempt)).await;
        // An operator who has stopped replication on the primary wants two independent clusters.
        let is_independent = former.as_ref().is_ok_and(|former| former.role() == Role::None && !former.record.forced);
        if fence.is_ok() || is_independent {
            side.end_fence_warning().await?;
        }
        if side.role() == Role::Standby {
            side.finish_promotion().await?;
        }
        side.open().await?;
        Ok(Promoted { complete_to: Timestamp(side.record.switch_ts), fence })
    }
}

async fn find_former<'a>(side: &Side<'_>, failover: &'a Failover) -> Result<Side<'a>> {
    let Some(site) = &failover.former else { return refuse("its address is not known".to_owned()) };
    let former = site.side().await?;
    if !former.is_linked_to(side) {
        return refuse(format!("the cluster at {former} is not the primary of {side}"));
    }
    former.require_admin().await.map(|()| former)
}

fn check_fence<'a>(side: &Side<'_>, former: Side<'a>, failover: &Failover) -> Result<Side<'a>> {
    if failover.is_drill {
        refuse("this is a drill".to_owned())
    } else if !side.has_histories() || !former.has_histories() {
        refuse("fencing needs cluster version 0.4".to_owned())
    } else if former.role() == Role::None {
        refuse(format!("replication was stopped on {former}"))
    } else {
        Ok(former)
    }
}

impl Side<'_> {
    /// Stores that this standby is promoted by force, unless a promotion has begun.
    pub(crate) async fn begin_promotion(&mut self, is_drill: bool) -> Result<()> {
        if self.phase() == Phase::Promoting {
            return Ok(());
        }
        let edit = |record: &mut ReplicationRecord| {
            (record.forced, record.drill, record.peer_unfenced) = (true, is_drill, !is_drill);
            record.highest_ts = Timestamp(newest(record)).later(MARGIN_MS).0;
        };
        self.enter(Role::Standby, Phase::Promoting, edit).await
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
            (record.needs_trim, record.diverged, record.repair_ranges) = (false, false, Vec::new());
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
    pub(crate) async fn trim_above(&mut self, timestamp: u64) -> Result<()> {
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
