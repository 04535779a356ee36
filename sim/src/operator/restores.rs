//! `nokv restore`, of a cluster and of a part. A promised moment must be restored into a new cluster, no restore
//! replaces keys, and one that restores nothing leaves the old versions.

use nokv_client::{ScanRange, Timestamp};
use nokv_proto::jobs::detached;
use nokv_proto::nokvpb::restore_client::RestoreClient;
use nokv_proto::nokvpb::restore_job::Phase;
use nokv_proto::nokvpb::restore_request::Action;
use nokv_proto::nokvpb::restore_source::Scope;
use nokv_proto::nokvpb::{RestoreJob, RestoreRequest, RestoreSource};
use nokv_server::restore::END_OF_LOG;

use super::attempts::{Call, Failure, Outcome};
use super::audit::is_open;
use super::model::{Pairs, Tenant, is_mixture};
use super::promises::{Location, Promise, States};
use super::tenants::{BUCKET, Write, pairs_below};
use super::{Fallible, Story, histories};
use crate::jobs::{eventually, last_of};

const RULE: &str = "a restore equals the model";

async fn send(call: Call, action: Action, source: &RestoreSource) -> Outcome {
    let action = if call.is_dry { histories::PREVIEW } else { action }.into();
    let sent = call.addr.operator.call(format!("{source:?}"), async |it| {
        let request =
            RestoreRequest { cluster_id: it.cluster_id, action, source: Some(source.clone()), ..Default::default() };
        last_of(RestoreClient::new(it.channel()).run(detached(request, call.request_id)).await?).await
    });
    match sent.await {
        Ok(job) => Ok(job.timestamp),
        Err(status) if histories::may_have_changed(&status) => Err(Failure::Unknown(status.message().to_owned())),
        Err(status) => Err(status.into()),
    }
}

fn part(tenant: Tenant) -> Option<(Scope, String)> {
    match tenant {
        Tenant::Prefix(prefix) => Some((Scope::Prefix, prefix.to_owned())),
        Tenant::Space(name) => Some((Scope::Space, name.to_owned())),
        Tenant::Account(account) => Some((Scope::Bucket, format!("{account}/{BUCKET}"))),
        _ => None,
    }
}

impl Story {
    /// A promised moment with its backup, or whichever the cluster takes for the latest.
    fn choose_source(&mut self) -> Option<(RestoreSource, Option<States>)> {
        let mut random = self.choice.fork();
        let Location { url, backups, .. } = self.location_mut();
        let moments =
            Vec::from_iter(backups.iter().flat_map(|(id, it)| it.moments.iter().map(move |moment| (*id, moment))));
        let &(backup, (&at, states)) = if random.chance(300) { moments.last() } else { random.pick(&moments) }?;
        let (backup, to, states) = match random.below(8) {
            0 => (0, 0, None),
            1 => (0, END_OF_LOG, None),
            _ => (backup, if at == backup { 0 } else { at }, Some(states.clone())),
        };
        Some((RestoreSource { location: (*url).to_owned(), backup, to, ..Default::default() }, states))
    }

    pub(super) async fn restore_all(&mut self) -> Fallible {
        if self.location_mut().backups.is_empty() {
            return Ok(());
        }
        if !self.addr().is_new && self.random.chance(700) {
            self.replace().await?;
            self.audit().await?;
        }
        let Some((source, promised)) = self.choose_source() else { return Ok(()) };
        // An empty primary may have been fenced.
        let is_ready = self.addr().is_new && is_open(&self.addr().replication().await?);
        let (must, backup, to) = (is_ready && promised.is_some(), source.backup, source.to);
        let has_moment = |it: &Promise| to == 0 || it.moments.contains_key(&to);
        let tenants = Vec::from_iter(self.tenants.iter().map(|it| (*it, *it)));
        match self.restore(source, promised, &tenants).await? {
            Err(Failure::Refused(why)) if must && self.location_mut().backups.get(&backup).is_some_and(has_moment) => {
                Err(format!("what is listed can be restored into a new cluster: {why}").into())
            }
            _ => Ok(()),
        }
    }

    pub(super) async fn restore_part(&mut self) -> Fallible {
        let parts = Vec::from_iter(self.tenants.iter().filter_map(|it| Some((*it, part(*it)?))));
        let Some((from, (scope, name))) = self.choice.pick(&parts).cloned() else { return Ok(()) };
        let alike = Vec::from_iter(parts.into_iter().filter(|(_, (other, _))| *other == scope));
        let Some((to, (_, new_name))) = self.choice.pick(&alike).cloned() else { return Ok(()) };
        let Some((source, promised)) = self.choose_source() else { return Ok(()) };
        let (earlier, old) = (Timestamp(self.addr().settled), self.latest(self.addr(), to));
        let is_open = is_open(&self.addr().replication().await?);
        // The accident.
        if is_open && self.random.chance(600) {
            self.send_write(to, Write::Clear).await?;
        }
        let source = RestoreSource { scope: scope.into(), name: name.into(), new_name: new_name.into(), ..source };
        let outcome = self.restore(source, promised, &[(from, to)]).await?;
        // After a success, earlier timestamps cannot be read, so the scan below would not see the loss.
        if scope == Scope::Prefix && outcome.is_ok() && self.latest(self.addr(), to).is_empty() {
            return Err(format!("a restore of nothing is refused: {to:?} is empty after {outcome:?}").into());
        }
        if let (Tenant::Prefix(prefix), true, Err(Failure::Refused(_))) = (to, is_open, outcome)
            && self.latest(self.addr(), to).is_empty()
            && let Ok(found) = self.addr().client.scan_at(ScanRange::prefix(prefix), usize::MAX, earlier).await
            && self.states(&[self.addr().id], to, earlier.0..=earlier.0).iter().all(|it| !it.is_empty())
        {
            self.addr().expect("a restore of nothing erases nothing", to, &pairs_below(prefix, found), &[old])?;
        }
        Ok(())
    }

    /// Runs a restore to its end, and compares each of the `tenants` with the one that it is restored from.
    async fn restore(
        &mut self,
        source: RestoreSource,
        promised: Option<States>,
        tenants: &[(Tenant, Tenant)],
    ) -> Fallible<Outcome> {
        let (last, since) = (self.addr().state().await?.restore().id, self.addr().settled);
        let clusters = Vec::from_iter(self.location_mut().backups.iter().map(|(id, it)| (*id, it.cluster)));
        self.begin_update().await?;
        let outcome = self.attempt(true, &|call| Box::pin(send(call, Action::Start, &source))).await?;
        let job = self.finish_restore().await?;
        if job.id == last || job.phase() != Phase::Done {
            if job.id != last && source.scope() == Scope::Cluster {
                self.record_aborted(since, &job, &clusters).await?;
            }
            self.cluster_mut(self.at.0).is_new &= job.id == last;
            return if outcome.is_ok() {
                Err(format!("{RULE}: it has succeeded as {job:?}").into())
            } else {
                Ok(outcome)
            };
        }
        let of = self.cluster_of(job.backup, &clusters).await?;
        let own = self.addr().id;
        if source.backup == 0
            && source.scope() != Scope::Cluster
            && of != own
            && clusters.iter().any(|(_, it)| *it == own)
        {
            return Err(format!("no history is taken for another: backup {} is of cluster {of}", job.backup).into());
        }
        let states = promised.unwrap_or_else(|| self.copy_of(of, job.backup, job.timestamp));
        for &(from, to) in tenants {
            let (cluster, found) = (self.addr(), self.addr().must_read(to).await?);
            if !matches!(to, Tenant::Tokens | Tenant::Keyspaces) {
                cluster.expect("a restore replaces no key", to, &self.latest(cluster, to), &[Pairs::new()])?;
            }
            self.expect_copy(RULE, cluster, to, &found, states.get(&from).map_or(&[], Vec::as_slice))?;
            self.record(self.at.0, to, since, found).await?;
        }
        Ok(outcome)
    }

    /// The cluster that has made a backup, which may be later than the `known` ones.
    async fn cluster_of(&mut self, backup: u64, known: &[(u64, u64)]) -> Fallible<u64> {
        if let Some((_, cluster_id)) = known.iter().find(|(id, _)| *id == backup) {
            return Ok(*cluster_id);
        }
        let storage = self.location_mut().storage();
        histories::cluster_of(&storage, storage.manifest(backup).await?.cluster_id).await
    }

    /// An aborted restore keeps the keyspaces and users that it has created, which are those of its backup.
    async fn record_aborted(&mut self, since: u64, job: &RestoreJob, known: &[(u64, u64)]) -> Fallible {
        for tenant in self.tenants.clone().into_iter().filter(|it| matches!(it, Tenant::Tokens | Tenant::Keyspaces)) {
            let (found, old) = (self.addr().must_read(tenant).await?, self.latest(self.addr(), tenant));
            if found == old {
                continue;
            }
            let of = self.cluster_of(job.backup, known).await?;
            let mut states = self.copy_of(of, job.backup, job.timestamp).remove(&tenant).unwrap_or_default();
            let keeps_own = old.keys().all(|key| found.contains_key(key));
            states.push(old);
            if !(keeps_own && is_mixture(&found, &states)) {
                let rule = "an aborted restore only adds from its backup";
                return Err(format!("{rule}: {tenant:?} has {found:?}, of {states:?}").into());
            }
            self.record(self.at.0, tenant, since, found).await?;
        }
        Ok(())
    }

    /// Resumes or aborts an unfinished restore until it has ended.
    async fn finish_restore(&mut self) -> Fallible<RestoreJob> {
        let mut random = self.random.fork();
        let ended = async || -> Fallible<RestoreJob> {
            let job = self.addr().records()?.restore().clone();
            if job.id == 0 || matches!(job.phase(), Phase::Done | Phase::Aborted) {
                return Ok(job);
            }
            let action = if random.chance(700) { Action::Resume } else { Action::Abort };
            Err(format!("{:?}", send(self.call(false), action, &RestoreSource::default()).await).into())
        };
        Ok(eventually("a restore can be resumed or aborted", ended).await?)
    }
}
