//! Health and reflection, as programs and tools ask for them. A gateway is healthy if the cluster answers it: it has
//! nothing else.

use std::pin::Pin;
use std::sync::LazyLock;
use std::time::Duration;

use futures_util::{Stream, StreamExt as _, stream};
use nokv_client::Client;
use nokv_proto::FILE_DESCRIPTOR_SET;
use nokv_proto::gateway::accounts_server::SERVICE_NAME as ACCOUNTS;
use nokv_proto::gateway::kv_server::SERVICE_NAME as KV;
use nokv_proto::gateway::transactions_server::SERVICE_NAME as TRANSACTIONS;
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer, SERVICE_NAME as HEALTH};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tonic_reflection::server::{Builder, Error};

/// Time for the cluster's answer, and between two questions for whoever watches.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);
const ASKED_EVERY: Duration = Duration::from_secs(5);

/// Both, for the services of this package.
pub(crate) fn health_and_reflection(client: Client) -> Routes {
    // What it describes is part of the build, and a test reads it. Decoding that is slow.
    static REFLECTION: LazyLock<Routes> = LazyLock::new(|| reflection().unwrap_or_default());
    REFLECTION.clone().add_service(HealthServer::new(ClusterHealth(client)))
}

fn reflection() -> Result<Routes, Error> {
    Ok(Routes::new(describe().build_v1()?).add_service(describe().build_v1alpha()?))
}

fn describe() -> Builder<'static> {
    let described = Builder::configure()
        .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET);
    [KV, TRANSACTIONS, ACCOUNTS, HEALTH].into_iter().fold(described, Builder::with_service_name)
}

struct ClusterHealth(Client);

/// # Errors
/// `NOT_FOUND` for a service that is not served here; the empty name means all of them.
fn check_name(name: &str) -> Result<(), Status> {
    match ["", KV, TRANSACTIONS, ACCOUNTS, HEALTH].contains(&name) {
        true => Ok(()),
        false => Err(Status::not_found(format!("service {name:?} not found"))),
    }
}

async fn health(client: &Client) -> HealthCheckResponse {
    let answer = client.with_deadline(ANSWER_TIME_MAX).timestamp().await;
    let status = if answer.is_ok() { ServingStatus::Serving } else { ServingStatus::NotServing };
    HealthCheckResponse { status: status.into() }
}

#[tonic::async_trait]
impl Health for ClusterHealth {
    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        check_name(&request.get_ref().service)?;
        Ok(Response::new(health(&self.0).await))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        check_name(&request.get_ref().service)?;
        let changes = stream::unfold((self.0.clone(), None), async |(client, last)| {
            loop {
                if last.is_some() {
                    tokio::time::sleep(ASKED_EVERY).await;
                }
                let now = health(&client).await;
                if last.as_ref() != Some(&now) {
                    return Some((Ok(now), (client, Some(now))));
                }
            }
        });
        Ok(Response::new(changes.boxed()))
    }
}
