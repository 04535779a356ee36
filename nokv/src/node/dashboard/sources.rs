//! Where the dashboard's data comes from: the placement leader and the stores, over gRPC.
//! A source that does not respond in time is reported as unavailable, and the page shows the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures_util::future::join_all;
use nokv_client::{PlacementLeader, PlacementLink};
use nokv_engine::for_log;
use nokv_server::access::Access;
use nokv_transport::unary::UnaryChannel;
use nokv_transport::{AddressBook, StoreId};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::timeout;
use tonic::{Code, Status};

use super::keys::NameCache;
use crate::node::NodeOptions;
use crate::node::leaders::StoreLeaders;
use crate::node::permissions::Permissions;

const RESPONSE_WAIT: Duration = Duration::from_secs(2);

/// The response of a route under `/ui/api/`.
pub(super) type Answer = Result<Json<Value>, Failure>;

/// Why there is no data.
#[derive(Clone, Debug)]
pub(super) struct Failure(pub(super) StatusCode, pub(super) String);

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (self.0, Json(json!({ "error": self.1 }))).into_response()
    }
}

impl From<QueryRejection> for Failure {
    fn from(rejection: QueryRejection) -> Self {
        Self(StatusCode::BAD_REQUEST, rejection.body_text())
    }
}

/// The cluster as this node reaches it. Cheap to clone.
#[derive(Clone)]
pub(in crate::node) struct Sources {
    /// This store, and its gRPC address.
    pub(super) own: (StoreId, Arc<str>),
    /// The `--cluster-name` of this node, if it has one.
    pub(super) cluster_name: Option<String>,
    /// `None` in a cluster without placement.
    pub(super) link: Option<PlacementLink>,
    book: AddressBook,
    channels: Arc<StoreLeaders>,
    pub(super) access: Access,
    pub(super) names: NameCache,
    /// Stores that placement has reported as removed. The address book keeps them.
    pub(super) removed: Arc<Mutex<BTreeSet<u64>>>,
}

impl Sources {
    pub(in crate::node) fn new(
        options: &NodeOptions,
        cluster_name: &str,
        link: Option<PlacementLink>,
        book: &AddressBook,
        channels: &Arc<StoreLeaders>,
        permissions: &Permissions,
    ) -> Self {
        let own = (options.store, options.advertise.as_deref().unwrap_or(&options.listen).into());
        Self {
            own,
            cluster_name: Some(cluster_name.to_owned()).filter(|name| !name.is_empty()),
            link,
            book: book.clone(),
            channels: channels.clone(),
            access: permissions.access.clone(),
            names: NameCache::new(permissions.client.clone()),
            removed: Arc::default(),
        }
    }

    pub(super) async fn ask_leader<T, F>(&self, call: impl Fn(PlacementLeader) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        self.ask_through_leader("the placement leader", call).await
    }

    /// `source` is named if the call fails.
    pub(super) async fn ask_through_leader<T, F>(
        &self,
        source: &str,
        call: impl Fn(PlacementLeader) -> F,
    ) -> Result<T, Failure>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let without = "this is a static cluster; only clusters with placement have this information";
        let link = self.link.as_ref().ok_or_else(|| Failure(StatusCode::NOT_IMPLEMENTED, without.to_owned()))?;
        in_time(source, link.ask(call)).await
    }

    /// Calls all stores at once, or only one. Returns the outcomes by store id.
    pub(super) async fn ask_stores<T, F>(
        &self,
        only: Option<u64>,
        call: impl Fn(UnaryChannel) -> F,
    ) -> Vec<(u64, Result<T, Failure>)>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let mut stores: BTreeMap<_, _> = self.book.entries().into_iter().chain([self.own.clone()]).collect();
        stores.retain(|store, _| only.is_none_or(|only| only == store.0) && !self.removed.lock().contains(&store.0));
        let calls = stores.into_iter().map(|(store, address)| {
            let call = self.channels.channel_to(store, address).map(&call);
            async move {
                let call =
                    async { Ok(call.ok_or_else(|| Status::unavailable("invalid address"))?.await?.into_inner()) };
                (store.0, in_time(&format!("store {store}"), call).await)
            }
        });
        join_all(calls.collect::<Vec<_>>()).await
    }
}

async fn in_time<T>(source: &str, call: impl Future<Output = Result<T, Status>>) -> Result<T, Failure> {
    let problem = match timeout(RESPONSE_WAIT, call).await {
        Ok(Ok(response)) => return Ok(response),
        Err(_) => format!("{source} did not respond within {} s", RESPONSE_WAIT.as_secs()),
        Ok(Err(status)) => match status.code() {
            Code::Unimplemented => format!("{source} runs an earlier release, which does not have this information"),
            Code::FailedPrecondition | Code::InvalidArgument | Code::Aborted => status.message().to_owned(),
            _ => format!("{source} is unavailable: {}", PlacementLink::reason(&status)),
        },
    };
    Err(Failure(StatusCode::SERVICE_UNAVAILABLE, for_log(&problem).into_owned()))
}
