//! This store for clients in its own process.
//! A request gets the response that it would get in a batch.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::{BoxFuture, FutureExt as _, ready};
use nokv_client::{NearStore, Timestamp};
use nokv_engine::Engine;
use nokv_proto::tikvpb::batch_commands_request::request::Cmd;
use nokv_proto::tikvpb::batch_commands_response::response::Cmd as Reply;
use tonic::Status;

use super::dispatch::Dispatch;
use crate::executor::Executor;
use crate::placement::{Grant, Placement};
use crate::service::calls::Calls;
use crate::service::{GuardedExecutor, RequestScope};

/// This store, for clients in the same process. Its callers are unrestricted, as nodes are.
#[derive(Debug)]
pub struct ThisStore<E: Engine> {
    dispatch: Arc<Dispatch<E>>,
    placement: Option<Placement<E>>,
    history: AtomicU64,
}

impl<E: Engine> ThisStore<E> {
    /// The store of `executor`, which counts its requests in `calls`.
    pub fn new(executor: Executor<E>, calls: Arc<Calls>) -> Arc<Self> {
        Self::with_placement(executor, calls, None)
    }

    /// The same in a process that also hosts `placement`, from which it gives timestamps while that leads here.
    pub fn with_placement(executor: Executor<E>, calls: Arc<Calls>, placement: Option<Placement<E>>) -> Arc<Self> {
        let executor = GuardedExecutor::new(executor);
        Arc::new(Self {
            dispatch: Arc::new(Dispatch { executor, calls, cluster: Default::default() }),
            placement,
            history: AtomicU64::new(0),
        })
    }
}

impl<E: Engine> NearStore for ThisStore<E> {
    fn run(&self, command: Cmd) -> BoxFuture<'static, Result<Reply, Status>> {
        let answered = self.dispatch.clone().run(RequestScope::unrestricted(), Some(command));
        answered.map(|answered| answered.refusal.map_or_else(|| reply(answered.response.cmd), Err)).boxed()
    }

    fn timestamps(&self, count: u32) -> BoxFuture<'_, Option<Timestamp>> {
        let Some(placement) = &self.placement else { return ready(None).boxed() };
        // A standby's answer takes the way that also tells the client what the cluster is.
        let distinct = move |grant: Grant| {
            self.history.store(grant.history, Ordering::Relaxed);
            (!grant.repeated).then_some(Timestamp(grant.first))
        };
        placement.grant_timestamps(count, true).map(move |grant| grant.ok().and_then(distinct)).boxed()
    }

    fn history(&self) -> u64 {
        self.history.load(Ordering::Relaxed)
    }
}

fn reply(reply: Option<Reply>) -> Result<Reply, Status> {
    reply.ok_or_else(|| Status::unimplemented("the request is not supported by this store"))
}
