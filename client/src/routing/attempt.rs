//! Sends one request to a region and updates the routing state from the result. Errors that a new route or a backoff
//! can fix are handled here, within the operation's budget. Timestamp allocation is retried here too.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use nokv_percolator::Timestamp;
use nokv_percolator::failpoint::{self, SERVE_FUTURE_READS};
use nokv_proto::errorpb;
use nokv_proto::errors::{ErrorCode, code_of};
use nokv_proto::kvrpcpb::Context;
use nokv_proto::metapb::Peer;

use super::budget::{Budget, Wait};
use super::call::Call;
use super::leader_watch::LATE;
use super::retry_tokens::PLACEMENT;
use super::router::{Route, Verdict};
use crate::client::Client;
use crate::error::{Error, Result};
use crate::failpoints::{KEEP_WRONG_CONNECTION, REPEAT_RAW_WRITES};
use crate::options::ReadFrom;
use crate::oracle::OracleError;
use crate::rpc::RpcError;

/// For this long, the client attributes routing errors to a split, a merge or a move of a region. After that, the
/// client also checks whether the cluster has lost data. See [`Client::forget_lost_regions`].
const MISROUTED_MAX: Duration = Duration::from_millis(250);

/// Why a request has no response.
enum NoResponse {
    Failed(RpcError),
    /// The client abandoned the request because this other peer was elected leader.
    Replaced(Peer),
}

impl Client {
    /// Sends `call` once. Returns `None`, after a backoff, if the caller should locate the region again and retry.
    ///
    /// # Errors
    /// [`Error::Unavailable`] at the deadline; [`Error::Refused`] or [`Error::InvalidInput`] if the store rejects the
    /// request permanently; [`Error::Undetermined`] if a call that is not repeatable may have been executed. `budget`
    /// records whether any attempt may have been executed.
    pub(crate) async fn attempt<C: Call>(
        &self,
        route: &Route,
        call: C,
        budget: &mut Budget,
    ) -> Result<Option<C::Response>> {
        let (inner, nokv_export_ts) = (&self.inner, self.export_ts.0);
        budget.check()?;
        let nokv_history = if C::NAMES_HISTORY { self.pinned_history(budget).await? } else { 0 };
        let full_timeout = inner.options.timeout_for(call.bytes()).saturating_mul(self.patience);
        let timeout = budget.request_timeout(full_timeout);
        let (nokv_awaits_standby, disk_full_opt) = (!self.lets_stores_wait, self.on_full_disk.into());
        let context = Context { nokv_awaits_standby, disk_full_opt, nokv_history, nokv_export_ts, ..route.context() };
        let call = call.with_context(context);
        budget.note_store(route.peer.store_id);
        let verdict = match self.response(route, call.send(inner.rpc.as_ref(), &route.address), timeout).await {
            Err(NoResponse::Replaced(leader)) => {
                budget.note(format!(
                    "store {}: no response, and store {} is the leader",
                    route.peer.store_id, leader.store_id
                ));
                inner.router.leader_replaced(route, leader)
            }
            Ok(mut response) => match C::take_region_error(&mut response) {
                None => {
                    self.succeeded(route);
                    return Ok(Some(response));
                }
                Some(error) => {
                    budget.note(route.describe(&error));
                    if nokv_history != 0 && code_of(&error.message) == Some(ErrorCode::HistoryEnded) {
                        Box::pin(self.history_refused(route, nokv_history, budget)).await?
                    } else if C::IS_REPEATABLE {
                        self.region_failed(route, *error, budget.elapsed())
                    } else {
                        self.write_failed(route, *error, budget.elapsed())
                    }
                }
            },
            Err(NoResponse::Failed(error)) => {
                if matches!(error, RpcError::Timeout(_)) {
                    if timeout < full_timeout {
                        // The operation's deadline cut the request's timeout short. The store may be healthy, so do not
                        // mark the store as failed.
                        budget.note_may_have_run();
                        return Err(budget.expired());
                    }
                    budget.timed_out();
                }
                let text = format!("store {} at {}: {error}", route.peer.store_id, route.address);
                match error {
                    RpcError::Unreachable(_) | RpcError::Disconnected(_) => budget.note_unreachable(text),
                    _ => budget.note(text),
                }
                self.rpc_failed(route, error)
            }
        };
        let (Verdict::Again { may_have_run, .. } | Verdict::Final { may_have_run, .. }) = verdict;
        if may_have_run {
            budget.note_may_have_run();
        }
        match verdict {
            Verdict::Final { error, .. } => Err(error),
            _ if may_have_run && !C::IS_REPEATABLE && !failpoint::is_on(REPEAT_RAW_WRITES) => {
                Err(budget.undetermined())
            }
            Verdict::Again { wait, at_least, .. } => budget.back_off(wait, at_least).await.map(|()| None),
        }
    }

    /// Records that a peer served a request or a subscription.
    pub(crate) fn succeeded(&self, route: &Route) {
        self.inner.router.succeeded(route);
        self.inner.shared.retry_tokens.earn(route.peer.store_id);
    }

    /// Handles a request that received no response. Some errors suggest that another program is listening at the
    /// store's address, so the client reconnects.
    pub(crate) fn rpc_failed(&self, route: &Route, error: RpcError) -> Verdict {
        if route.cluster_id != 0 && matches!(error, RpcError::Unimplemented(_) | RpcError::Other(_)) {
            self.inner.rpc.reconnect(&route.address);
        }
        self.inner.router.rpc_failed(route, error)
    }

    /// Handles the region error of a request or a subscription that has been retried for `tried_for`.
    pub(crate) fn region_failed(&self, route: &Route, error: errorpb::Error, tried_for: Duration) -> Verdict {
        if error.store_not_match.is_some() && !failpoint::is_on(KEEP_WRONG_CONNECTION) {
            self.inner.rpc.reconnect(&route.address);
        }
        let is_misrouted =
            error.region_not_found.is_some() || error.epoch_not_match.is_some() || error.key_not_in_region.is_some();
        if is_misrouted && self.inner.router.has_placement() && tried_for >= MISROUTED_MAX {
            self.forget_lost_regions();
        }
        self.inner.router.region_failed(route, error)
    }

    /// As [`Client::region_failed`], for a write that must not be executed twice, such as a raw write. Such a write is
    /// a single Raft proposal, so only `StaleCommand` and `UndeterminedResult` leave its outcome unknown. After any
    /// other region error, the write has had no effect.
    fn write_failed(&self, route: &Route, error: errorpb::Error, tried_for: Duration) -> Verdict {
        let may_have_run = error.stale_command.is_some() || error.undetermined_result.is_some();
        match self.region_failed(route, error, tried_for) {
            Verdict::Again { wait, at_least, .. } => Verdict::Again { wait, at_least, may_have_run },
            verdict @ Verdict::Final { .. } => verdict,
        }
    }

    /// Clears the region cache if the cluster has begun a new history, as it does after a loss of data. A restart from
    /// old disks brings back regions with older epochs, which the cache would otherwise reject.
    ///
    /// One background task does the check for all requests. A change feed has a subscription for each region, so many
    /// requests can fail together. The check does not run inside one of them, because the feed's consumer may stop
    /// polling that request.
    fn forget_lost_regions(&self) {
        let Ok(turn) = self.inner.router.history_lookup.lock().clone().try_lock_owned() else { return };
        let client = self.with_deadline(self.inner.options.request_timeout);
        tokio::spawn(async move {
            // Ask placement for its list of histories. A new timestamp would also carry the current history id, but a
            // standby cluster that lacks part of its data cannot allocate timestamps.
            if let Ok(lineage) = client.lineage().await {
                client.inner.router.forget_before(&lineage);
            }
            tokio::time::sleep(MISROUTED_MAX).await;
            drop(turn);
        });
    }

    /// Handles a store's rejection of `history`, the id of the period without data loss that the request was bound to.
    /// Either the client or the store is out of date. Allocating a timestamp tells which, because the allocation
    /// updates the client's history id. The allocation fails if the cluster has lost data that the client depends on.
    async fn history_refused(&self, route: &Route, history: u64, budget: &mut Budget) -> Result<Verdict> {
        self.allocate_ts(budget).await?;
        if self.inner.oracle.history() != history {
            return Ok(Verdict::Again { wait: Wait::Moved, at_least: Duration::ZERO, may_have_run: false });
        }
        // The store is out of date and probably cannot reach placement, so another peer may be the leader by now.
        let not_leader = Some(Default::default());
        Ok(self.inner.router.region_failed(route, errorpb::Error { not_leader, ..Default::default() }))
    }

    /// Waits for the response to a request sent over `route`, until `timeout` passes or another peer becomes the
    /// leader.
    async fn response<T>(
        &self,
        route: &Route,
        sent: impl Future<Output = std::result::Result<T, RpcError>>,
        timeout: Duration,
    ) -> std::result::Result<T, NoResponse> {
        let mut sent = pin!(sent);
        let deadline = tokio::time::Instant::now() + timeout;
        let first_wait = if route.read_from == ReadFrom::Leader { LATE.min(timeout) } else { timeout };
        let timed_out = NoResponse::Failed(RpcError::Timeout(timeout.as_millis()));
        match tokio::time::timeout(first_wait, &mut sent).await {
            Ok(response) => return response.map_err(NoResponse::Failed),
            Err(_) if first_wait == timeout => return Err(timed_out),
            Err(_) => {}
        }
        // The future is boxed so that it does not enlarge requests that complete in time.
        match tokio::time::timeout_at(deadline, select(sent, Box::pin(self.new_leader(route)))).await {
            Ok(Either::Left((response, _))) => response.map_err(NoResponse::Failed),
            Ok(Either::Right((leader, _))) => Err(NoResponse::Replaced(leader)),
            Err(_) => Err(timed_out),
        }
    }

    /// Sends `call` to the region that contains the encoded `key`, and retries until there is a response.
    ///
    /// # Errors
    /// As [`Client::attempt`].
    pub(crate) async fn call<C: Call>(
        &self,
        key: &[u8],
        call: &C,
        budget: &mut Budget,
    ) -> Result<(Route, C::Response)> {
        loop {
            let route = self.inner.router.locate(key, budget).await?;
            if let Some(response) = self.attempt(&route, call.clone(), budget).await? {
                return Ok((route, response));
            }
        }
    }

    /// As [`Client::call`], for a read. If `from` allows it, the first attempt goes to any replica. Retries go to the
    /// leader.
    ///
    /// # Errors
    /// As [`Client::attempt`].
    pub(crate) async fn read_call<C: Call>(
        &self,
        key: &[u8],
        call: &C,
        from: ReadFrom,
        budget: &mut Budget,
    ) -> Result<(Route, C::Response)> {
        if from != ReadFrom::Leader {
            let route = self.inner.router.locate_replica(key, from, budget).await?;
            if let Some(response) = self.attempt(&route, call.clone(), budget).await? {
                return Ok((route, response));
            }
        }
        self.call(key, call, budget).await
    }

    /// Allocates a timestamp that is greater than all timestamps allocated before the call, and not below this client's
    /// own commits.
    ///
    /// # Errors
    /// [`Error::Unavailable`] at the deadline, [`Error::Protocol`] if the oracle is broken.
    pub(crate) async fn allocate_ts(&self, budget: &mut Budget) -> Result<Timestamp> {
        self.allocate_ts_batch(1, budget).await
    }

    /// Allocates `count` consecutive timestamps and returns the first.
    ///
    /// # Errors
    /// As [`Client::allocate_ts`].
    pub(crate) async fn allocate_ts_batch(&self, count: u32, budget: &mut Budget) -> Result<Timestamp> {
        let newest = &self.inner.newest_commit;
        let (bound, first) = (newest.get(), self.ask_oracle(count, budget).await?);
        if first >= bound {
            return Ok(first);
        }
        newest.forget_if_lost(self.inner.oracle.history(), first);
        self.allocate_ts_from(bound.min(newest.get()), count, budget).await
    }

    /// Allocates `count` consecutive timestamps at or above `bound`, and returns the first. A store chooses `bound`
    /// without asking the oracle, so this function may have to wait until the oracle's clock reaches `bound`.
    ///
    /// # Errors
    /// As [`Client::allocate_ts`].
    pub(crate) async fn allocate_ts_from(
        &self,
        bound: Timestamp,
        count: u32,
        budget: &mut Budget,
    ) -> Result<Timestamp> {
        loop {
            let first = self.ask_oracle(count, budget).await?;
            if first >= bound || failpoint::is_on(SERVE_FUTURE_READS) {
                return Ok(first);
            }
            let ahead_ms = bound.physical_ms().saturating_sub(first.physical_ms());
            budget.note(format!("the timestamp oracle is {ahead_ms} ms behind a commit timestamp chosen by a store"));
            budget.back_off(Wait::Moved, Duration::from_millis(ahead_ms)).await?;
        }
    }

    async fn ask_oracle(&self, count: u32, budget: &mut Budget) -> Result<Timestamp> {
        loop {
            budget.check()?;
            let timeout = budget.request_timeout(self.inner.options.request_timeout);
            let before = self.origin();
            match tokio::time::timeout(timeout, self.inner.oracle.timestamps(count)).await {
                Ok(Ok(Timestamp::ZERO)) => return Err(Error::Protocol("timestamp oracle: returned 0".to_owned())),
                Ok(Ok(timestamp)) => {
                    self.inner.shared.retry_tokens.earn(PLACEMENT);
                    if self.accepts(before, timestamp, budget).await? {
                        return Ok(timestamp);
                    }
                    continue;
                }
                Ok(Err(error @ OracleError::Protocol(_))) => return Err(Error::Protocol(error.to_string())),
                Ok(Err(error)) => budget.note_unreachable(error.to_string()),
                Err(_) => budget.note_unreachable(match self.inner.oracle.last_failure() {
                    Some(cause) => cause.to_string(),
                    None => format!("timestamp oracle: no response within {} ms", timeout.as_millis()),
                }),
            }
            budget.back_off(Wait::Oracle, Duration::ZERO).await?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Options;

    #[tokio::test(start_paused = true)]
    async fn routing_errors_share_one_history_lookup() {
        let client = Client::connect_to_cluster(Vec::<String>::new(), Options::default());
        let (region, peer, address) = Default::default();
        let route = Route { region, peer, address, cluster_id: 0, read_from: ReadFrom::Leader };
        let error = errorpb::Error { epoch_not_match: Some(Default::default()), ..Default::default() };
        let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
        for (tried_for, lookups) in [(Duration::ZERO, 0), (MISROUTED_MAX, 1), (MISROUTED_MAX, 1)] {
            let before = tasks();
            (0..100).for_each(|_| drop(client.region_failed(&route, error.clone(), tried_for)));
            assert_eq!(tasks() - before, lookups);
            let turn = client.inner.router.history_lookup.lock().clone();
            drop(turn.lock().await);
        }
    }
}
