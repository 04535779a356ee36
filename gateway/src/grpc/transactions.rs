//! The service `Transactions`: a version to read at, and a commit that compares. Nothing is kept in between, so a
//! client may begin on one gateway and commit on another.

use std::time::Duration;

use nokv_client::Timestamp;
use nokv_proto::gateway::transactions_server::Transactions;
use nokv_proto::gateway::{BeginRequest, BeginResponse, CloseRequest, CloseResponse, CommitRequest, CommitResponse};
use tonic::{Request, Response, Status};

use super::backend::Backend;
use super::session::once;
use super::status::status;
use crate::kv::area::NewValue;
use crate::kv::request::{Operation, Request as Txn, Unchanged};
use crate::kv::transact::{STEPS_MAX, transact};

/// The longest time for which a transaction may hold old versions.
const HOLD_MAX: Duration = Duration::from_secs(3_600);

/// Transactions of the cluster of a client.
#[derive(Clone, Debug)]
pub(super) struct TransactionsService(pub(super) Backend);

impl TransactionsService {
    /// Holds old versions for a transaction, whose timestamp is its name: any gateway can end that.
    async fn hold(&self, at: Timestamp, time: Duration) -> Result<(), Status> {
        let held = self.0.client.hold_versions(&format!("gateway-transaction-{at}"), at, time).await;
        held.map_err(|error| status(error.into()))
    }
}

#[tonic::async_trait]
impl Transactions for TransactionsService {
    async fn begin(&self, request: Request<BeginRequest>) -> Result<Response<BeginResponse>, Status> {
        let hold = Duration::from_secs(request.into_inner().hold_seconds);
        if hold > HOLD_MAX {
            return Err(Status::invalid_argument(format!("hold_seconds must be at most {}", HOLD_MAX.as_secs())));
        }
        let now = self.0.client.timestamp().await.map_err(|error| status(error.into()))?;
        if !hold.is_zero() {
            self.hold(now, hold).await?;
        }
        Ok(Response::new(BeginResponse { at: now.0 }))
    }

    async fn close(&self, request: Request<CloseRequest>) -> Result<Response<CloseResponse>, Status> {
        self.hold(Timestamp(request.into_inner().at), Duration::ZERO).await?;
        Ok(Response::new(CloseResponse {}))
    }

    async fn commit(&self, request: Request<CommitRequest>) -> Result<Response<CommitResponse>, Status> {
        let mut asked = request.into_inner();
        let area = self.0.area(&asked.account, &asked.bucket).await?;
        let once = once(&area, asked.session.take(), &asked)?;
        let CommitRequest { at, reads, writes, .. } = asked;
        if reads.len() + writes.len() > STEPS_MAX {
            return Err(Status::invalid_argument(format!("a transaction is limited to {STEPS_MAX} reads and writes")));
        }
        let write = |write: nokv_proto::gateway::Write| match write.value {
            Some(bytes) => Operation::Put(write.key, NewValue { bytes, ..NewValue::default() }),
            None => Operation::Delete(write.key),
        };
        let request = Txn {
            area,
            conditions: vec![],
            then: writes.into_iter().map(write).collect(),
            otherwise: vec![],
            unchanged: Some(Unchanged { since: Timestamp(at), keys: reads }),
        };
        let outcome = transact(&self.0.client, request, once).await.map_err(status)?;
        Ok(Response::new(CommitResponse { modified_at: outcome.version }))
    }
}
