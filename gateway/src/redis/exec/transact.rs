//! The attempts of one transaction of commands: optimistic at first, then with locks on the keys that earlier attempts
//! used, and with other writers paused if it reads ranges.

use std::collections::BTreeSet;

use nokv_client::{Error, InvalidInput, Result};

use super::attempt::Attempt;
use super::call::Call;
use super::view::Key;
use crate::contention::{Contention, Strategy};
use crate::redis::commands::table::Action;
use crate::redis::connection::multi::Watched;
use crate::redis::connection::serve::Shared;
use crate::redis::protocol::reply::Reply;

/// Commands that are to run in one transaction.
#[derive(Clone, Copy)]
pub(crate) struct Batch<'a> {
    pub(crate) calls: &'a [Call],
    pub(crate) watched: &'a [Watched],
    /// Each command uses one key, and commands on different keys may take effect in any order. One that only reads
    /// then takes effect at the start timestamp, and needs no validation.
    pub(crate) is_independent: bool,
    /// The commands of `MULTI`: if the gateway has to stop a script among them, none takes effect.
    pub(crate) is_block: bool,
    pub(crate) attempts_max: u32,
}

/// What became of the commands of a batch.
pub(crate) enum Ran {
    All(Vec<Reply>),
    /// None takes effect, because a watched key has changed.
    WatchedChanged,
    /// None takes effect, because a script of the block was stopped for this reason.
    ScriptStopped(String),
}

impl Ran {
    pub(crate) fn into_exec_reply(self) -> Reply {
        match self {
            Self::All(replies) => Reply::Array(replies),
            Self::WatchedChanged => Reply::NilArray,
            Self::ScriptStopped(reason) => {
                let reason = reason.trim_start_matches("ERR ");
                Reply::error(format!("EXECABORT Transaction discarded because of: {reason}"))
            }
        }
    }
}

impl<'a> Batch<'a> {
    /// Commands that take effect in order, retried until the deadline.
    pub(crate) fn of(calls: &'a [Call]) -> Self {
        Self { calls, watched: &[], is_independent: false, is_block: false, attempts_max: u32::MAX }
    }

    /// The commands between `MULTI` and `EXEC`.
    pub(crate) fn block(calls: &'a [Call], watched: &'a [Watched]) -> Self {
        Self { watched, is_block: true, ..Self::of(calls) }
    }

    /// Commands of different connections.
    pub(crate) fn unordered(calls: &'a [Call]) -> Self {
        Self { is_independent: calls.iter().all(Call::uses_one_key), ..Self::of(calls) }
    }

    fn keys(&self) -> impl Iterator<Item = Key> {
        self.calls.iter().flat_map(Call::keys).chain(self.watched.iter().map(|watched| watched.key.clone()))
    }
}

impl Attempt<'_> {
    /// Runs a batch, and commits nothing.
    pub(crate) async fn run_batch(&mut self, batch: Batch<'_>) -> Result<Ran> {
        self.is_block = batch.is_block;
        if !self.are_unchanged(batch.watched).await? {
            return Ok(Ran::WatchedChanged);
        }
        let replies = self.run(batch.calls).await?;
        Ok(self.stopped_script.take().map_or(Ran::All(replies), Ran::ScriptStopped))
    }
}

impl Shared {
    /// Runs a batch that is no block.
    pub(crate) async fn transact(&self, batch: Batch<'_>) -> Result<Vec<Reply>> {
        match self.transact_watched(batch).await? {
            Ran::All(replies) => Ok(replies),
            Ran::WatchedChanged | Ran::ScriptStopped(_) => Ok(Vec::new()),
        }
    }

    /// Runs any batch.
    pub(crate) async fn transact_watched(&self, batch: Batch<'_>) -> Result<Ran> {
        let writes = batch.calls.iter().any(|call| call.command.writes());
        // A blocking command that finds no element must go on waiting, even while the standby is unavailable.
        let confirms_read =
            batch.calls.iter().any(|call| call.command.writes() && !matches!(call.command.action, Action::Waits(_)));
        let mut contention = Contention::new(self.gateway.client());
        let (mut used, mut reads_ranges, mut pause) = (BTreeSet::new(), false, None);
        let mut attempts = 1;
        loop {
            if writes && pause.is_none() {
                self.wait_while_paused(contention.deadline()).await?;
                if reads_ranges && contention.needs_pause() {
                    pause = Box::pin(self.pause_writers()).await;
                }
            }
            // Without writes there is no conflict to avoid, and the user may not be permitted to lock.
            let next = contention.next_attempt();
            let strategy = if writes { next } else { Strategy::default() };
            let mut attempt = Attempt::of_transaction(self, strategy, batch.is_independent).await?;
            let run = async {
                if strategy.takes_locks() {
                    Box::pin(attempt.lock_first(batch.keys().chain(used.iter().cloned()).collect())).await?;
                }
                let ran = attempt.run_batch(batch).await?;
                if matches!(ran, Ran::All(_)) {
                    attempt.commit(confirms_read).await?;
                }
                Ok::<_, Error>(ran)
            };
            let error = match run.await {
                // The locks on keys that only an earlier attempt used may have exceeded the limit.
                Err(Error::InvalidInput(InvalidInput::TransactionTooLarge { .. }))
                    if strategy.takes_locks() && !used.is_empty() =>
                {
                    used.clear();
                    continue;
                }
                Err(error) if attempts < batch.attempts_max => error,
                outcome => return outcome,
            };
            if attempt.view.keys().next().is_some() {
                used = attempt.view.keys().cloned().collect();
            }
            reads_ranges |= attempt.reads_ranges;
            let first_expiry_ms = attempt.first_expiry_ms;
            // Releases its locks before the backoff.
            drop(attempt);
            if !contention.may_run_again(&error, first_expiry_ms).await {
                return Err(error);
            }
            attempts += 1;
        }
    }
}
