//! Users, roles and tokens. They are installed while the marks still refuse all clients, and the restore waits until
//! every store enforces them. Access control is never disabled, and data that was protected is not restored without it.

use std::time::Duration;

use nokv_access::{Caller, Right, Rules};
use nokv_backup::ClusterMetadata;
use nokv_engine::Engine;
use nokv_proto::accesspb::access_change::Change;
use nokv_proto::accesspb::{AccessChange, AccessTable};
use nokv_proto::errors::{ErrorCode, plain};
use nokv_proto::nokvpb::placement_client::PlacementClient;
use nokv_proto::nokvpb::{AccessFollower, ChangeAccessRequest, GetAccessRequest};
use tokio::time::{Instant, sleep};

use super::hosted::Hosted;
use super::{RestoreError, Result, refused};

/// How long stores may take to report; each does every three seconds.
const REPORT_MAX: Duration = Duration::from_secs(20);
/// After so long, a job shows which store it is waiting for.
const SHOWN_AFTER: Duration = Duration::from_secs(5);
const LOOK: Duration = Duration::from_millis(100);

impl<E: Engine> Hosted<E> {
    /// Checks that [`Hosted::install_users`] can succeed, and leaves the caller an administrator.
    pub(super) async fn check_users(&self, metadata: &ClusterMetadata, wanted: bool, caller: &Caller) -> Result<()> {
        let own = self.placement.read_state(|state| state.access().clone())?;
        let restored = metadata.access.as_ref().filter(|_| wanted);
        if metadata.access_enabled && !own.enabled {
            if restored.is_none() {
                return refused(
                    "the backup is from a cluster with access control, and its users are not restored; create users \
                     and run `nokv auth enable` first",
                );
            }
            if let Some(store) = self.followers(0).await?.iter().find(|follower| !follower.requires_tls) {
                return refused(format!(
                    "the backup is from a cluster with access control, and store {} accepts connections without TLS; \
                     start all nodes with --certs-dir, and without --tls accept",
                    store.store_id
                ));
            }
        }
        restored.map_or(Ok(()), |restored| check_merge(&own, restored, caller))
    }

    /// Adds the backup's users, roles and tokens if they are `wanted`, and waits until all stores enforce the result.
    pub(super) async fn install_users(&self, metadata: &ClusterMetadata, wanted: bool) -> Result<()> {
        let access = || self.placement.read_state(|state| state.access().clone());
        if let Some(table) = metadata.access.as_ref().filter(|table| wanted && table.revision != 0) {
            self.change_access(Change::PutAll(table.clone())).await?;
        }
        if metadata.access_enabled && !access()?.enabled {
            // A new leader refuses until every store has reported to it.
            self.followers(0).await?;
            self.change_access(Change::Enable(true)).await?;
        }
        let table = access()?;
        if table.enabled && (wanted || metadata.access_enabled) {
            self.followers(table.revision).await?;
        }
        Ok(())
    }

    async fn change_access(&self, change: Change) -> Result<()> {
        let (link, change) = (self.placement.link(), AccessChange { revision: None, change: Some(change) });
        let response = link.ask(|leader| {
            let request = ChangeAccessRequest { cluster_id: leader.cluster_id, change: Some(change.clone()) };
            async move { PlacementClient::new(leader.channel()).change_access(request).await }
        });
        let response = response.await?;
        match response.refused {
            // A standby confirms the restore as a whole, at its end.
            reason if reason.is_empty() || response.code == ErrorCode::Unconfirmed.name() => Ok(()),
            reason => refused(format!("failed to restore users and roles: {}", plain(&reason))),
        }
    }

    /// Waits until every store, also one that is down, has reported at least `revision`.
    async fn followers(&self, revision: u64) -> Result<Vec<AccessFollower>> {
        let (link, began) = (self.placement.link(), Instant::now());
        loop {
            let response = link.ask(|leader| async move {
                let (cluster_id, known_revision) = (leader.cluster_id, Some(revision));
                let request = GetAccessRequest { cluster_id, known_revision, follower: None };
                PlacementClient::new(leader.channel()).get_access(request).await
            });
            let followers = response.await?.followers;
            let has_it = |store| followers.iter().any(|it| it.store_id == store && it.revision >= revision);
            let late =
                self.placement.read_state(|state| state.stores_up().map(|it| it.id().0).find(|it| !has_it(*it)))?;
            let Some(store) = late else { return Ok(followers) };
            let error =
                format!("store {store} has not confirmed the current permissions; start its node, or remove the store");
            match &self.job {
                // A new attempt would clear the error with its first step.
                Some(job) if began.elapsed() > SHOWN_AFTER => job.retrying(&error),
                None if began.elapsed() > REPORT_MAX => return Err(RestoreError::Unavailable(error)),
                _ => {}
            }
            sleep(LOOK).await;
        }
    }
}

/// Checks that adding `restored` to `own` replaces no token, and does not lock the caller out.
fn check_merge(own: &AccessTable, restored: &AccessTable, caller: &Caller) -> Result<()> {
    for token in &own.tokens {
        if restored.tokens.iter().any(|other| other.name == token.name && other.hash != token.hash) {
            return refused(format!(
                "the backup has another token named {:?}; revoke this cluster's, or use --skip-users",
                token.name
            ));
        }
    }
    let (Caller::User(name), true) = (caller, own.enabled) else { return Ok(()) };
    let mut merged = restored.clone();
    merged
        .roles
        .extend(own.roles.iter().filter(|it| restored.roles.iter().all(|other| other.name != it.name)).cloned());
    merged
        .users
        .extend(own.users.iter().filter(|it| restored.users.iter().all(|other| other.name != it.name)).cloned());
    let rules = Rules::compile(&merged).map_err(|error| RestoreError::Refused(error.to_string()))?;
    if rules.user(name).is_some_and(|rights| rights.has(Right::Admin)) {
        return Ok(());
    }
    refused(format!(
        "user {name:?} would not be an administrator with the backup's users and roles; run the restore as another \
         user, or use --skip-users"
    ))
}

#[cfg(test)]
mod tests {
    use nokv_proto::accesspb::{Token, User};

    use super::*;

    #[test]
    fn a_restore_neither_demotes_its_caller_nor_replaces_a_token() {
        let table = |user: &str, roles: &[&str], hash: u8| AccessTable {
            enabled: true,
            users: vec![User { name: user.into(), roles: roles.iter().map(|it| (*it).into()).collect(), limits: None }],
            tokens: vec![Token {
                name: "ci".into(),
                user: user.into(),
                hash: vec![hash; 32].into(),
                ..Token::default()
            }],
            ..AccessTable::default()
        };
        let is_accepted =
            |restored| check_merge(&table("ann", &["root"], 1), &restored, &Caller::User("ann".into())).is_ok();
        let restored = [table("bob", &[], 1), table("ann", &[], 1), table("ann", &["root"], 2)];
        assert_eq!(restored.map(is_accepted), [true, false, false]);
    }
}
