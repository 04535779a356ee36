//! Roles, users and tokens as placement keeps them: read whole, changed one at a time. A change that depends on what
//! was read is refused if somebody else changed something meanwhile, and then made anew.

use nokv_access::{Caller, ROOT, Rules};
use nokv_client::Following;
use nokv_placement::state::State;
use nokv_proto::accesspb::access_change::Change;
use nokv_proto::accesspb::{AccessChange, AccessTable, Role, Token, User};
use nokv_proto::errors;
use nokv_proto::nokvpb::placement_client::PlacementClient;
use nokv_proto::nokvpb::{ChangeAccessRequest, GetAccessRequest, GetAccessResponse, WhoAmIRequest};
use tonic::Code;

use crate::cli::cluster::placement_calls::PlacementCalls;
use crate::cli::exit::Failure;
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

    /// Waits until all nodes that are up know the last change, or for as long as they take to learn one.
    pub(crate) async fn followed(&self) -> Result<(), Failure> {
        let following = Following::default();
        while !following.is_over(self.access().await?).await {}
        Ok(())
    }

    /// The table alone.
    pub(crate) async fn access_table(&self) -> Result<AccessTable, Failure> {
        Ok(self.access().await?.table.unwrap_or_default())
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

    /// Makes the change that `edit` wants in view of the table, if it wants one.
    pub(crate) async fn edit_access(
        &self,
        edit: impl Fn(&AccessTable) -> Result<Option<Change>, Failure>,
    ) -> Result<(), Failure> {
        let mut sent: Option<Change> = None;
        loop {
            let table = self.access_table().await?;
            // A change may have been made although its response was lost.
            if sent.as_ref().is_some_and(|sent| is_made(&table, sent)) {
                return Ok(());
            }
            let Some(change) = edit(&table)? else { return Ok(()) };
            sent = Some(change.clone());
            let change = AccessChange { revision: Some(table.revision), change: Some(change) };
            let asked = self.link().ask(|leader| {
                let request = ChangeAccessRequest { cluster_id: leader.cluster_id, change: Some(change.clone()) };
                async move { PlacementClient::new(leader.channel()).change_access(request).await }
            });
            match asked.await {
                Ok(response) if response.refused.is_empty() => return Ok(()),
                Ok(response) => return Err(Failure::refused(errors::of_placement(&response.code, &response.refused))),
                Err(status) if status.code() == Code::Aborted => {}
                Err(status) => self.pause(&status).await?,
            }
        }
    }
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
