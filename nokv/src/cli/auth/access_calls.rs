//! Roles, users and tokens as placement keeps them: read whole, changed one at a time. A change that depends on what
//! was read is refused if somebody else changed something meanwhile, and then made anew.

use nokv_access::{Caller, ROOT, Rules};
use nokv_client::{Client, Options, Timestamp};
use nokv_placement::state::State;
use nokv_proto::accesspb::access_change::Change;
use nokv_proto::accesspb::{AccessChange, AccessTable, Role, Token, User};
use nokv_proto::errors::{self, ErrorCode};
use nokv_proto::nokvpb::placement_client::PlacementClient;
use nokv_proto::nokvpb::{ChangeAccessRequest, GetAccessRequest, GetAccessResponse, WhoAmIRequest};
use nokv_proto::view::StoreCondition::{Disconnected, Down, Removing, Tombstone};
use serde_json::Value;
use tonic::{Code, Status};

use crate::cli::cluster::attempts::Attempts;
use crate::cli::cluster::placement_calls::{PlacementCalls, said};
use crate::cli::exit::{Answer, Failure};
use crate::cli::find_args::NO_PLACEMENT;

/// Maximum size of a response: placement keeps a table of less.
const ANSWER_BYTES_MAX: usize = 8 << 20;
/// What to do in a cluster without placement.
const BY_FILE: &str = "in a cluster without placement, roles, users and tokens are defined in the file given to `nokv \
                       serve --auth-file FILE`; view and edit them there";

impl PlacementCalls {
    /// The table, and how far the nodes are.
    pub(crate) async fn access(&self) -> Result<GetAccessResponse, Failure> {
        let asked = self.ask(|leader| async move {
            let request = GetAccessRequest { cluster_id: leader.cluster_id, ..GetAccessRequest::default() };
            PlacementClient::new(leader.channel()).max_decoding_message_size(ANSWER_BYTES_MAX).get_access(request).await
        });
        asked.await.map_err(|failure| match failure.reason {
            Some(NO_PLACEMENT) => Failure { advice: Some(BY_FILE.to_owned()), ..failure },
            _ => failure,
        })
    }

    /// The answer to a revocation that is made and described by `text`, once the stores enforce it.
    pub(crate) async fn revoked(&self, json: bool, text: String, value: &Value) -> Result<Answer, Failure> {
        let note = match self.followed().await {
            Ok(away) => away.join("; "),
            // The caller has revoked its own credentials.
            Err(failure) if failure.reason == Some("not_permitted") => {
                "check that all stores know it with `nokv auth status`".to_owned()
            }
            Err(failure) => {
                let text = format!("{text}, but may still be accepted: {}", failure.text);
                return Err(Failure { text, ..failure }.after_change("check the stores with `nokv auth status`"));
            }
        };
        let answer = said(json, text, value);
        Ok(if note.is_empty() { answer } else { answer.with_note(note) })
    }

    /// Fails unless every store that is up reports the current table in time. Returns a note for each other one.
    pub(crate) async fn followed(&self) -> Result<Vec<String>, Failure> {
        loop {
            let GetAccessResponse { revision, followers, .. } = self.access().await?;
            // A new leader lists only the stores that have asked it.
            let known_by = |id| followers.iter().find(|it| it.store_id == id).map_or(0, |it| it.revision);
            let stores =
                self.view(0).await?.stores.into_iter().filter_map(|it| Some((it.store.as_ref()?.id, it.state())));
            let (up, away): (Vec<_>, Vec<_>) = stores
                .filter(|(id, condition)| known_by(*id) != revision && *condition != Tombstone)
                .partition(|(_, condition)| !matches!(condition, Disconnected | Down | Removing));
            let note = |(id, _)| format!("store {id} is not up, and may still accept revoked tokens");
            let Some((late, _)) = up.first() else { return Ok(away.into_iter().map(note).collect()) };
            if self.pause(&Status::unavailable("")).await.is_err() {
                return Err(Failure::error(format!("store {late} has not confirmed the current permissions")));
            }
        }
    }

    /// The table alone.
    pub(crate) async fn access_table(&self) -> Result<AccessTable, Failure> {
        Ok(self.access().await?.table.unwrap_or_default())
    }

    /// Reads a role, user or token that the command has just changed, so a failure does not mean "no effect".
    pub(crate) async fn read_back<T: Clone>(
        &self,
        find: impl FnOnce(&AccessTable) -> Result<&T, Failure>,
        advice: &str,
    ) -> Result<T, Failure> {
        self.access_table().await.and_then(|table| find(&table).cloned()).map_err(|it| it.after_change(advice))
    }

    /// Checks `change` as placement would, and returns the table without it.
    pub(crate) async fn check_access_change(&self, change: Change) -> Result<AccessTable, Failure> {
        let table = self.access_table().await?;
        let asked = self.ask(|leader| async move {
            PlacementClient::new(leader.channel()).who_am_i(WhoAmIRequest { cluster_id: leader.cluster_id }).await
        });
        let caller = Some(asked.await?.user).filter(|user| !user.is_empty()).map_or(Caller::Node, Caller::User);
        let checked = State::check_access_change(table.clone(), change, &caller);
        checked.map(|()| table).map_err(|refusal| Failure::refused(refusal.to_string()))
    }

    /// Makes the change that `edit` wants in view of the table, if it wants one, and waits for the standby.
    pub(crate) async fn edit_access(
        &self,
        edit: impl Fn(&AccessTable) -> Result<Option<Change>, Failure>,
    ) -> Result<(), Failure> {
        let attempts = Attempts::default();
        attempts.conclude(self.edit_until_made(edit, &attempts).await)
    }

    async fn edit_until_made(
        &self,
        edit: impl Fn(&AccessTable) -> Result<Option<Change>, Failure>,
        attempts: &Attempts,
    ) -> Result<(), Failure> {
        let mut sent: Option<Change> = None;
        loop {
            let GetAccessResponse { table, unconfirmed_ts, .. } = self.access().await?;
            let table = table.unwrap_or_default();
            // A change may have been made although its response was lost.
            if sent.as_ref().is_some_and(|sent| is_made(&table, sent)) {
                return self.confirm(unconfirmed_ts).await;
            }
            let Some(change) = edit(&table)? else { return self.confirm(unconfirmed_ts).await };
            // Removing a name that this revision lacks, as after a typo, can only be refused, and leaves no doubt.
            let removes = matches!(change, Change::DropRole(_) | Change::DropUser(_) | Change::RevokeToken(_));
            let is_futile = removes && is_made(&table, &change);
            let attempts = if is_futile { &Attempts::default() } else { attempts };
            sent = (!is_futile).then(|| change.clone());
            let change = AccessChange { revision: Some(table.revision), change: Some(change) };
            let asked = self.link().ask(|leader| {
                let request = ChangeAccessRequest { cluster_id: leader.cluster_id, change: Some(change.clone()) };
                attempts.send(async move { PlacementClient::new(leader.channel()).change_access(request).await })
            });
            match asked.await {
                Ok(response) if response.refused.is_empty() => return Ok(()),
                Ok(response) if response.code == ErrorCode::Unconfirmed.name() => {
                    return self.confirm(self.access().await.map_err(|_| unconfirmed())?.unconfirmed_ts).await;
                }
                Ok(response) => return Err(Failure::refused(errors::of_placement(&response.code, &response.refused))),
                Err(status) if status.code() == Code::Aborted => {}
                Err(status) => self.pause(&status).await?,
            }
        }
    }

    /// Waits, as long as a commit would, until the semi-synchronous standby has reached `timestamp`.
    async fn confirm(&self, timestamp: u64) -> Result<(), Failure> {
        let client = Client::connect_to_placement(self.link().clone(), Options::default());
        client.confirm(Timestamp(timestamp)).await.map_err(|_| unconfirmed())
    }
}

fn unconfirmed() -> Failure {
    let failure = Failure::error("the change is made, but the standby has not confirmed it");
    Failure { reason: Some(ErrorCode::Unconfirmed.name()), ..failure }
        .after_change("check the standby with `nokv replication status`; if you promote it, repeat the change there")
}

fn is_made(table: &AccessTable, change: &Change) -> bool {
    match change {
        Change::PutRole(role) => table.roles.contains(role),
        Change::DropRole(name) => role(table, name).is_err(),
        Change::PutUser(user) => table.users.contains(user),
        Change::DropUser(name) => user(table, name).is_err(),
        Change::NewToken(new) => table.tokens.iter().any(|token| token.hash == new.hash),
        Change::RevokeToken(name) => token(table, name).is_err(),
        Change::Enable(enabled) => table.enabled == *enabled,
        Change::PutAll(new) => {
            new.roles.iter().all(|role| table.roles.contains(role))
                && new.users.iter().all(|user| table.users.contains(user))
                && new.tokens.iter().all(|token| table.tokens.contains(token))
        }
    }
}

/// The role of this name.
pub(crate) fn role<'a>(table: &'a AccessTable, name: &str) -> Result<&'a Role, Failure> {
    let missing = || match name {
        ROOT => Failure::refused("the built-in role root cannot be changed"),
        name => Failure::not_found(format!("role {name:?}")),
    };
    table.roles.iter().find(|role| role.name == name).ok_or_else(missing)
}

/// The user of this name.
pub(crate) fn user<'a>(table: &'a AccessTable, name: &str) -> Result<&'a User, Failure> {
    let missing = || Failure::not_found(format!("user {name:?}"));
    table.users.iter().find(|user| user.name == name).ok_or_else(missing)
}

/// The token of this name.
pub(crate) fn token<'a>(table: &'a AccessTable, name: &str) -> Result<&'a Token, Failure> {
    let missing = || Failure::not_found(format!("token {name:?}"));
    table.tokens.iter().find(|token| token.name == name).ok_or_else(missing)
}

/// The table as nodes use it.
pub(crate) fn rules(table: &AccessTable) -> Result<Rules, Failure> {
    Rules::compile(table).map_err(|error| Failure::error(error.to_string()))
}
