//! From commands to replies: which of them share a transaction, and what happens if others were first.
//! Reads take no turns: they see what is committed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use nokv_client::{Error, ErrorCode, InvalidInput, Result};

use super::attempt::Attempt;
use super::call::Call;
use super::key_locks::{KeyLocks, waited_too_long};
use super::transact::Batch;
use super::view::Key;
use crate::redis::connection::serve::Shared;
use crate::redis::protocol::reply::Reply;

/// Attempts of commands that need not be one transaction, before each of them is run by itself.
const ATTEMPTS_TOGETHER: u32 = 3;

impl Shared {
    /// Time that a command may take in all.
    pub(crate) fn deadline(&self) -> Duration {
        self.gateway.client().options().deadline
    }

    /// Runs what a connection has sent, in order; a reply for each.
    pub(crate) async fn run(self: &Arc<Self>, calls: &[Call]) -> Vec<Reply> {
        let writes = calls.iter().any(|call| call.command.writes());
        if let [call] = calls
            && !call.needs_snapshot()
            && let Some(key) = call.only_key()
        {
            match self.run_in_batch(&key, call.clone()).await {
                // It shared a budget with the commands of other connections, and may fit one of its own.
                Reply::OverBudget if writes => {}
                Reply::OverBudget => return vec![Box::pin(self.read_alone(call.clone())).await],
                reply => return vec![reply],
            }
        }
        // In a box: a future is copied whole, also when only its smallest branch runs.
        if writes { Box::pin(self.write(calls)).await } else { self.read_in_round(calls).await }
    }

    async fn write(self: &Arc<Self>, calls: &[Call]) -> Vec<Reply> {
        let keys = calls.iter().flat_map(Call::keys).collect();
        let Some(_turns) = KeyLocks::take(self, keys, self.deadline()).await else {
            return calls.iter().map(|_| waited_too_long()).collect();
        };
        self.run_together(calls).await
    }

    /// Runs a command that reads one key.
    pub(crate) async fn read_alone(&self, call: Call) -> Reply {
        let read = async {
            let is_one = call.keys().count() <= 1;
            let mut attempt = if is_one { Attempt::of_newest(self).await? } else { Attempt::of_snapshot(self).await? };
            attempt.run(std::slice::from_ref(&call)).await
        };
        let replies = read.await;
        replies.map_or_else(|error| self.failed(&error), |replies| replies.into_iter().next().unwrap_or_else(ended))
    }

    /// Runs commands in one transaction if that can be, and else one by one. Their keys are the caller's.
    pub(crate) async fn run_together(&self, calls: &[Call]) -> Vec<Reply> {
        let attempts_max = if calls.len() > 1 { ATTEMPTS_TOGETHER } else { u32::MAX };
        match self.transact(Batch { attempts_max, ..Batch::of(calls) }).await {
            Ok(replies) => replies,
            Err(error) if calls.len() > 1 && may_succeed_alone(&error) => {
                in_turn(calls, |one| self.transact(Batch::of(one)), |error| self.failed(error)).await
            }
            Err(error) => self.failed_all(calls, &error),
        }
    }

    /// Runs commands on one key each, which need not be one transaction: if others are in the way of one key, the rest
    /// does not wait for it.
    pub(crate) async fn run_by_key(&self, calls: Vec<Call>) -> Vec<Reply> {
        let keys: BTreeSet<Key> = calls.iter().flat_map(Call::keys).collect();
        if keys.len() <= 1 {
            return self.run_on_one_key(&calls).await;
        }
        match self.transact(Batch { attempts_max: 1, ..Batch::unordered(&calls) }).await {
            Err(Error::Aborted { .. } | Error::Locked { .. } | Error::InvalidInput(_)) => {}
            Err(error) if error.code() == ErrorCode::DiskFull => {}
            outcome => return outcome.unwrap_or_else(|error| self.failed_all(&calls, &error)),
        }
        let mut by_key: BTreeMap<Option<Key>, (Vec<usize>, Vec<Call>)> = BTreeMap::new();
        for (place, call) in calls.into_iter().enumerate() {
            let (places, calls) = by_key.entry(call.keys().next()).or_default();
            places.push(place);
            calls.push(call);
        }
        let each = by_key.into_values().map(async |(places, calls)| {
            let replies = self.run_on_one_key(&calls).await;
            places.into_iter().zip(replies)
        });
        let mut replies: Vec<_> = join_all(each).await.into_iter().flatten().collect();
        replies.sort_unstable_by_key(|(place, _)| *place);
        replies.into_iter().map(|(_, reply)| reply).collect()
    }

    async fn run_on_one_key(&self, calls: &[Call]) -> Vec<Reply> {
        match self.transact(Batch::unordered(calls)).await {
            // A collection grows by many elements at once.
            Err(Error::InvalidInput(InvalidInput::TransactionTooLarge { .. })) => self.run_together(calls).await,
            Err(error) if calls.len() > 1 && error.code() == ErrorCode::DiskFull => self.run_together(calls).await,
            outcome => outcome.unwrap_or_else(|error| self.failed_all(calls, &error)),
        }
    }

    /// The replies to commands that failed together.
    pub(crate) fn failed_all(&self, calls: &[Call], error: &Error) -> Vec<Reply> {
        calls.iter().map(|_| self.failed(error)).collect()
    }
}

/// Whether some of the commands that failed together may be served by themselves. On a standby, those that read are.
/// On a full disk, those that delete are too.
fn may_succeed_alone(error: &Error) -> bool {
    matches!(error, Error::Aborted { .. } | Error::InvalidInput(InvalidInput::TransactionTooLarge { .. }))
        || matches!(error.code(), ErrorCode::ReadOnly | ErrorCode::DiskFull)
}

/// Runs each of `calls` by itself, until the cluster does not serve one. Those behind it are not run then: libraries
/// that hear `TRYAGAIN` first send the whole pipeline again, and would have them twice.
async fn in_turn<'c, C, F: Future<Output = Result<Vec<Reply>>>>(
    calls: &'c [C],
    run: impl Fn(&'c [C]) -> F,
    failed: impl Fn(&Error) -> Reply,
) -> Vec<Reply> {
    let mut replies = Vec::with_capacity(calls.len());
    for call in calls {
        match run(std::slice::from_ref(call)).await {
            Ok(reply) => replies.extend(reply),
            Err(error) => {
                replies.push(failed(&error));
                // What is wrong with this command alone is nothing to the others.
                if !matches!(error, Error::InvalidInput(_) | Error::Refused { .. }) {
                    break;
                }
            }
        }
    }
    replies.resize(calls.len(), not_executed());
    replies
}

/// The reply to a command that follows one that was not served.
pub(crate) fn not_executed() -> Reply {
    Reply::error("TRYAGAIN not executed because an earlier command failed")
}

/// The task that ran the command is gone, as at the end of the process.
pub(crate) fn ended() -> Reply {
    Reply::error("UNDETERMINED the gateway shut down; read before writing again")
}

#[cfg(test)]
mod tests {
    use nokv_client::{AbortReason, Timestamp};

    use super::*;

    #[tokio::test]
    async fn nothing_is_run_behind_a_command_that_was_not_served() {
        let refused = || Error::Refused { address: String::new(), reason: "no".to_owned() };
        let aborted = || Error::Aborted { start_ts: Timestamp(1), reason: AbortReason::Refused(String::new()) };
        let run = |one: &[u8]| {
            std::future::ready(match one {
                [0] => Ok(vec![Reply::OK]),
                [1] => Err(refused()),
                _ => Err(aborted()),
            })
        };
        let kinds = |replies: Vec<Reply>| {
            let kind = |reply| if let Reply::Error(text) = reply { text[..3].to_owned() } else { "OK".to_owned() };
            replies.into_iter().map(kind).collect::<Vec<_>>()
        };
        assert_eq!(
            kinds(in_turn(&[0, 1, 0, 2, 0, 0], run, Reply::failed).await),
            ["OK", "ERR", "OK", "TRY", "TRY", "TRY"]
        );
    }
}
