//! The commands of `nokv replication` for a standby. Each names the one cluster that may become a standby through it,
//! and so give up its data; the audit finds any other.

use std::cell::RefCell;
use std::time::Duration;

use nokv_proto::nokvpb::replication_record::{Phase, Role};
use nokv_replication::{Link, Setup};
use tokio::task::JoinSet;

use super::attempts::{Failure, Outcome};
use super::audit::is_open;
use super::cluster::Cluster;
use super::model::Tenant;
use super::tenants::Write;
use super::{Fallible, Story, histories};
use crate::coverage::{DRILL_REJOINS_PROMOTED, hit};
use crate::run::within;

/// A command with its flags.
#[derive(Clone, Copy, Debug)]
pub(super) enum Order {
    /// With `--confirm-cluster`, if it has an id.
    Start(Setup, Option<u64>),
    /// It reports whether the former primary is fenced.
    Promote {
        is_drill: bool,
        knows_peer: bool,
    },
    Rejoin,
    Switchover,
    Stop,
    /// It reports whether the sites are equal.
    Verify,
    Repair,
}

impl Story {
    /// Runs a command, through which the cluster `loser` may become a standby.
    async fn order(&mut self, order: Order, loser: Option<usize>) -> Fallible<Outcome> {
        self.note(format_args!("{order:?}"));
        let saved = RefCell::default();
        let outcome = self.attempt(true, &|call| Box::pin(histories::replication(call, order, &saved))).await?;
        if let Some(index) = loser.filter(|it| !self.cluster(*it).is_standby) {
            if let (Order::Rejoin, Ok(shared), true) = (order, &outcome, histories::HAS_GUARDS) {
                self.expect_saved(self.cluster(index), *shared, &saved.take())?;
            }
            let record = self.cluster(index).replication().await?;
            if record.role() == Role::Standby {
                self.buried.clear();
                self.timeline(index).end(record.allocated_ts.max(record.switch_ts));
                let cluster = self.cluster_mut(index);
                (cluster.is_standby, cluster.is_new) = (true, false);
            }
        }
        Ok(outcome)
    }

    /// Each value that `loser` has got after the `shared` timestamp must be among the `saved` ones.
    fn expect_saved(&self, loser: &Cluster, shared: u64, saved: &str) -> Fallible {
        for &tenant in self.tenants.iter().filter(|it| it.is_transactional()) {
            let before = self.states(&[self.addr().id, self.peer().id], tenant, 0..=shared);
            for (key, value) in self.latest(loser, tenant) {
                if !saved.contains(&value) && before.iter().all(|it| it.get(&key) != Some(&value)) {
                    return Err(format!("a rejoin saves what it discards: {key} of {tenant:?} was {value}").into());
                }
            }
        }
        Ok(())
    }

    /// Starts the replicator of the two clusters anew.
    pub(super) fn replicate(&mut self) {
        let (first, second, world) = (self.addr().reach(), self.peer().reach(), self.addr().world.clone());
        let mut task = JoinSet::new();
        task.spawn(async move {
            let link = Link::new(first.site.clone(), second.site.clone());
            let ended = link.run(|event| world.note(format_args!("replicator: {event:?}"))).await;
            world.note(format_args!("replicator: {ended:?}"));
            drop((first, second));
        });
        self.replicators.insert(self.pair(), task);
    }

    /// Exchanges `--addr` and `--peer`.
    pub(super) fn exchange(&mut self) {
        self.at = (self.at.1, self.at.0);
    }

    pub(super) fn pair(&self) -> [usize; 2] {
        [self.at.0.min(self.at.1), self.at.0.max(self.at.1)]
    }

    fn has_keys(&self, cluster: &Cluster) -> bool {
        let mut tenants = self.tenants.iter().filter(|it| !matches!(it, Tenant::Tokens | Tenant::Keyspaces));
        tenants.any(|tenant| !self.latest(cluster, *tenant).is_empty())
    }

    pub(super) async fn start(&mut self, overwrite: bool) -> Fallible {
        // These may be the only keys that the peer has.
        if self.tenants.contains(&Tenant::Raw) && self.random.chance(250) && is_open(&self.peer().replication().await?)
        {
            self.exchange();
            self.send_write(Tenant::Raw, Write::Put("k", "raw".to_owned())).await?;
            self.exchange();
        }
        let confirmed = (overwrite && self.random.chance(400)).then_some(self.peer().id);
        let may_lose = !self.has_keys(self.peer()) || confirmed.is_some() || (overwrite && !self.addr().is_new);
        let order = Order::Start(Setup { overwrite, ..Setup::default() }, confirmed);
        if self.order(order, may_lose.then_some(self.at.1)).await?.is_ok() {
            self.replicate();
            if self.random.chance(700) {
                self.await_standbys().await?;
            }
        }
        Ok(())
    }

    pub(super) async fn promote(&mut self, is_drill: bool) -> Fallible {
        // The writes that it will lose.
        if self.random.chance(600) {
            self.replicators.remove(&self.pair());
            self.exchange();
            self.write().await?;
            self.exchange();
        }
        let (standby, primary) = (self.addr().replication().await?, self.peer().replication().await?);
        let knows_peer = self.choice.chance(600);
        let outcome = self.order(Order::Promote { is_drill, knows_peer }, None).await?;
        if is_drill && outcome.is_ok() {
            self.drills.insert((self.at.0, standby.link_id));
        } else if !is_drill && !matches!(outcome, Err(Failure::Refused(_))) {
            self.drills.remove(&(self.at.0, standby.link_id));
        }
        let is_fenced = !is_open(&self.peer().replication().await?);
        if if is_drill { outcome.is_ok() && is_open(&primary) && is_fenced } else { outcome == Ok(1) && !is_fenced } {
            return Err(format!("a former primary is fenced, except in a drill: {}", self.peer().name).into());
        }
        let is_closed = outcome == Ok(1) && self.peer().replication().await?.fenced;
        if is_closed && self.peer().client.get("closed").await.is_ok() {
            return Err(format!("a fenced cluster serves no old data: {}", self.peer().name).into());
        }
        // The applications are waiting.
        self.audit().await?;
        self.write().await
    }

    pub(super) async fn rejoin(&mut self) -> Fallible {
        let (first, second) = (self.addr().replication().await?, self.peer().replication().await?);
        let loser = [(&first, self.at.0, self.at.1), (&second, self.at.1, self.at.0)]
            .into_iter()
            .find(|(it, ..)| it.forced && it.role() == Role::None)
            .and_then(|(it, winner, loser)| (!self.drills.contains(&(winner, it.link_id))).then_some(loser));
        if loser.is_some_and(|loser| self.drills.contains(&(loser, first.link_id))) && first.link_id == second.link_id {
            hit(DRILL_REJOINS_PROMOTED);
        }
        if self.order(Order::Rejoin, loser).await?.is_ok() {
            self.replicate();
        }
        Ok(())
    }

    pub(super) async fn switch_over(&mut self) -> Fallible {
        let loses_nothing = self.addr().is_standby && !self.peer().is_standby;
        self.replicate();
        if self.order(Order::Switchover, Some(self.at.1)).await?.is_ok() && loses_nothing {
            for &tenant in self.tenants.iter().filter(|it| **it != Tenant::Raw) {
                let (found, last) = (self.addr().must_read(tenant).await?, self.latest(self.peer(), tenant));
                self.expect_copy("a switchover loses nothing", self.addr(), tenant, &found, &[last])?;
            }
        }
        Ok(())
    }

    pub(super) async fn stop(&mut self) -> Fallible {
        self.order(Order::Stop, None).await.map(drop)
    }

    /// The audit has found the standby right, so a difference is a false alarm.
    pub(super) async fn verify(&mut self) -> Fallible {
        self.replicate();
        self.await_standbys().await?;
        let (is_following, found) = (self.replicators.contains_key(&self.pair()), RefCell::default());
        match self.attempt(false, &|call| Box::pin(histories::replication(call, Order::Verify, &found))).await? {
            Ok(0) if is_following => Err(format!("equal sites verify: {}", found.take()).into()),
            _ => Ok(()),
        }
    }

    /// A standby catches up, unless its replicator ends, or a command has to be repeated first.
    pub(super) async fn await_standbys(&mut self) -> Fallible {
        for ([one, other], mut task) in std::mem::take(&mut self.replicators) {
            let pair = [self.cluster(one), self.cluster(other)];
            let has_caught_up = || {
                let [Ok(first), Ok(second)] = pair.map(Cluster::records) else { return Err("no leader".to_owned()) };
                let (first, second) = (first.replication(), second.replication());
                for ((primary, standby), cluster) in [(first, second), (second, first)].into_iter().zip(pair) {
                    let is_behind = matches!(standby.phase(), Phase::Copying | Phase::Syncing)
                        || (standby.phase() == Phase::Streaming
                            && standby.resolved_ts <= cluster.settled.max(standby.allocated_ts));
                    if (primary.role(), standby.role()) == (Role::Primary, Role::Standby) && is_behind {
                        return Err(format!("{standby:?}"));
                    }
                }
                Ok(())
            };
            tokio::select! {
                biased;
                ended = task.join_next() => ended.unwrap_or(Ok(()))?,
                held = within(Duration::from_secs(60), "a standby catches up", has_caught_up) => held?,
            }
            if !task.is_empty() {
                self.replicators.insert([one, other], task);
            }
        }
        Ok(())
    }
}
