//! The tenants' writes, and the comparison of every cluster with the model after each step.
//! Roles are read from placement's records; `replication.rs` says which cluster may become a standby.

use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use nokv_client::Timestamp;
use nokv_proto::nokvpb::ReplicationRecord;
use nokv_proto::nokvpb::replication_record::{Phase, Role};
use tokio::time::{Instant, sleep};

use super::cluster::Cluster;
use super::model::{Pairs, Tenant, Timeline};
use super::tally::Ending;
use super::tenants::{KEYS, Write};
use super::{Fallible, Story, WRITE};
use crate::run::within;

/// Virtual time within which a cluster serves after any step.
const SERVES_WITHIN: Duration = Duration::from_secs(30);

/// True if a cluster with this record has to serve reads and writes.
pub(super) fn is_open(record: &ReplicationRecord) -> bool {
    record.role() != Role::Standby && record.phase() == Phase::Streaming
}

impl Cluster {
    pub(super) fn must_read(&self, tenant: Tenant) -> LocalBoxFuture<'_, Fallible<Pairs>> {
        let began = Instant::now();
        Box::pin(async move {
            loop {
                match self.read(tenant).await {
                    Err(_) if began.elapsed() < SERVES_WITHIN => sleep(Duration::from_millis(200)).await,
                    read => return read.map_err(|why| format!("{} serves {tenant:?}: {why}", self.name).into()),
                }
            }
        })
    }

    /// Values begin with the name of the tenant that wrote them. Only a restore gives one's keys to another.
    pub(super) fn expect(&self, rule: &str, tenant: Tenant, found: &Pairs, states: &[Pairs]) -> Fallible {
        if states.contains(found) {
            return Ok(());
        }
        let is_known = |value: &String| states.iter().flat_map(Pairs::values).any(|it| it == value);
        let is_foreign = |value: &String| !value.starts_with(&signature(tenant)) && !is_known(value);
        let is_leak = tenant.is_transactional() && found.values().any(is_foreign);
        let rule = if is_leak { "nobody reads another's keys" } else { rule };
        Err(format!("{rule}: {tenant:?} at {} has {found:?}, and not one of {states:?}", self.name).into())
    }
}

pub(super) fn signature(tenant: Tenant) -> String {
    format!("{tenant:?}").to_lowercase().replace(|it: char| !it.is_alphanumeric(), "")
}

impl Story {
    pub(super) fn timeline(&mut self, index: usize) -> &mut Timeline {
        self.timelines.entry(self.cluster(index).id).or_insert_with(|| Timeline::new(&[]))
    }

    pub(super) fn latest(&self, cluster: &Cluster, tenant: Tenant) -> Pairs {
        self.timelines.get(&cluster.id).and_then(|it| it.latest().remove(&tenant)).unwrap_or_default()
    }

    /// What a tenant has had in any of these clusters.
    pub(super) fn states(&self, ids: &[u64], tenant: Tenant, between: RangeInclusive<u64>) -> Vec<Pairs> {
        ids.iter().filter_map(|id| self.timelines.get(id)).flat_map(|it| it.states(tenant, between.clone())).collect()
    }

    /// A copy of tokens and keyspaces leaves a cluster those of its own, and brings back none that it has revoked.
    pub(super) fn expect_copy(
        &self,
        rule: &str,
        at: &Cluster,
        tenant: Tenant,
        found: &Pairs,
        states: &[Pairs],
    ) -> Fallible {
        let own = self.states(&[at.id], tenant, 0..=u64::MAX);
        let is_merged = |state: &Pairs| {
            state.keys().chain(found.keys()).all(|key| match (state.get(key), found.get(key)) {
                // A token is renamed if the primary has another of its name.
                (None, Some(user)) if key.starts_with("standby-") => {
                    own.iter().flat_map(Pairs::values).any(|it| it == user)
                }
                (None, one) | (one, None) => own.iter().any(|it| it.get(key) == one),
                (copied, kept) => copied == kept,
            })
        };
        if matches!(tenant, Tenant::Tokens | Tenant::Keyspaces) && states.iter().any(is_merged) {
            return Ok(());
        }
        at.expect(rule, tenant, found, states)
    }

    /// Records that a tenant has got these pairs at some moment `since` a timestamp.
    pub(super) async fn record(&mut self, index: usize, tenant: Tenant, since: u64, pairs: Pairs) -> Fallible {
        let now = self.cluster(index).now().await?;
        self.timeline(index).change(tenant, since..=now, pairs);
        let cluster = self.cluster_mut(index);
        (cluster.settled, cluster.is_new) = (now, false);
        Ok(())
    }

    /// A few writes at `--addr`, whatever its role is.
    pub(super) async fn write(&mut self) -> Fallible {
        for _ in 0..self.random.between(1, 5) {
            let tenant = self.random.pick(&self.tenants).copied().ok_or("there are tenants")?;
            let (key, value) = (self.random.pick(&KEYS).copied().unwrap_or_default(), self.random.below(1 << 30));
            let pairs = self.latest(self.addr(), tenant);
            let mut write = match self.random.below(10) {
                _ if tenant == Tenant::Tokens && pairs.contains_key(key) => Write::Delete(key),
                0 | 1 if tenant.is_transactional() => Write::Clear,
                2 => Write::Delete(key),
                _ => Write::Put(key, format!("{}-{value}", signature(tenant))),
            };
            let (cluster, record) = (self.addr(), self.addr().replication().await?);
            if !is_open(&record) {
                let must_refuse = record.role() == Role::Standby && record.phase() == Phase::Streaming;
                let is_put = matches!(write, Write::Put(..)) && tenant.is_transactional();
                if must_refuse && is_put && cluster.write(tenant, &mut write, 0).await.is_ok() {
                    return Err(format!("a standby refuses writes: {tenant:?} at {}", cluster.name).into());
                }
                self.tally.count(WRITE.name, Ending::Refused);
                return Ok(());
            }
            let ending = self.send_write(tenant, write).await?;
            self.tally.count(WRITE.name, ending);
        }
        Ok(())
    }

    pub(super) async fn send_write(&mut self, tenant: Tenant, mut write: Write) -> Fallible<Ending> {
        if let (Tenant::Space(_) | Tenant::Account(_), Write::Clear) = (tenant, &write)
            && let Some(copy) = &mut self.cluster_mut(self.at.0).old_disks
        {
            copy.dropped.push(tenant);
        }
        let (cluster, mut pairs) = (self.addr(), self.latest(self.addr(), tenant));
        let before = cluster.now().await?;
        if let (Tenant::Space(name), Write::Clear) = (tenant, &write) {
            cluster.spaces.borrow_mut().remove(name);
        }
        let outcome = cluster.write(tenant, &mut write, Timestamp(before).physical_ms()).await;
        self.note(format_args!("{tenant:?} {write:?} after {before}: {outcome:?}"));
        cluster.world.counts.operations.fetch_add(1, Ordering::Relaxed);
        let old = pairs.clone();
        match write {
            Write::Put(key, value) => drop(pairs.insert(key.to_owned(), value)),
            Write::Delete(key) => drop(pairs.remove(key)),
            Write::Clear => pairs.clear(),
        }
        if outcome.is_err() {
            let found = cluster.must_read(tenant).await?;
            cluster.expect("a write is atomic", tenant, &found, &[old, pairs])?;
            pairs = found;
        }
        self.record(self.at.0, tenant, before, pairs).await?;
        Ok(if outcome.is_ok() { Ending::Done } else { Ending::Unknown })
    }

    /// Lets time pass, at least until the readers and standbys have caught up.
    pub(super) async fn rest(&mut self) -> Fallible {
        sleep(self.random.millis(300, 3_000)).await;
        for cluster in &self.clusters {
            for reader in &cluster.readers {
                let has_caught_up = || match &*reader.copy.lock() {
                    Some((resolved, _)) if resolved.0 >= cluster.settled => Ok(()),
                    _ if cluster.records().is_ok_and(|it| !is_open(it.replication())) => Ok(()),
                    copy => Err(format!("{:?} at {} has {copy:?}", reader.tenant, cluster.name)),
                };
                within(Duration::from_secs(60), "a feed advances or ends", has_caught_up).await?;
            }
        }
        self.count(Ending::Done);
        self.await_standbys().await
    }

    pub(super) fn audit(&mut self) -> LocalBoxFuture<'_, Fallible> {
        Box::pin(async move {
            for index in 0..self.clusters.len() {
                let record = self.cluster(index).replication().await?;
                if self.cluster(index).is_standby && record.role() != Role::Standby {
                    self.audit_promoted(index, &record).await?;
                }
            }
            for cluster in &self.clusters {
                let record = cluster.replication().await?;
                match (cluster.is_standby, record.role()) {
                    (false, Role::Standby) => {
                        return Err(format!("no command destroys the last copy: {} is a standby", cluster.name).into());
                    }
                    (false, _) if is_open(&record) => self.audit_open(cluster).await?,
                    (true, _) if record.readable_from_ts != 0 => self.audit_standby(cluster, &record).await?,
                    _ => {}
                }
            }
            self.audit_locations().await
        })
    }

    async fn audit_open(&self, cluster: &Cluster) -> Fallible {
        for &tenant in &self.tenants {
            let found = cluster.must_read(tenant).await?;
            cluster.expect("the data equals the model", tenant, &found, &[self.latest(cluster, tenant)])?;
        }
        for reader in &cluster.readers {
            if let Some((_, copy)) = reader.copy.lock().as_ref().filter(|(resolved, _)| resolved.0 >= cluster.settled) {
                let rule = "a reader of a feed has the true state or has been told";
                cluster.expect(rule, reader.tenant, copy, &[self.latest(cluster, reader.tenant)])?;
            }
        }
        Ok(())
    }

    /// Whatever a standby shows, its primary has had at that timestamp. It may have been the primary then.
    async fn audit_standby(&self, cluster: &Cluster, record: &ReplicationRecord) -> Fallible {
        let mut read = Vec::new();
        for &tenant in
            self.tenants.iter().filter(|it| it.is_transactional() && record.allocated_ts <= record.resolved_ts)
        {
            let Ok(found) = cluster.read(tenant).await else { break };
            read.push((tenant, found));
        }
        let between = record.resolved_ts..=cluster.replication().await?.resolved_ts;
        for (tenant, found) in read {
            let states = self.states(&[record.peer_cluster_id, cluster.id], tenant, between.clone());
            cluster.expect("a standby shows a state of its primary", tenant, &found, &states)?;
        }
        Ok(())
    }

    /// A standby has become writable. If its copy was given up, it has no peer, and promises nothing.
    async fn audit_promoted(&mut self, index: usize, record: &ReplicationRecord) -> Fallible {
        let interrupted_at = std::mem::take(&mut self.cluster_mut(index).switch_ts);
        let switch_ts = if record.switch_ts == 0 { interrupted_at } else { record.switch_ts };
        let ids = [record.peer_cluster_id, self.cluster(index).id];
        for tenant in self.tenants.clone() {
            let cluster = self.cluster(index);
            let found = match tenant {
                // They are not replicated, and cannot be read until the regions are open.
                Tenant::Raw if !is_open(record) => {
                    self.cluster_mut(index).switch_ts = switch_ts;
                    return Ok(());
                }
                _ => cluster.must_read(tenant).await?,
            };
            let states = match tenant {
                Tenant::Raw => self.states(&[cluster.id], tenant, u64::MAX..=u64::MAX),
                _ if tenant.is_transactional() => self.states(&ids, tenant, switch_ts..=switch_ts),
                _ => self.states(&ids, tenant, switch_ts..=u64::MAX),
            };
            if record.peer_cluster_id != 0 {
                self.expect_copy("a promoted cluster has its primary's state", cluster, tenant, &found, &states)?;
            }
            self.record(index, tenant, switch_ts, found).await?;
        }
        self.cluster_mut(index).is_standby = false;
        Ok(())
    }
}
