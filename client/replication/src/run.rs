//! The replicator's loop. A session works under one epoch of the standby; whatever ends it, the next one starts from
//! the two records alone, in whichever direction they say.

use std::time::Duration;

use futures_util::future::join;
use nokv_client::jobs::{Backoff, Owner};
use nokv_client::{ErrorCode, Timestamp};
use nokv_percolator::failpoint;
use nokv_proto::nokvpb::job::Kind;
use nokv_proto::nokvpb::replication_record::{Phase, Role};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::error::{Error, Result};
use crate::failpoints::OUTLAST_STANDBY_HISTORY;
use crate::link::{Link, owning, require_linked};
use crate::site::Side;

/// How often the records are read while another operation is at work.
const WAIT: Duration = Duration::from_millis(200);

/// What a replicator reports.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// Progress of the initial copy, or of copying ranges again.
    Copying {
        /// The timestamp of the copy.
        at: Timestamp,
        /// Keys copied so far.
        keys: u64,
        /// Their size, with values.
        bytes: u64,
    },
    /// The standby has caught up with the change feed, and follows it.
    Streaming {
        /// The name of the primary's site.
        primary: String,
        /// The name of the standby's site.
        standby: String,
        /// The standby's resolved timestamp.
        resolved: Timestamp,
    },
    /// A range was deleted or restored on the primary, and is copied again.
    RangeChanged,
    /// The primary no longer has the changes that the standby needs. All keys are copied again.
    FellBehind,
    /// A start, switchover, promotion, rejoin or recovery is running, or was interrupted and has to be repeated.
    Waiting,
    /// The standby was promoted, and its former primary now refuses reads and writes.
    Fenced {
        /// The name of the former primary's site.
        site: String,
    },
    /// Something failed, and is tried again.
    Retrying(Error),
}

pub(crate) type Report<'a> = &'a (dyn Fn(Event) + Send + Sync);

/// Replication under one epoch of the standby.
pub(crate) struct Session<'a> {
    pub(crate) primary: Side<'a>,
    pub(crate) standby: Side<'a>,
    pub(crate) report: Report<'a>,
    pub(crate) jobs: &'a [Owner],
}

enum Outcome {
    /// The standby has entered a new epoch.
    Progressed,
    Waiting,
    Ended,
}

impl Link {
    /// Copies what the standby lacks, then applies the primary's changes. It outlasts failures and switchovers, and
    /// returns when replication is stopped, or when the standby is promoted and the former primary fenced.
    /// Dropping the future is as safe as a crash.
    ///
    /// # Errors
    /// [`Error::Refused`] if the clusters do not belong together, or if the primary has lost data that the standby
    /// has; [`Error::Cluster`] if one does not accept the client's address, credentials or permissions.
    pub async fn run(&self, report: impl Fn(Event) + Send + Sync) -> Result<()> {
        let jobs = self.jobs(Kind::Replication, "replicator");
        let report = |event: Event| {
            match &event {
                Event::Retrying(error) => error.report_to(&jobs),
                _ => jobs.iter().for_each(Owner::clear_error),
            }
            report(event);
        };
        owning(&jobs, self.repeat(&report, &jobs)).await
    }

    async fn repeat(&self, report: Report<'_>, jobs: &[Owner]) -> Result<()> {
        let (mut backoff, mut was_waiting) = (Backoff::default(), false);
        loop {
            let began = Instant::now();
            let outcome = self.work(report, jobs).await;
            let is_waiting = matches!(outcome, Ok(Outcome::Waiting));
            backoff.reset_if_lasted(began);
            match outcome {
                Ok(Outcome::Ended) => return Ok(()),
                Ok(Outcome::Progressed) => backoff.reset(),
                Ok(Outcome::Waiting) => {
                    if !was_waiting {
                        report(Event::Waiting);
                    }
                    sleep(WAIT).await;
                }
                Err(error) if needs_operator(&error) => return Err(error),
                Err(error) => {
                    // A switchover ends the feed with `read_only`, once.
                    if error != Error::Superseded && (error.code() != ErrorCode::ReadOnly || backoff.failures() > 0) {
                        report(Event::Retrying(error));
                    }
                    backoff.wait().await;
                }
            }
            was_waiting = is_waiting;
        }
    }

    async fn work(&self, report: Report<'_>, jobs: &[Owner]) -> Result<Outcome> {
        // A stop or a drill ends the run even if the other cluster never responds again.
        match join(self.first.side(), self.second.side()).await {
            (Ok(side), Err(_)) | (Err(_), Ok(side))
                if side.role() == Role::None && side.record.link_id != 0 && !side.demands_fence() =>
            {
                return Ok(Outcome::Ended);
            }
            (Err(error), _) | (_, Err(error)) => return Err(error),
            (Ok(_), Ok(_)) => {}
        }
        let (first, second) = self.sides().await?;
        for (one, other) in [(&first, &second), (&second, &first)] {
            if one.has_replaced(other) {
                other.clone().fence().await?;
                if one.record.peer_cluster_id == other.cluster_id {
                    one.clone().end_fence_warning().await?;
                }
                report(Event::Fenced { site: other.to_string() });
                return Ok(Outcome::Ended);
            }
            if one.is_standby_of(other) {
                one.judge_source(other).await?;
            }
        }
        require_linked(&first, &second)?;
        let (primary, mut standby) = match (first.role(), second.role()) {
            (Role::Primary, Role::Standby) => (first, second),
            (Role::Standby, Role::Primary) => (second, first),
            (Role::None, _) | (_, Role::None) => return Ok(Outcome::Ended),
            _ => return Ok(Outcome::Waiting),
        };
        if standby.is_recovering || primary.is_recovering {
            return Ok(Outcome::Waiting);
        }
        standby.finish_demotion(&primary).await?;
        if !matches!(standby.phase(), Phase::Copying | Phase::Syncing | Phase::Streaming) {
            return Ok(Outcome::Waiting);
        }
        // A standby that returns from old disks has the same epoch, but lacks what this session has applied.
        standby.is_pinned = !failpoint::is_on(OUTLAST_STANDBY_HISTORY);
        if standby.align_with(&primary).await? {
            return Ok(Outcome::Progressed);
        }
        Session { primary, standby, report, jobs }.run().await.map(|()| Outcome::Progressed)
    }
}

fn needs_operator(error: &Error) -> bool {
    matches!(error, Error::Refused(_))
        || matches!(
            error,
            Error::Cluster { source: nokv_client::Error::InvalidInput(nokv_client::InvalidInput::Address { .. }), .. }
        )
        || error.code().is_denial()
}

impl Session<'_> {
    async fn run(&self) -> Result<()> {
        let (durable, to_confirm) = watch::channel(0);
        let replicate = async {
            if self.standby.record.copy_ranges.is_empty() { self.follow(&durable).await } else { self.copy().await }
        };
        let outcome = tokio::select! {
            biased;
            error = self.confirm(to_confirm) => Err(error),
            outcome = replicate => outcome,
        };
        match outcome {
            Err(error) if matches!(error.code(), ErrorCode::SnapshotTooOld | ErrorCode::HistoryEnded) => {
                self.copy_everything_again().await
            }
            outcome => outcome,
        }
    }

    async fn copy_everything_again(&self) -> Result<()> {
        // If the standby has advanced, only this session may have fallen behind.
        let mut standby = self.standby.site.side().await?;
        let (now, then) = (&standby.record, &self.standby.record);
        if (now.epoch, now.resolved_ts) != (then.epoch, then.resolved_ts) {
            return Err(Error::Superseded);
        }
        // Only the next session can tell whether a primary with a new history may be copied.
        self.primary.receipt().await?;
        (self.report)(Event::FellBehind);
        standby.begin_full_copy(&self.primary).await
    }
}
