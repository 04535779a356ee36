//! One request to the region that holds a key: route, send, and learn from errors. Every error that a better route or a
//! pause can solve is handled here, under the operation's budget.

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
use super::router::{Route, Verdict};
use crate::client::Client;
use crate::error::{Error, Result};
use crate::failpoints::{KEEP_WRONG_CONNECTION, REPEAT_RAW_WRITES};
use crate::options::ReadFrom;
use crate::oracle::OracleError;
use crate::rpc::RpcError;

/// Time for which wrong routes are taken for the effect of a split, a merge or a move.
const MISROUTED_MAX: Duration = Duration::from_millis(250);

/// Why a request has no response.
enum NoResponse {
    Failed(RpcError),
    /// It was given up, since this peer was elected meanwhile.
    Replaced(Peer),
}

impl Client {
    /// Sends `call` once. `None`: there is no response, the pause is over, find the route anew.
    ///
    /// # Errors
    /// [`Error::Unavailable`] at the deadline; [`Error::Refused`] or [`Error::InvalidInput`] if the store refuses for
    /// good; [`Error::Undetermined`] if the call is not repeatable. The budget knows if any try may have been executed.
    pub(crate) async fn attempt<C: Call>(
        &self,
        route: &Route,
        call: C,
        budget: &mut Budget,
    ) -> Result<Option<C::Response>> {
        let inner = &self.inner;
        budget.check()?;
        let nokv_history = if C::NAMES_HISTORY { self.pinned_history(budget).await? } else { 0 };
        let full_timeout = inner.options.timeout_for(call.bytes()).saturating_mul(self.patience);
        let timeout = budget.request_timeout(full_timeout);
        let nokv_export_ts = self.export_ts.0;
        let (nokv_awaits_standby, disk_full_opt) = (!self.lets_stores_wait, self.on_full_disk.into());
        let context = Context { nokv_awaits_standby, disk_full_opt, nokv_history, nokv_export_ts, ..route.context() };
        let call = call.with_context(context);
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
                    inner.router.succeeded(route);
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
                        // It is the operation's deadline that cut it short: that says nothing about the store.
                        budget.note_may_have_run();
                        return Err(budget.expired());
                    }
                    budget.timed_out();
                }
                let text = format!("store {} at {}: {error}", route.peer.store_id, route.address);
                match error {
                    RpcError::Unreachable(_) | RpcError::Disconnected(_) => budget.note_unreached(text),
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

    /// Learns from a request without a response. Another program at the store's address fails it in its own way.
    pub(crate) fn rpc_failed(&self, route: &Route, error: RpcError) -> Verdict {
        if route.cluster_id != 0 && matches!(error, RpcError::Unimplemented(_) | RpcError::Other(_)) {
            self.inner.rpc.reconnect(&route.address);
        }
        self.inner.router.rpc_failed(route, error)
    }

    /// Learns from the region error of a request or a subscription that has been tried for so long.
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

    /// The same for a write that is not repeatable. It is a single proposal, so only two errors leave its outcome open.
    fn write_failed(&self, route: &Route, error: errorpb::Error, tried_for: Duration) -> Verdict {
        let may_have_run = error.stale_command.is_some() || error.undetermined_result.is_some();
        match self.region_failed(route, error, tried_for) {
            Verdict::Again { wait, at_least, .. } => Verdict::Again { wait, at_least, may_have_run },
            verdict @ Verdict::Final { .. } => verdict,
        }
    }

    /// Looks for a new history: old disks bring older epochs back, which the cache rejects. One task asks for all
    /// requests, because a feed has a subscription for each region, and its consumer may stop polling them.
    fn forget_lost_regions(&self) {
        let Ok(turn) = self.inner.router.history_lookup.clone().try_lock_owned() else { return };
        let client = self.with_deadline(self.inner.options.request_timeout);
        tokio::spawn(async move {
            // A timestamp would tell the history too, but an incomplete standby has none.
            if let Ok(lineage) = client.lineage().await {
                client.inner.router.forget_before(&lineage);
            }
            tokio::time::sleep(MISROUTED_MAX).await;
            drop(turn);
        });
    }

    /// Finds out who is behind after a store has refused `history`. A timestamp moves this client's pin, or ends it.
    async fn history_refused(&self, route: &Route, history: u64, budget: &mut Budget) -> Result<Verdict> {
        self.draw(budget).await?;
        if self.inner.oracle.history() != history {
            return Ok(Verdict::Again { wait: Wait::Moved, at_least: Duration::ZERO, may_have_run: false });
        }
        // The store is cut off from placement, so another one may lead by now.
        let not_leader = Some(Default::default());
        Ok(self.inner.router.region_failed(route, errorpb::Error { not_leader, ..Default::default() }))
    }

    /// Waits for the response to a request that was `sent` by `route`: for `timeout`, or until another peer leads.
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
        // In a box, so that requests that are not late pay nothing for it.
        match tokio::time::timeout_at(deadline, select(sent, Box::pin(self.new_leader(route)))).await {
            Ok(Either::Left((response, _))) => response.map_err(NoResponse::Failed),
            Ok(Either::Right((leader, _))) => Err(NoResponse::Replaced(leader)),
            Err(_) => Err(timed_out),
        }
    }

    /// Sends `call` to the region that holds `key` (encoded as bounds are) until it is answered.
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

    /// As [`Client::call`], for a read: from one of the replicas first, if it may be, else and then from the leader.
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

    /// Draws one timestamp, larger than all that anyone got before the call, and not below this client's own commits.
    ///
    /// # Errors
    /// [`Error::Unavailable`] at the deadline, [`Error::Protocol`] if the oracle is broken.
    pub(crate) async fn draw(&self, budget: &mut Budget) -> Result<Timestamp> {
        self.draw_some(1, budget).await
    }

    /// Draws `count` timestamps that follow one another, and returns the first.
    ///
    /// # Errors
    /// As [`Client::draw`].
    pub(crate) async fn draw_some(&self, count: u32, budget: &mut Budget) -> Result<Timestamp> {
        let newest = &self.inner.newest_commit;
        let (bound, first) = (newest.get(), self.ask_oracle(count, budget).await?);
        if first >= bound {
            return Ok(first);
        }
        newest.forget_if_lost(self.inner.oracle.history(), first);
        self.draw_from(bound.min(newest.get()), count, budget).await
    }

    /// The same, not below `bound`, which a store chose: if the oracle's clock has not come so far, it is waited for.
    ///
    /// # Errors
    /// As [`Client::draw`].
    pub(crate) async fn draw_from(&self, bound: Timestamp, count: u32, budget: &mut Budget) -> Result<Timestamp> {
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
                    if self.accepts(before, timestamp, budget).await? {
                        return Ok(timestamp);
                    }
                    continue;
                }
                Ok(Err(error @ OracleError::Protocol(_))) => return Err(Error::Protocol(error.to_string())),
                Ok(Err(error)) => budget.note_unreached(error.to_string()),
                Err(_) => budget.note_unreached(match self.inner.oracle.last_failure() {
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
    async fn wrong_routes_share_a_lookup_of_the_history_which_ends_by_itself() {
        let client = Client::connect_to_cluster(Vec::<String>::new(), Options::default());
        let (region, peer, address) = Default::default();
        let route = Route { region, peer, address, cluster_id: 0, read_from: ReadFrom::Leader };
        let error = errorpb::Error { epoch_not_match: Some(Default::default()), ..Default::default() };
        let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
        for (tried_for, lookups) in [(Duration::ZERO, 0), (MISROUTED_MAX, 1), (MISROUTED_MAX, 1)] {
            let before = tasks();
            (0..100).for_each(|_| drop(client.region_failed(&route, error.clone(), tried_for)));
            assert_eq!(tasks() - before, lookups);
            drop(client.inner.router.history_lookup.lock().await);
        }
    }
}
