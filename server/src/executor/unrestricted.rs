//! Transactional commands for code that owns the executor, such as the simulator. No permissions apply.
//! Handlers call the methods of [`Authorized`] instead, which these methods forward to.

use std::time::Duration;

use bytes::Bytes;
use nokv_engine::Engine;
use nokv_percolator::{BatchGet, Found, Get, Key, Pair, PessimisticLock, Prewrite, PrewriteReply, Reply, Timestamp};
use nokv_raftstore::RequestContext;

use super::{
    Authorized, Caller, ExecuteError, Executor, LockRequest, RegionScan, RequestInfo, ResolveRegion, WritableKeys,
    WriteCommand,
};

/// The owner of the executor.
struct Owner;

impl Caller for Owner {
    fn writable_keys(&self) -> WritableKeys {
        WritableKeys::All
    }
}

impl<E: Engine> Executor<E> {
    pub(super) fn unrestricted(&self) -> Authorized<'_, E> {
        self.on_behalf_of(&Owner, RequestInfo::default())
    }

    /// Reads one key.
    ///
    /// # Errors
    /// See [`ExecuteError`].
    pub async fn get(&self, context: &RequestContext, command: &Get) -> Result<Reply<Option<Found>>, ExecuteError> {
        Ok(self.unrestricted().read_key(context, command.clone(), Timestamp::ZERO).await?)
    }

    /// Reads several keys of one region.
    ///
    /// # Errors
    /// See [`ExecuteError`].
    pub async fn batch_get(
        &self,
        context: &RequestContext,
        command: &BatchGet,
    ) -> Result<Reply<Vec<Pair>>, ExecuteError> {
        Ok(self.unrestricted().read_keys(context, command.clone()).await?)
    }

    /// Reads a range, clipped to the region.
    ///
    /// # Errors
    /// See [`ExecuteError`].
    pub async fn scan(&self, context: &RequestContext, scan: &RegionScan) -> Result<Reply<Vec<Pair>>, ExecuteError> {
        Ok(self.unrestricted().read_range(context, scan.clone()).await?)
    }

    /// [`Authorized::write`] without permission checks.
    ///
    /// # Errors
    /// As that method.
    pub async fn write<C: WriteCommand>(
        &self,
        context: &RequestContext,
        command: &C,
    ) -> Result<C::Reply, ExecuteError> {
        self.unrestricted().write(context, command).await
    }

    /// [`Authorized::prewrite`] without permission checks.
    ///
    /// # Errors
    /// As that method.
    pub async fn prewrite(
        &self,
        context: &RequestContext,
        command: Prewrite,
        max_commit_ts: Timestamp,
    ) -> Result<PrewriteReply, ExecuteError> {
        self.unrestricted().prewrite(context, command, max_commit_ts).await
    }

    /// Locks keys in exclusive mode, without permission checks. Waits up to `wait_max` for other transactions' locks. A
    /// single-key request that has waited gets a write conflict.
    ///
    /// # Errors
    /// As [`Authorized::write`].
    pub async fn lock_keys(
        &self,
        context: &RequestContext,
        command: &PessimisticLock,
        wait_max: Duration,
    ) -> Result<Reply<Vec<Option<Bytes>>>, ExecuteError> {
        let request = LockRequest::exclusive(command.clone(), wait_max);
        Ok(self.unrestricted().lock_keys(context, request).await?.map_err(|refusal| refusal.error))
    }

    /// Like [`Executor::lock_keys`] for one key, but locks the key even after a wait or after a commit above
    /// `for_update_ts`. Returns the newest value, and the `for_update_ts` of the lock.
    ///
    /// # Errors
    /// As [`Authorized::write`].
    pub async fn lock_newest(
        &self,
        context: &RequestContext,
        command: PessimisticLock,
        wait_max: Duration,
    ) -> Result<Reply<(Option<Bytes>, Timestamp)>, ExecuteError> {
        let request = LockRequest::exclusive(command, wait_max);
        Ok(self.unrestricted().lock_newest(context, request).await?.map_err(|refusal| refusal.error))
    }

    /// [`Authorized::resolve_region`] without permission checks.
    ///
    /// # Errors
    /// As that method.
    pub async fn resolve_region(
        &self,
        context: &RequestContext,
        resolve: ResolveRegion,
        meant: impl Fn(&Key) -> bool,
    ) -> Result<Reply<()>, ExecuteError> {
        self.unrestricted().resolve_region(context, resolve, meant).await
    }

    /// [`Authorized::resolve_keys`] without permission checks.
    ///
    /// # Errors
    /// As that method.
    pub async fn resolve_keys(
        &self,
        context: &RequestContext,
        resolve: ResolveRegion,
        keys: Vec<Key>,
    ) -> Result<Reply<()>, ExecuteError> {
        self.unrestricted().resolve_keys(context, resolve, keys).await
    }
}
