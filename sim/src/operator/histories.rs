//! Every call and field that came with histories, dry runs and the owners of locations.
//! Release 0.3 has none of them.

use std::cell::RefCell;
use std::sync::Mutex;

use nokv_backup::Storage;
use nokv_client::{Changes, FeedPosition, Timestamp};
use nokv_placement::state::State;
use nokv_proto::history::{Cause, History};
use nokv_proto::nokvpb::change_recovery_request::Step;
use nokv_proto::nokvpb::recovery_fence_client::RecoveryFenceClient;
use nokv_proto::nokvpb::restore_request::Action;
use nokv_proto::nokvpb::{
    BackupSchedule, ChangeRecoveryRequest, CreateBackupRequest, DeleteBackupRequest, Fence, FencedStore, LogBackupTask,
    SetBackupScheduleRequest, StartLogBackupRequest,
};
use nokv_replication::two_way::TwoWay;
use nokv_replication::{Discarded, Failover, Link, Site};
pub(super) use nokv_server::restore::may_have_changed;
use tonic::Status;

use super::Fallible;
use super::attempts::{Call, Failure, Outcome};
use super::replication::Order;
use super::tenants::text;

/// Whether there are dry runs, drills, fences and archives of discarded changes.
pub(super) const HAS_GUARDS: bool = true;
pub(super) const PREVIEW: Action = Action::PreviewStart;

/// Where a reader resumes a feed.
pub(super) struct Bookmark(pub(super) Timestamp, pub(super) Option<FeedPosition>);

impl Bookmark {
    pub(super) fn of(feed: &Changes, resolved: Timestamp) -> Self {
        Self(resolved, Some(feed.position()))
    }

    pub(super) fn resume(&self, feed: Changes) -> Changes {
        self.1.into_iter().fold(feed, Changes::resuming)
    }
}

pub(super) fn generation(state: &State) -> u64 {
    state.lineage().generation()
}

/// The last history that a command has begun. A standby begins one when it has copied a restore of its primary.
pub(super) fn commanded(state: &State) -> u64 {
    let is_own = |it: &History| it.cause() == Cause::Election || it.cause() == Cause::Standby && it.branch_ts != 0;
    state.lineage().histories.iter().rfind(|it| !is_own(it)).map_or(0, |it| it.id)
}

/// True if the cluster may write beside the owner of a location, because it was restored from a backup.
pub(super) fn may_be_guest(state: &State) -> bool {
    state.lineage().histories.iter().any(|it| it.restored_from.is_some())
}

pub(super) async fn cluster_of(storage: &Storage, history: u64) -> Fallible<u64> {
    Ok(storage.owners().await?.cluster_of(history))
}

pub(super) fn create(request: CreateBackupRequest, take_over: bool) -> CreateBackupRequest {
    CreateBackupRequest { take_over, ..request }
}

pub(super) fn schedule(schedule: Option<BackupSchedule>, take_over: bool) -> SetBackupScheduleRequest {
    SetBackupScheduleRequest { schedule, take_over }
}

pub(super) fn start_log(task: LogBackupTask, take_over: bool) -> StartLogBackupRequest {
    StartLogBackupRequest { task: Some(task), take_over }
}

pub(super) fn delete(request: DeleteBackupRequest, take_over: bool, is_dry: bool) -> DeleteBackupRequest {
    let (id, dry_run_id) = if is_dry { (0, request.id) } else { (request.id, 0) };
    DeleteBackupRequest { id, dry_run_id, take_over, ..request }
}

pub(super) fn has_deleted(status: &Status) -> bool {
    status.metadata().contains_key(nokv_server::backup::DELETION_BEGUN)
}

pub(super) async fn after_recovery(site: &Site) -> nokv_replication::Result<()> {
    site.mark_again().await
}

pub(super) async fn declare_rewound(call: Call, without: &[u64]) -> Outcome {
    let coordinator = super::disasters::coordinator(&call);
    Box::pin(coordinator.check_old_disks(without, false)).await.map_err(|error| Failure::Refused(error.to_string()))?;
    let sent = call.addr.operator.call("recover rewound".to_owned(), async |it| {
        let lost = without.iter().map(|&store_id| FencedStore { store_id, ..FencedStore::default() }).collect();
        let fence = Some(Fence { cluster_id: it.cluster_id, lost, ..Fence::default() });
        let request = ChangeRecoveryRequest { step: Step::Begin.into(), fence, rewound: true, ..Default::default() };
        RecoveryFenceClient::new(it.channel()).change_recovery(request).await
    });
    sent.await?;
    after_recovery(&call.addr.site).await.map(|()| 0).map_err(|error| Failure::Unknown(error.to_string()))
}

pub(super) async fn verify_two_way(space: &TwoWay) -> Fallible {
    let found = space.verify().await?;
    if found.is_equal() { Ok(()) } else { Err(format!("equal sites verify: {found:?}").into()) }
}

/// A rejoin adds the values that it has saved to `saved`, and `verify` its report.
pub(super) async fn replication(call: Call, order: Order, saved: &RefCell<String>) -> Outcome {
    let (addr, peer) = (&call.addr.site, &call.peer.site);
    let (mut link, mut failover) = (Link::new(addr.clone(), peer.clone()), Failover::default());
    match order {
        Order::Start(_, Some(confirmed)) => link = link.confirming(confirmed),
        Order::Promote { is_drill, knows_peer: true } => failover = failover.drill(is_drill).fencing(peer.clone()),
        Order::Promote { is_drill, .. } => failover = failover.drill(is_drill),
        _ => {}
    }
    let archive = Saved(Mutex::default(), saved);
    let ended = match (order, call.is_dry) {
        (Order::Start(setup, _), true) => link.preview_start(setup).await.map(|_| 0),
        (Order::Start(setup, _), false) => link.start_with(setup).await.map(|()| 0),
        (Order::Promote { .. }, true) => addr.preview_promote(&failover).await.map(|_| 0),
        (Order::Promote { .. }, false) => addr.promote_with(&failover).await.map(|it| it.fence.is_ok().into()),
        (Order::Rejoin, true) => link.preview_rejoin().await.map(|_| 0),
        (Order::Rejoin, false) => link.rejoin_saving(&archive.0).await.map(|it| it.0),
        (Order::Switchover, true) => link.preview_switchover(addr).await.map(|_| 0),
        (Order::Switchover, false) => link.switchover(addr).await.map(|it| it.0),
        (Order::Stop, true) => addr.preview_stop().await.map(|_| 0),
        (Order::Stop, false) => addr.stop().await.map(|()| 0),
        (Order::Repair, is_dry) => repair(&link, is_dry).await.map(|()| 0),
        (Order::Verify, _) => link.verify().await.map(|it| {
            saved.replace(format!("{it:?}"));
            it.is_equal().into()
        }),
    };
    let failure = if addr.has_changed() || peer.has_changed() { Failure::Unknown } else { Failure::Refused };
    ended.map_err(|error| failure(error.to_string()))
}

async fn repair(link: &Link, is_dry: bool) -> nokv_replication::Result<()> {
    link.check_repair().await?;
    let found = link.verify().await?;
    if is_dry || found.is_equal() { Ok(()) } else { link.repair(&found).await }
}

/// An archive that outlives a command that is killed.
struct Saved<'a>(Mutex<Vec<Discarded>>, &'a RefCell<String>);

impl Drop for Saved<'_> {
    fn drop(&mut self) {
        let changes = self.0.get_mut().into_iter().flatten();
        self.1.borrow_mut().extend(changes.filter_map(|it| it.value.as_deref().map(text)));
    }
}
