//! Stores return from an old copy of their disks, while placement does not. Clients come at once, before the stores
//! have reached placement: a standby shows no old state, and a cluster that was closed takes no write.

use std::time::Duration;

use nokv_client::Timestamp;
use nokv_proto::nokvpb::ReplicationRecord;
use nokv_proto::nokvpb::replication_record::{Phase, Role};
use nokv_server::fence::remaining_stores;
use nokv_transport::StoreId;
use tokio::time::{Instant, sleep};

use super::audit::is_open;
use super::disasters::OldDisks;
use super::model::{Pairs, Tenant};
use super::tally::Ending;
use super::{Fallible, Story, histories};
use crate::coverage::{LOST_STORE_IS_MEMBER, hit};
use crate::jobs::eventually;
use crate::world::DiskCopy;

/// Within this time a store shows a receipt for its writes. An earlier loss is not noticed.
const RECEIPT_WITHIN: Duration = Duration::from_millis(2_500);
/// A store waits a little longer for placement. Then it serves as its disk says, until it has reached placement.
const STORE_WAITS: Duration = Duration::from_millis(900);
const REGISTERS_WITHIN: Duration = Duration::from_millis(500);

impl Story {
    /// Takes a copy of the disks, or puts back those of stores.
    pub(super) async fn rewind_stores(&mut self) -> Fallible {
        let index = self.at.0;
        let Some(OldDisks { disks, data, is_standby, is_closed, at, dropped, .. }) =
            self.cluster_mut(index).old_disks.take()
        else {
            return self.copy_disks().await;
        };
        sleep(RECEIPT_WITHIN).await;
        self.audit().await?;
        let record = self.addr().replication().await?;
        if is_standby && !self.addr().is_standby && !is_open(&record) {
            // Neither the model nor a read could tell what it has then.
            return Ok(());
        }
        let stores = Vec::from_iter(self.addr().world.slots().iter().map(|slot| slot.store));
        let absent = self.absent_stores(&stores).await?;
        let is_alone = stores.len() + absent.len() == 1;
        let is_following = (record.role(), record.phase()) == (Role::Standby, Phase::Streaming);
        let stays_closed = (record.fenced || is_following) && self.has_closed_regions();
        self.begin_update().await?;
        self.forget_deletions();
        if stores.len() > 1 && self.choice.chance(500) && self.mix_disks(&disks, stores.clone(), &record).await? {
            return Ok(());
        }
        let silence = if self.random.chance(500) { self.random.millis(0, 800) } else { self.random.millis(0, 3_000) };
        self.note(format_args!("{stores:?} go back, and reach placement after {silence:?}"));
        disks.put_back_stores(&stores, self.random.millis(100, 4_000), silence).await?;
        let noticed = Instant::now() + silence + RECEIPT_WITHIN;
        let until = if is_open(&record) { self.addr().now().await? } else { self.addr().state().await?.horizon_ts() };
        // The history ends when placement learns of the loss. Its standby has the lost state up to then.
        let until = Timestamp(until).later(u64::try_from((silence + REGISTERS_WITHIN).as_millis())?).0;
        for (tenant, pairs) in data {
            let is_own = tenant.is_transactional() && !is_standby && !self.addr().is_standby;
            if is_own || tenant == Tenant::Raw {
                self.timeline(index).change(tenant, at..=until, pairs);
            }
        }
        if !is_standby && is_alone && self.random.chance(500) {
            self.commit_update().await?;
        }
        if silence > STORE_WAITS && !(is_closed && is_standby == self.addr().is_standby) {
            sleep(silence + REGISTERS_WITHIN).await;
        }
        self.expect_closed_until(&record, noticed).await?;
        if stays_closed && is_alone {
            let is_marked = async || if self.has_closed_regions() { Ok(()) } else { Err(format!("{record:?}")) };
            eventually("an accepted disk gets the marks that it has lost", is_marked).await?;
        }
        let precedes_promotion = is_standby && !self.addr().is_standby;
        if precedes_promotion && is_closed && self.addr().client.get("closed").await.is_ok() {
            return Err(format!("disks from before a promotion are not read: {record:?}").into());
        }
        if !is_alone || precedes_promotion || self.choice.chance(300) {
            self.declare_without(&absent).await?;
            self.expect_closed_until(&record, Instant::now() + RECEIPT_WITHIN).await?;
        }
        if is_open(&record) {
            self.record_all_remains(is_standby.then_some(at), &dropped).await?;
        }
        self.count(Ending::Done);
        Ok(())
    }

    /// Checks and records the data of each tenant. `standby_at` is the timestamp of the copy, if that is a standby's.
    async fn record_all_remains(&mut self, standby_at: Option<u64>, dropped: &[Tenant]) -> Fallible {
        for tenant in self.tenants.clone() {
            let mut states = vec![self.latest(self.addr(), tenant)];
            // A sweep that is in flight can delete the entries again until placement learns of the loss.
            states.extend(dropped.contains(&tenant).then(Pairs::new));
            let Some(at) = standby_at.filter(|_| !matches!(tenant, Tenant::Tokens | Tenant::Keyspaces)) else {
                self.record_remains(tenant, self.addr().settled, &states).await?;
                continue;
            };
            // A standby had the keys of another cluster.
            let ids = Vec::from_iter(self.timelines.keys().copied());
            states.extend(self.states(&ids, tenant, 0..=u64::MAX));
            self.record_remains(tenant, at, &states).await?;
        }
        Ok(())
    }

    /// The members beside `stores`. A lost store stays one if it left nothing to recover.
    async fn absent_stores(&self, stores: &[StoreId]) -> Fallible<Vec<u64>> {
        let members = remaining_stores(&self.addr().state().await?).into_iter().map(|it| it.store_id);
        let absent = Vec::from_iter(members.filter(|id| !stores.contains(&StoreId(*id))));
        if stores.len() == 1 && !absent.is_empty() {
            hit(LOST_STORE_IS_MEMBER);
        }
        Ok(absent)
    }

    async fn declare_without(&self, absent: &[u64]) -> Fallible {
        let declare =
            async || histories::declare_rewound(self.call(false), absent).await.map_err(|it| format!("{it:?}"));
        eventually("old disks can be declared", declare).await?;
        Ok(())
    }

    /// Only some of the `stores` go back, so a read fails or shows the present. True if it was a single one, and it
    /// has got its current disk again.
    async fn mix_disks(
        &mut self,
        old: &DiskCopy,
        mut stores: Vec<StoreId>,
        record: &ReplicationRecord,
    ) -> Fallible<bool> {
        self.random.shuffle(&mut stores);
        stores.truncate(1 + self.random.index(stores.len() - 1));
        let (current, silence) = (DiskCopy::of(&self.addr().world)?, self.random.millis(0, 800));
        self.note(format_args!("only {stores:?} go back, and reach placement after {silence:?}"));
        old.put_back_stores(&stores, self.random.millis(100, 4_000), silence).await?;
        let (ends, cluster) = (Instant::now() + self.random.millis(2_000, 6_000), self.addr());
        while Instant::now() < ends {
            self.expect_closed(record).await?;
            for &tenant in self.tenants.iter().filter(|_| is_open(record)) {
                let Ok(found) = cluster.read(tenant).await else { continue };
                cluster.expect("mixed disks show no old state", tenant, &found, &[self.latest(cluster, tenant)])?;
            }
            sleep(Duration::from_millis(500)).await;
        }
        // An idle store has lost nothing, and goes on with the copy. The other disk is the old one then.
        let state = cluster.state().await?;
        if stores.len() > 1 || self.random.chance(500) || !stores.iter().all(|store| state.is_held(*store)) {
            return Ok(false);
        }
        self.note(format_args!("the current disk returns"));
        current.put_back_stores(&stores, self.random.millis(100, 4_000), Duration::ZERO).await?;
        self.expect_closed_until(record, Instant::now() + RECEIPT_WITHIN).await.map(|()| true)
    }

    async fn expect_closed_until(&self, record: &ReplicationRecord, ends: Instant) -> Fallible {
        while Instant::now() < ends {
            self.expect_closed(record).await?;
            sleep(Duration::from_millis(200)).await;
        }
        Ok(())
    }

    /// `record` is from before the loss.
    async fn expect_closed(&self, record: &ReplicationRecord) -> Fallible {
        let (cluster, is_standby) = (self.addr(), record.role() == Role::Standby);
        if is_standby && record.readable_from_ts != 0 && record.allocated_ts <= record.resolved_ts {
            for &tenant in self.tenants.iter().filter(|it| it.is_transactional()) {
                let Ok(found) = cluster.read(tenant).await else { break };
                let states = self.states(&[record.peer_cluster_id, cluster.id], tenant, record.resolved_ts..=u64::MAX);
                cluster.expect("a standby shows nothing from an old disk", tenant, &found, &states)?;
            }
        }
        let is_closed = record.phase() == if is_standby { Phase::Streaming } else { Phase::Draining };
        if is_closed && cluster.client.put("closed", "1").await.is_ok() {
            return Err(format!("a standby or a fenced cluster stays closed: {} as {record:?}", cluster.name).into());
        }
        Ok(())
    }
}
