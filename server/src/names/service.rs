//! The service `nokvpb.Names`.
//! `monitor` and `admin` include no access to keys, so the node reads the directory for its caller.

use nokv_access::Right;
use nokv_client::Client;
use nokv_engine::KeysInTexts;
use nokv_proto::nokvpb::names_server::{Names, NamesServer};
use nokv_proto::nokvpb::{FindSpaceRequest, FindSpaceResponse, GetNamesRequest, GetNamesResponse};
use nokv_proto::version::Feature;
use nokv_spaces::{Kind, Space};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::grant::Target;
use super::lookup::{find, names_of};
use crate::access::Access;

/// Spaces in one request.
pub const PREFIXES_MAX: usize = 256;

struct Service(Option<Client>, Access);

/// `client` is the node's own; `None` in a cluster without placement.
pub fn routes(client: Option<Client>, access: Access) -> Routes {
    Routes::new(NamesServer::new(Service(client, access)))
}

impl Service {
    fn client(&self) -> Result<&Client, Status> {
        self.0.as_ref().ok_or_else(|| Status::unimplemented("the cluster has no placement"))
    }
}

#[tonic::async_trait]
impl Names for Service {
    async fn get_names(&self, request: Request<GetNamesRequest>) -> Result<Response<GetNamesResponse>, Status> {
        let prefixes = &request.get_ref().prefixes;
        if prefixes.len() > PREFIXES_MAX {
            return Err(Status::invalid_argument(format!("a request may have at most {PREFIXES_MAX} prefixes")));
        }
        let is_admin = self.1.rights_of(request.metadata().as_ref(), request.extensions())?.has(Right::Admin);
        if !is_admin && KeysInTexts::now() != KeysInTexts::Shown {
            return Ok(Response::new(GetNamesResponse::default()));
        }
        let spaces = prefixes.iter().filter_map(|prefix| Space::containing(prefix));
        let spaces = spaces.filter(|space| matches!(space.kind, Kind::Space | Kind::Database)).collect();
        Ok(Response::new(GetNamesResponse { names: names_of(self.client()?, &spaces).await? }))
    }

    async fn find_space(&self, request: Request<FindSpaceRequest>) -> Result<Response<FindSpaceResponse>, Status> {
        let (FindSpaceRequest { account, name }, client) = (request.into_inner(), self.client()?);
        client.require(Feature::Histories).await?;
        find(client, &Target { account, name }).await.map(Response::new)
    }
}
