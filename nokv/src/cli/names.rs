//! Asks the cluster for the names of spaces, and for the space of a name.
//! A table does without names that cannot be read; a change of permissions does not.

use std::collections::BTreeSet;
use std::time::Duration;

use nokv_client::PlacementLink;
use nokv_proto::accesspb::Operation;
use nokv_proto::nokvpb::names_client::NamesClient;
use nokv_proto::nokvpb::{FindSpaceRequest, GetNamesRequest};
use nokv_server::names::{NamedGrant, PREFIXES_MAX, Target};
use nokv_spaces::{AccountId, Space};
use nokv_transport::Channel;
use tokio::time::{timeout, timeout_at};
use tonic::{Code, Response, Status};

use super::exit::Failure;
use super::find_args::not_served;
use super::region::args::ClusterArgs;
use crate::key_view::Names;

/// How long a table waits for its names.
const TABLE_WAIT_MAX: Duration = Duration::from_secs(2);

impl ClusterArgs {
    /// The names with which a table shows these keys, if they can be read.
    pub(super) async fn names_for(&self, keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Names {
        self.names_in_time(Names::needed_by(keys)).await.unwrap_or_default()
    }

    pub(super) async fn names_in_time(&self, spaces: BTreeSet<Space>) -> Option<Names> {
        timeout(TABLE_WAIT_MAX, self.names_of(spaces)).await.ok()?.ok()
    }

    pub(super) async fn names_of(&self, spaces: BTreeSet<Space>) -> Result<Names, Failure> {
        let mut names = Names::default();
        for spaces in Vec::from_iter(spaces).chunks(PREFIXES_MAX) {
            let request = GetNamesRequest { prefixes: spaces.iter().map(|space| space.key(&[])).collect() };
            names.add(self.ask_names(async |mut client| client.get_names(request).await).await?.names);
        }
        Ok(names)
    }

    /// A grant on the space that has this name now.
    pub(super) async fn grant_on(&self, target: Target, operation: Operation) -> Result<NamedGrant, Failure> {
        let request = FindSpaceRequest { account: target.account.clone(), name: target.name.clone() };
        let found = self.ask_names(async |mut client| client.find_space(request).await).await?;
        let noun = if target.account.is_empty() { "space" } else { "bucket" };
        let advice = format!("check the name, or create it with `nokv {noun} create`");
        let missing = || Failure::not_found(&target).with_advice(advice);
        let space = Space::containing(&found.prefix).ok_or_else(missing)?;
        Ok(NamedGrant { operation, target, space, part: AccountId(found.account_id) })
    }

    /// Any node can answer; placement's leader is known to run.
    async fn ask_names<T>(
        &self,
        call: impl AsyncFnOnce(NamesClient<Channel>) -> Result<Response<T>, Status>,
    ) -> Result<T, Failure> {
        let leader = self.placement()?.leader().await?;
        let response = timeout_at(self.deadline(), call(NamesClient::new(leader.channel()))).await;
        let response = response.unwrap_or_else(|_| Err(Status::deadline_exceeded("request timed out")));
        response.map(Response::into_inner).map_err(|status| match status.code() {
            _ if PlacementLink::is_refused(&status) => not_served(&status),
            Code::Unimplemented => Failure::refused("permissions by name require release 0.4: upgrade the cluster"),
            _ => Failure::error(format!("cannot look up spaces and buckets: {}", PlacementLink::reason(&status)))
                .with_advice("see `nokv cluster status`"),
        })
    }
}

/// The value of `--space` in a grant.
pub(super) fn parse_space(name: &str) -> Result<Target, String> {
    if name.is_empty() {
        return Err("the name must not be empty".to_owned());
    }
    Ok(Target { account: String::new(), name: name.to_owned() })
}

/// The value of `--bucket`.
pub(super) fn parse_bucket(text: &str) -> Result<Target, String> {
    let names = text.split_once('/').filter(|(account, name)| !account.is_empty() && !name.is_empty());
    let (account, name) = names.ok_or("expected ACCOUNT/BUCKET, such as shop/users")?;
    Ok(Target { account: account.to_owned(), name: name.to_owned() })
}
