//! What the commands about keyspaces ask placement. A keyspace is changed by its id, as PD's clients do it, which is
//! looked up by its name first.

use nokv_client::PlacementLeader;
use nokv_proto::errors;
use nokv_proto::keyspacepb::keyspace_client::KeyspaceClient;
use nokv_proto::keyspacepb::{
    GetAllKeyspacesRequest, KeyspaceMeta, KeyspaceState, LoadKeyspaceRequest, UpdateKeyspaceStateRequest,
};
use nokv_proto::nokvpb::CreateKeyspaceRequest;
use nokv_proto::nokvpb::placement_client::PlacementClient;
use nokv_proto::pdpb::ResponseHeader;

use super::placement_calls::PlacementCalls;
use crate::cli::exit::Failure;

/// A keyspace, or why there is none.
fn answered(header: Option<ResponseHeader>, keyspace: Option<KeyspaceMeta>) -> Result<KeyspaceMeta, Failure> {
    let refused = header.and_then(|header| header.error).map(|error| errors::of_header(&error));
    keyspace.ok_or_else(|| Failure::refused(refused.unwrap_or_else(|| "empty response from placement".to_owned())))
}

impl PlacementCalls {
    pub(crate) async fn create_keyspace(&self, name: &str) -> Result<KeyspaceMeta, Failure> {
        let call = |leader: PlacementLeader| {
            let request = CreateKeyspaceRequest { cluster_id: leader.cluster_id, name: name.to_owned() };
            async move { PlacementClient::new(leader.channel()).create_keyspace(request).await }
        };
        self.change(call, |it| it.keyspace.ok_or_else(|| Failure::refused(errors::of_placement(&it.code, &it.refused))))
            .await
    }

    /// All keyspaces, by id.
    pub(crate) async fn keyspaces(&self) -> Result<Vec<KeyspaceMeta>, Failure> {
        let response = self
            .ask(|leader| async move {
                let request = GetAllKeyspacesRequest { header: Some(leader.header()), ..Default::default() };
                KeyspaceClient::new(leader.channel()).get_all_keyspaces(request).await
            })
            .await?;
        Ok(response.keyspaces)
    }

    /// Moves a keyspace to a state.
    pub(crate) async fn set_keyspace_state(&self, name: &str, state: KeyspaceState) -> Result<KeyspaceMeta, Failure> {
        let found = self
            .ask(|leader| {
                let request = LoadKeyspaceRequest { header: Some(leader.header()), name: name.to_owned() };
                async move { KeyspaceClient::new(leader.channel()).load_keyspace(request).await }
            })
            .await?;
        let id = answered(found.header, found.keyspace)?.id;
        let call = |leader: PlacementLeader| async move {
            let request = UpdateKeyspaceStateRequest { header: Some(leader.header()), id, state: state.into() };
            KeyspaceClient::new(leader.channel()).update_keyspace_state(request).await
        };
        self.change(call, |changed| answered(changed.header, changed.keyspace)).await
    }
}
