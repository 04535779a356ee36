//! The safe point rises now and then, to a moment not long ago: all older transactions are ended first, as the driver
//! of garbage collection does it, then every region gets it. Removal and refusals are the stores' part.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nokv_engine::MemoryEngine;
use nokv_percolator::{CheckTxnStatus, Key, LockInfo, LockKind, PessimisticRollback, ScanLock, Timestamp, TxnStatus};
use nokv_proto::metapb::Region;
use nokv_raftstore::{RegionExt as _, RequestContext, Role};
use nokv_server::executor::{Executor, RegionLocks, ResolveRegion};
use tokio::sync::oneshot;

use super::{about, begins};
use crate::random::Random;
use crate::world::{Node, World};

/// Timeout after which it is given up half-way, which must be fine as well.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Raises the safe point, for ever.
pub(super) async fn raise(world: Arc<World>, mut random: Random) {
    let pace_ms = random.between(300, 5_000);
    loop {
        about(pace_ms, &mut random).await;
        let now = world.invariants.timestamps.highest();
        let back_ms = random.between(0, 20_000);
        let safe_point = Timestamp::compose(now.physical_ms().saturating_sub(back_ms), 0);
        begins(&world, format_args!("the safe point is to rise to {safe_point}"));
        world.raise_safe_point(safe_point);
        let done = tokio::time::timeout(TIMEOUT, raise_to(&world, safe_point)).await;
        world.note(format_args!("the safe point has risen everywhere: {}", matches!(done, Ok(Some(())))));
    }
}

/// `None` if a region has no leader that answers.
pub(crate) async fn raise_to(world: &Arc<World>, safe_point: Timestamp) -> Option<()> {
    let mut next = Some(Vec::new());
    while let Some(key) = next {
        next = end_older(world, &key, safe_point).await?;
    }
    let mut next = Some(Vec::new());
    while let Some(key) = next {
        let (node, region) = holder(world, &key)?;
        let context = context_of(&region);
        let raised =
            on(world, &node, move |executor| async move { executor.raise_safe_point(&context, safe_point).await });
        raised.await?.ok()?;
        next = behind(&region);
    }
    Some(())
}

/// Keys and owners of the prewritten locks below `safe_point`, and the lowest safe point of the leaders that listed
/// them. `None` if a region has no leader that answers.
pub(crate) async fn old_locks(
    world: &Arc<World>,
    safe_point: Timestamp,
) -> Option<(BTreeSet<(Bytes, Timestamp)>, Timestamp)> {
    let (mut found, mut lowest, mut next) = (BTreeSet::new(), Timestamp::MAX, Some(Vec::new()));
    while let Some(key) = next {
        let (node, region) = holder(world, &key)?;
        let context = context_of(&region);
        // A view, since a scan of locks would raise `max_ts` in place of the code under test.
        let view = on(world, &node, move |executor| async move { executor.raftstore().view(&context).await });
        let view = tokio::time::timeout(TIMEOUT, view).await.ok()??.ok()?;
        let scan = ScanLock { range: view.range(), max_ts: Timestamp(safe_point.0 - 1), limit: usize::MAX };
        let locks = scan.execute(&view.view).ok()?.locks.into_iter();
        found.extend(locks.filter(|lock| lock.kind != LockKind::Pessimistic).map(|lock| (lock.key, lock.start_ts)));
        (lowest, next) = (lowest.min(node.executor.safe_point()), behind(&region));
    }
    Some((found, lowest))
}

/// Resolves the locks of older transactions in the region of a key. Returns the start of the next region.
async fn end_older(world: &Arc<World>, key: &[u8], safe_point: Timestamp) -> Option<Option<Vec<u8>>> {
    let (node, region) = holder(world, key)?;
    let context = context_of(&region);
    let locks = RegionLocks {
        lower: region.start_key.clone(),
        upper: region.end_key.clone(),
        max_ts: Timestamp(safe_point.0 - 1),
        limit: usize::MAX,
    };
    let asked = context.clone();
    let found = on(world, &node, move |executor| async move { executor.scan_locks(&asked, &locks).await });
    for lock in found.await?.ok()? {
        if lock.kind == LockKind::Pessimistic {
            // The primary that it names may be a former one.
            let (keys, context) = (vec![Key::encode(&lock.key)], context.clone());
            let release = PessimisticRollback { keys, start_ts: lock.start_ts, for_update_ts: lock.for_update_ts };
            on(world, &node, move |executor| async move { executor.write(&context, &release).await })
                .await?
                .ok()?
                .ok()?;
            continue;
        }
        let commit_ts = commit_ts_of(world, &lock).await?;
        let (start_ts, context) = (lock.start_ts, context.clone());
        let resolve = ResolveRegion { start_ts, commit_ts };
        let done =
            on(world, &node, move |executor| async move { executor.resolve_region(&context, resolve, |_| true).await });
        done.await?.ok()?.ok()?;
    }
    Some(behind(&region))
}

/// Commit timestamp of a lock's transaction; zero if it did not commit, and never will.
async fn commit_ts_of(world: &Arc<World>, lock: &LockInfo) -> Option<Timestamp> {
    let primary = Key::encode(&lock.primary);
    let (node, region) = holder(world, primary.as_encoded())?;
    let context = context_of(&region);
    let command = CheckTxnStatus {
        primary,
        lock_ts: lock.start_ts,
        caller_start_ts: Timestamp::ZERO,
        current_ts: Timestamp::MAX,
        rollback_if_not_exist: true,
        verify_is_primary: false,
        // One that commits asynchronously may be whole: it is left to those who can ask its other keys.
        force_sync_commit: false,
        resolving_pessimistic_lock: false,
    };
    let asked = on(world, &node, move |executor| async move { executor.write(&context, &command).await });
    match asked.await?.ok()?.ok()?.status {
        TxnStatus::Committed(commit_ts) => Some(commit_ts),
        TxnStatus::RolledBack => Some(Timestamp::ZERO),
        TxnStatus::Alive(_) => None,
    }
}

/// Supposed leader of the region of a key.
pub(crate) fn holder(world: &World, key: &[u8]) -> Option<(Arc<Node>, Region)> {
    world.nodes().into_iter().find_map(|node| {
        let regions = node.handle.regions();
        let leads = regions
            .iter()
            .find(|status| status.state.role == Role::Leader && status.state.region.range().contains(key));
        let region = Region::clone(&leads?.state.region);
        Some((node, region))
    })
}

pub(crate) fn context_of(region: &Region) -> RequestContext {
    RequestContext { region_id: region.region_id(), epoch: region.region_epoch, ..RequestContext::default() }
}

fn behind(region: &Region) -> Option<Vec<u8>> {
    (!region.end_key.is_empty()).then(|| region.end_key.to_vec())
}

/// Has a node do something in its own process; `None` if it dies meanwhile.
pub(crate) async fn on<T, F>(
    world: &Arc<World>,
    node: &Arc<Node>,
    work: impl FnOnce(Executor<MemoryEngine>) -> F,
) -> Option<T>
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let (done, receiver) = oneshot::channel();
    let work = work(node.executor.clone());
    node.spawn(world, async move {
        let _ = done.send(work.await);
    });
    receiver.await.ok()
}
