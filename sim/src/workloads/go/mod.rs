//! A client that sends the requests of client-go (the version in `compat/go/go.mod`) in its order, and draws its
//! conclusions from the responses. Its locks expire within a second, and it may die between any two requests. A method
//! returns `None` when the client gives up or dies.
//!
//! | file | what |
//! | --- | --- |
//! | `transfer.rs` | its transactions: statements that fail, a primary that changes, fair locking |
//! | `share.rs` | transactions that hold shared locks on a whole ledger |
//! | `commit.rs` | two phases, async commit and one phase, with their fallbacks |
//! | `resolve.rs` | reads, and the locks of other transactions |
//!
//! One difference: where a prewrite of an async commit fails for a reason that may pass, client-go rolls back, and this
//! client leaves the outcome to others. The simulated links repeat requests, so a copy could still complete the commit.

mod commit;
mod resolve;
mod share;
mod transfer;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use nokv_client::Rpc;
use nokv_percolator::Timestamp;
use nokv_proto::kvrpcpb;
use parking_lot::Mutex;

use super::{TikvClient, Workloads};
use crate::world::ClientLink;

pub(crate) use commit::Outcome;

/// Number of times that a request is sent again after it has met a lock.
const TRIES: usize = 14;

/// One program that uses client-go.
pub(crate) struct GoClient {
    workloads: Arc<Workloads>,
    calls: Arc<TikvClient>,
    /// Commit timestamps of ended transactions, zero for a rollback. As in client-go, by start timestamp alone.
    resolved: Mutex<BTreeMap<u64, u64>>,
}

impl GoClient {
    pub(crate) fn new(workloads: Arc<Workloads>, calls: Arc<TikvClient>) -> Self {
        GoClient { workloads, calls, resolved: Mutex::default() }
    }

    pub(crate) async fn draw(&self) -> Option<Timestamp> {
        self.calls.draw().await
    }

    fn note(&self, what: std::fmt::Arguments<'_>) {
        self.workloads.world.note(format_args!("client-go: {what}"));
    }

    /// Reports a response that client-go returns to its program as an internal error.
    fn unexpected<T>(&self, what: String) -> Option<T> {
        self.workloads.world.violate("client-go understands every response", what);
        None
    }

    /// Releases pessimistic locks in the region of `at`: those on `keys`, or all if there are none.
    async fn release(&self, at: &[u8], start_ts: u64, for_update_ts: u64, keys: Vec<Bytes>) -> Option<()> {
        let request = |context| kvrpcpb::PessimisticRollbackRequest {
            context: Some(context),
            start_version: start_ts,
            for_update_ts,
            keys: keys.clone(),
        };
        let answer = self.calls.ask(at, request, <ClientLink as Rpc>::kv_pessimistic_rollback).await?;
        if answer.errors.is_empty() { Some(()) } else { self.unexpected(format!("{answer:?}")) }
    }
}
