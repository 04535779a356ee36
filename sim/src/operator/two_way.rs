//! A two-way space between two clusters that may have failed over, been restored or gone back in time since the last
//! step. Each key is written once. If the replicator accepts the two, they converge, and keep what nobody has deleted.
//! A replicated deletion holds while one of the two has lost nothing, unless the operator is asked for a repair.

use std::cell::Cell;

use nokv_replication::two_way::{Error, Event, TwoWay};
use tokio::sync::Notify;

use super::attempts::{Call, Failure};
use super::audit::is_open;
use super::cluster::Cluster;
use super::model::{Pairs, Tenant};
use super::{Fallible, Story};
use crate::jobs::eventually;

const NAME: &str = "both";
const SPACE: Tenant = Tenant::Space(NAME);

fn space(call: &Call) -> TwoWay {
    TwoWay::new(NAME, call.addr.site.client().clone(), call.peer.site.client().clone())
}

impl Story {
    pub(super) async fn two_way(&mut self) -> Fallible {
        if !is_open(&self.addr().replication().await?) || !is_open(&self.peer().replication().await?) {
            return Ok(());
        }
        [self.at.0, self.at.1].into_iter().for_each(|index| self.cluster_mut(index).is_new = false);
        let replaces = self.choice.chance(300);
        let pairs = [(self.addr().id, self.peer().id), (self.peer().id, self.addr().id)];
        self.buried.retain(|pair, _| pairs.contains(pair));
        let create = async |call: Call| match if replaces {
            space(&call).replace_second().await
        } else {
            space(&call).create(None).await
        } {
            Ok(()) => Ok(0),
            Err(Error::Refused(why)) => Err(Failure::Refused(why)),
            Err(error) => Err(Failure::Unknown(error.to_string())),
        };
        if self.attempt(false, &|call| Box::pin(create(call))).await?.is_err() {
            return Ok(());
        }
        let (mut kept, mut deleted) = (Pairs::new(), Vec::new());
        for index in [self.at.0, self.at.1] {
            let keys = Vec::from_iter(self.cluster(index).must_read(SPACE).await?.into_keys());
            let (old, new) = (self.random.pick(&keys).filter(|_| self.random.chance(500)), self.random.below(1 << 30));
            self.deleted.extend(old.cloned());
            deleted.extend(old.cloned());
            let cluster = self.cluster(index);
            let written = eventually("a two-way space accepts writes", async || write(cluster, new, old).await);
            if self.unless_fenced(written).await?.is_none() {
                return Ok(());
            }
            self.note(format_args!("{} has {keys:?}, puts {new} and deletes {old:?}", cluster.name));
            kept.extend(cluster.must_read(SPACE).await?);
        }
        kept.retain(|key, _| !self.deleted.contains(key));
        if self.unless_fenced(self.converge(&kept)).await? != Some(true) {
            self.buried.clear();
            let (one, other) = (self.addr().must_read(SPACE).await?, self.peer().must_read(SPACE).await?);
            let lost = kept.keys().find(|key| !one.contains_key(*key) && !other.contains_key(*key));
            return lost.map_or(Ok(()), |key| Err(format!("a two-way key stays on some site: {key}").into()));
        }
        let found = self.addr().must_read(SPACE).await?;
        if let Some(key) = self.buried.values().flatten().find(|key| found.contains_key(*key)) {
            return Err(format!("a deleted two-way key stays deleted: {key}").into());
        }
        deleted.retain(|key| !found.contains_key(key));
        for pair in pairs {
            self.buried.entry(pair).or_default().extend(deleted.clone());
        }
        Ok(())
    }

    /// A replicator may fence a site at any time, if its standby was promoted in an earlier step.
    async fn unless_fenced<T, E: ToString>(&self, work: impl Future<Output = Result<T, E>>) -> Fallible<Option<T>> {
        match Box::pin(work).await {
            Err(_) if self.addr().replication().await?.fenced || self.peer().replication().await?.fenced => Ok(None),
            outcome => outcome.map(Some).map_err(|why| why.to_string().into()),
        }
    }

    /// The cluster at `--addr` may have lost data, so a key that it lacks proves no deletion.
    pub(super) fn forget_deletions(&mut self) {
        let id = self.addr().id;
        self.buried.retain(|(own, _), _| *own != id);
    }

    /// Runs the replicator, and a repair if it asks for one. True if the sites have converged without a repair.
    async fn converge(&self, kept: &Pairs) -> Fallible<bool> {
        let is_one_a_drill = self.addr().replication().await?.drill != self.peer().replication().await?.drill;
        let converged = async || -> Fallible {
            let (one, other) = (self.addr().read(SPACE).await?, self.peer().read(SPACE).await?);
            if one == other && kept.keys().all(|key| one.contains_key(key)) {
                return Ok(());
            }
            Err(format!("{:?} and {:?}, of {:?}", one.keys(), other.keys(), kept.keys()).into())
        };
        let (call, world, lingers) =
            (self.call(false), self.addr().world.clone(), self.choice.clone().millis(0, 3_000));
        let replicator = space(&call);
        let judged = async {
            eventually("two-way sites converge and lose nothing", converged).await?;
            tokio::time::sleep(lingers).await;
            super::histories::verify_two_way(&replicator).await
        };
        let (in_doubt, is_repaired) = (Notify::new(), Cell::new(false));
        let report = |event: Event| {
            world.note(format_args!("two-way: {event}"));
            if matches!(event, Event::InDoubt(..)) {
                in_doubt.notify_one();
            }
        };
        let repaired = async {
            in_doubt.notified().await;
            is_repaired.set(true);
            replicator.repair().await
        };
        tokio::select! {
            biased;
            Err(error) = replicator.run(report) => match error {
                Error::Refused(_) if is_one_a_drill => Ok(false),
                error => Err(format!("a two-way space that is ready replicates: {error}").into()),
            },
            Err(error) = repaired => Err(format!("a repair releases the keys in doubt: {error}").into()),
            judged = judged => judged.map(|()| !is_repaired.get()),
        }
    }
}

async fn write(cluster: &Cluster, new: u64, old: Option<&String>) -> Fallible {
    let space = cluster.client.existing_space(NAME).await?.ok_or("it does not exist")?;
    space.put(new.to_string(), cluster.name).await?;
    if let Some(old) = old {
        space.delete(old).await?;
    }
    Ok(())
}
