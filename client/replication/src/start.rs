//! Setting replication up. All that can refuse it is checked first; the standby is found empty once more when it no
//! longer accepts writes.

use std::time::Duration;

use nokv_client::{Feature, ShownKey};
use nokv_percolator::failpoint;
use nokv_proto::nokvpb::ReplicationRecord;
use nokv_proto::nokvpb::replication_record::{Phase, Role};
use nokv_proto::nokvpb::standby_step_request::{State, Step, Subject};

use crate::error::{Error, Result, refuse};
use crate::failpoints::{OVERWRITE_ANY_CLUSTER, SKIP_RIGHTS_CHECK};
use crate::link::{Link, require_close_clocks, require_no_other_peer, settle};
use crate::metadata;
use crate::mode::Mode;
use crate::preflight::Preview;
use crate::ranges::Range;
use crate::site::{Side, newest};
use crate::source::went_back;

/// Choices for [`Link::start_with`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Setup {
    /// Deletes the keys of the cluster that becomes the standby, instead of refusing it if it has any. If it is
    /// the standby already, all keys are copied again, while it keeps its last complete state.
    pub overwrite: bool,
    /// How long the primary holds garbage collection for a standby that is behind or copying. By default 24 hours, or
    /// as it was set before.
    pub hold_max: Option<Duration>,
}

/// What a start has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Task {
    /// Begin a new link, with an empty standby.
    Create,
    /// Finish that.
    Prepare,
    /// Go on with the link, which may have been stopped.
    Resume,
    /// The same, and copy all keys again.
    CopyAgain,
}

impl Link {
    /// Makes the second cluster, which must be empty, the standby of the first. [`Link::run`] then copies the data.
    /// Clusters that replicate already, in either direction, stay as they are; a stopped link resumes in its mode.
    /// In the semi-synchronous mode that takes about 3 seconds, and commits then wait until the standby has caught up.
    ///
    /// # Errors
    /// [`Error::Refused`] if the second cluster has keys, if both are the same, or if one has another peer.
    pub async fn start(&self) -> Result<()> {
        self.start_with(Setup::default()).await
    }

    /// Like [`Link::start`], with other choices.
    ///
    /// # Errors
    /// As [`Link::start`]. Overwriting needs [`Link::confirming`] if the first cluster is empty or has lost data, or
    /// if the second has taken over from a primary.
    pub async fn start_with(&self, setup: Setup) -> Result<()> {
        settle(|| self.try_start(setup)).await
    }

    /// Runs the checks of [`Link::start_with`], and changes nothing.
    ///
    /// # Errors
    /// As [`Link::start_with`].
    pub async fn preview_start(&self, setup: Setup) -> Result<Preview> {
        let (primary, standby, task) = settle(|| self.check_start(setup)).await?;
        let (action, keys) = match task {
            Task::Resume => (format!("continue replication between {primary} and {standby}"), Some(0)),
            Task::CopyAgain => (format!("copy all keys of {primary} to its standby {standby} again"), Some(0)),
            _ if setup.overwrite => {
                (format!("erase {standby} and make it the standby of {primary}"), standby.count_changes(0).await?)
            }
            _ => (format!("make {standby} the standby of {primary}"), Some(0)),
        };
        let is_harmless = keys == Some(0) && (task != Task::Create || standby.has_raw_keys().await? == Some(false));
        let mut preview = Preview { keys, is_harmless, ..Preview::harmless(&standby, action) };
        let resumes = matches!(task, Task::Resume | Task::CopyAgain) && primary.role() == Role::None;
        if resumes && Mode::before_stop(&primary.record) != Mode::Asynchronous {
            preview.is_harmless = false;
            preview.notes.push(format!(
                "the mode is semi-synchronous, so commits on {primary} will time out until the standby has caught up; \
                 to avoid that, run `nokv replication mode async` there first"
            ));
        }
        Ok(preview)
    }

    async fn check_start(&self, setup: Setup) -> Result<(Side<'_>, Side<'_>, Task)> {
        let (primary, standby) = self.sides().await?;
        if let Some(id) = self.confirmed.filter(|id| *id != standby.cluster_id) {
            return refuse(format!("{standby} is cluster {}, not {id}; check the addresses", standby.cluster_id));
        }
        let is_confirmed = setup.overwrite && self.confirmed.is_some();
        let task = choose_task(&primary, &standby, setup, is_confirmed).await?;
        if task == Task::Resume && primary.role() != Role::None {
            // The replicator outlasts an outage of regions, and must be able to start during one.
            primary.require_admin().await?;
            standby.require_admin().await?;
            return Ok((primary, standby, task));
        }
        for (side, is_source) in [(&primary, true), (&standby, false)] {
            // Without an answer, the next check refuses.
            if let Some(version) = side.site.control.cluster_version().await {
                version.require(Feature::Standby).map_err(|disabled| Error::Refused(format!("{side}: {disabled}")))?;
            }
            side.require_ready(is_source).await?;
        }
        if !failpoint::is_on(SKIP_RIGHTS_CHECK) {
            metadata::check(&primary, &standby).await?;
        }
        if task == Task::Create {
            standby.require_no_restore()?;
            if Mode::of(&primary.record) != Mode::Asynchronous {
                return refuse(format!(
                    "commits on {primary} cannot wait for a new standby; run `nokv replication mode async` there first"
                ));
            }
            if standby.role() != Role::Standby {
                require_close_clocks(&primary, &standby).await?;
            }
            require_empty(&standby, setup).await?;
            if setup.overwrite {
                metadata::check_raw_keyspaces(&primary, &standby).await?;
            }
            if setup.overwrite && !is_confirmed && !failpoint::is_on(OVERWRITE_ANY_CLUSTER) {
                require_dispensable(&primary, &standby).await?;
            }
        }
        Ok((primary, standby, task))
    }

    async fn try_start(&self, setup: Setup) -> Result<()> {
        let (mut primary, mut standby, task) = self.check_start(setup).await?;
        if task == Task::Create {
            reserve(&mut primary, &mut standby).await?;
        }
        if matches!(task, Task::Create | Task::Prepare) {
            prepare(&mut primary, &mut standby, setup).await?;
        } else if primary.role() == Role::None {
            primary.open().await?;
            let mode = Mode::before_stop(&primary.record);
            let adopted = primary.adopt(&standby, standby.position(), mode).await;
            // The mode may be stored even after an error, and the next attempt would then find nothing to resume.
            if mode != Mode::Asynchronous {
                primary.site.outlast_leases().await?;
            }
            adopted?;
        }
        if task == Task::CopyAgain {
            standby.begin_full_copy(&primary).await?;
        }
        let Some(hold_max) = setup.hold_max else { return Ok(()) };
        let hold_max_ms = u64::try_from(hold_max.as_millis()).unwrap_or(u64::MAX).max(1);
        let primary = if standby.role() == Role::Primary { &mut standby } else { &mut primary };
        primary.change(|record| record.hold_max_ms = hold_max_ms).await
    }
}

async fn choose_task(primary: &Side<'_>, standby: &Side<'_>, setup: Setup, is_confirmed: bool) -> Result<Task> {
    primary.require_unfenced()?;
    let (is_linked, follows) = (primary.is_linked_to(standby), standby.is_standby_of(primary));
    // A new link would make the promotion a real one.
    if primary.record.drill && primary.record.peer_cluster_id != standby.cluster_id {
        return refuse(format!(
            "{primary} was promoted for a drill, and cannot have a standby; to fail over, repeat `nokv replication \
             promote` without --drill"
        ));
    }
    // A salvaged standby has a new cluster id.
    if !(follows && standby.record.link_id == primary.record.link_id) {
        require_no_other_peer(primary, standby)?;
    }
    if follows && standby.is_ahead_of(primary).await? {
        let may_replace = is_confirmed && primary.role() != Role::Standby;
        return if may_replace { Ok(Task::Create) } else { refuse(went_back(primary, standby)) };
    }
    require_no_other_peer(standby, primary)?;
    let is_following = matches!(standby.phase(), Phase::Streaming | Phase::Syncing)
        && standby.record.copy_ranges != [Range::default()];
    let resume = if setup.overwrite && is_following { Task::CopyAgain } else { Task::Resume };
    Ok(match (primary.role(), standby.state()) {
        (Role::None, (Role::None, _)) => Task::Create,
        (Role::Primary, (Role::None, _)) if is_linked && standby.record.drill && setup.overwrite => Task::Create,
        (Role::None, (Role::Standby, Phase::Preparing)) => Task::Prepare,
        (Role::Primary, (Role::Standby, Phase::Preparing)) if is_linked => Task::Prepare,
        (Role::None | Role::Primary, (Role::Standby, _)) if is_linked && !primary.record.forced => resume,
        (Role::None | Role::Primary, (Role::Standby, _)) if !is_linked && (is_confirmed || !standby.is_complete()) => {
            Task::Create
        }
        (Role::Standby, (Role::Primary | Role::Standby, _)) if is_linked => Task::Resume,
        _ => return refuse(diverged(primary, standby)),
    })
}

/// Refuses to overwrite a cluster that probably has the only good copy.
async fn require_dispensable(primary: &Side<'_>, standby: &Side<'_>) -> Result<()> {
    let (is_promoted, is_linked) = (standby.record.forced, primary.is_linked_to(standby));
    let why = if is_promoted && !is_linked {
        format!("{standby} was promoted, and {primary} is not its former primary")
    } else if is_promoted && standby.is_ahead_of(primary).await? {
        format!("{standby} was promoted, and {primary} has lost data")
    } else if primary.record.drill && is_linked {
        format!("{primary} was promoted only for a drill")
    } else if !standby.record.drill && content(standby).await?.is_some() && any_key(primary).await?.is_none() {
        format!("{primary} has no keys to replicate, but {standby} is not empty")
    } else {
        return Ok(());
    };
    refuse(format!("{why}; check the addresses, or add --confirm-cluster {} to erase {standby}", standby.cluster_id))
}

/// How to go on after a drill.
pub(crate) fn after_drill(promoted: &Side<'_>, primary: &Side<'_>) -> String {
    format!(
        "{promoted} was promoted for a drill; end the drill with `nokv replication start --overwrite --addr {primary} \
         --peer-addr {promoted}`, or fail over by repeating `nokv replication promote` without --drill"
    )
}

/// Why two clusters of which at least one has a role cannot be started.
fn diverged(first: &Side<'_>, second: &Side<'_>) -> String {
    let (alone, other) = if first.role() == Role::None { (first, second) } else { (second, first) };
    if alone.role() == Role::None && alone.record.forced && alone.is_linked_to(other) {
        if alone.record.drill {
            return after_drill(alone, other);
        }
        return format!(
            "{alone} was promoted; to keep its data, make {other} its standby with `nokv replication rejoin`; to keep \
             the data of {other}, run `nokv replication stop` there, and then `nokv replication start --overwrite`"
        );
    }
    if other.role() == Role::Standby && alone.is_linked_to(other) {
        return format!("{other} is a standby; specify {alone} as the primary, or run `nokv replication promote`");
    }
    let command = if other.role() == Role::Standby && other.is_complete() { "promote" } else { "stop" };
    format!("{other} still has its role from an earlier replication; end it with `nokv replication {command}`")
}

/// Ends an earlier link, and stores that a cluster is to become the standby.
async fn reserve(primary: &mut Side<'_>, standby: &mut Side<'_>) -> Result<()> {
    if primary.role() == Role::Primary {
        primary.leave().await?;
    }
    primary.open().await?;
    standby.open().await?;
    let link_id = primary.site.timestamp().await?.0;
    let edit = |record: &mut ReplicationRecord| *record = ReplicationRecord { link_id, ..beginning(record, primary) };
    standby.enter(Role::Standby, Phase::Preparing, edit).await
}

/// Fences and clears the standby, tells the primary, and chooses the timestamp of the initial copy.
async fn prepare(primary: &mut Side<'_>, standby: &mut Side<'_>, setup: Setup) -> Result<()> {
    standby.mark(State::Standby, 0).await?;
    if let Err(refusal) = require_empty(standby, setup).await {
        // A key was written between the first look and the fence.
        if matches!(refusal, Error::Refused(_)) {
            standby.leave().await?;
        }
        return Err(refusal);
    }
    standby.step_everywhere(standby.request(Step::Trim, Range::default(), 0)).await?;
    if primary.role() == Role::None {
        primary.open().await?;
        let now = primary.site.timestamp().await?.0;
        primary.adopt(standby, now, Mode::Asynchronous).await?;
    }
    let copy_ts = primary.site.timestamp().await?.0;
    standby.begin_copy(primary, copy_ts, vec![Range::default()]).await
}

async fn any_key(side: &Side<'_>) -> Result<Option<String>> {
    let found = side.step_everywhere(side.inspection(Subject::AnyKey, 0)).await?.found;
    Ok(found.map(|key| format!("the key {}", ShownKey::new(&key))))
}

/// What shows that a cluster is not empty.
async fn content(side: &Side<'_>) -> Result<Option<String>> {
    match any_key(side).await? {
        None => Ok((side.has_raw_keys().await? == Some(true)).then(|| "raw keys".to_owned())),
        key => Ok(key),
    }
}

async fn require_empty(standby: &Side<'_>, setup: Setup) -> Result<()> {
    if setup.overwrite {
        return Ok(());
    }
    content(standby).await?.map_or(Ok(()), |content| {
        refuse(format!(
            "{standby} is not empty: it has {content}; check that it is the standby and not the primary, then specify \
             an empty cluster, or --overwrite to delete its keys"
        ))
    })
}

/// The record of a new role towards `peer`: it keeps only what must never fall.
pub(crate) fn beginning(record: &ReplicationRecord, peer: &Side<'_>) -> ReplicationRecord {
    ReplicationRecord {
        revision: record.revision,
        epoch: record.epoch,
        highest_ts: record.highest_ts,
        allocated_ts: record.allocated_ts,
        hold_max_ms: record.hold_max_ms,
        link_id: peer.record.link_id,
        peer_cluster_id: peer.cluster_id,
        source_history: peer.lineage.current(),
        peer_address: peer.site.name().to_owned(),
        ..ReplicationRecord::default()
    }
}

impl Side<'_> {
    /// Makes a cluster without a role the primary of `standby`. It holds garbage collection at `from`, and its clock
    /// moves above all that the standby has allocated.
    pub(crate) async fn adopt(&mut self, standby: &Side<'_>, from: u64, mode: Mode) -> Result<()> {
        let highest_ts = self.record.highest_ts.max(newest(&standby.record));
        let copy_ts = if standby.is_complete() { 0 } else { from };
        let edit = |record: &mut ReplicationRecord| {
            *record = ReplicationRecord { resolved_ts: from, copy_ts, highest_ts, ..beginning(record, standby) };
            mode.store_in(record);
        };
        self.enter(Role::Primary, Phase::Streaming, edit).await
    }
}
