//! Requests that may come again: the transaction of one writes a record of its answer as well. A repetition, through
//! any gateway, finds the record; two at once write the same key, so that only one of them commits.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nokv_client::{Client, ErrorCode, Refusal, Timestamp, Transaction};
use nokv_proto::errors;
use nokv_spaces::{AccountId, Damage, Replay, end_of};
use prost::Message as _;
use tokio::time::Instant;

use super::error::{KvError, Result};
use super::request::{Once, Outcome, Request};
use super::transact::attempts;

/// Bytes of a key under which a request may come again.
pub(crate) const KEY_BYTES_MAX: usize = 255;
/// Time after which a request whose outcome is unknown is not run again. Its last run has the client's deadline.
const TRIED: Duration = Duration::from_secs(20);
/// Time for which a record is kept whose request will not come again: longer than any gateway tries. Removed at once,
/// it would let a slow one execute that request a second time.
const ANSWERED_KEPT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(100);
/// Bytes of an answer that is kept.
const RECORD_BYTES_MAX: usize = 3 << 20;

/// How the answer to a request is known.
pub(super) enum Known {
    /// It was executed before.
    Before(Outcome),
    /// This transaction does it, if it commits.
    Now(Outcome),
}

/// Runs a transaction again as long as nobody knows its outcome: if it was committed, the next run finds its record.
pub(super) async fn until_known(client: &Client, request: Arc<Request>, once: Arc<Once>) -> Result<Outcome> {
    let began = Instant::now();
    let mut unknown = None;
    loop {
        let error = match attempts(client, request.clone(), Some(once.clone())).await {
            Ok(outcome) => return Ok(outcome),
            // Somebody else has the record: nothing of this request can commit any more.
            Err(error @ KvError::KeyReused) => return Err(error),
            // The outcome is known, and the timeout for the standby has passed.
            Err(error) if error.code() == Some(ErrorCode::Unconfirmed) => return Err(error),
            Err(error) => error,
        };
        // A failure after an unknown outcome says nothing about that.
        let still_unknown = match unknown {
            _ if error.may_be_written() => error,
            Some(before) => before,
            None => return Err(error),
        };
        if began.elapsed() >= TRIED {
            return Err(still_unknown);
        }
        unknown = Some(still_unknown);
        tokio::time::sleep(PAUSE).await;
    }
}

/// The answer to an earlier request under the same key.
pub(super) async fn find(client: &Client, once: &Once, now: Timestamp) -> Result<Option<Outcome>> {
    let key = Replay::key(once.account, &once.key);
    let found = client.get_with_version_at(&key, now).await.map_err(|error| match error.refusal() {
        // The caller knows nothing of records.
        Some(Refusal::NotPermitted { reason }) => {
            let text = if once.account == AccountId::NONE {
                "an idempotency key for plain keys requires permission to write all keys: use a bucket, or omit the \
                 idempotency key"
            } else {
                "an idempotency key requires permission for the bucket's whole account: use the account's role, or \
                 omit the idempotency key"
            };
            Refusal::NotPermitted { reason: errors::context(text, &reason) }.into()
        }
        _ => error,
    })?;
    let Some(found) = found else { return Ok(None) };
    let damaged = |damage| KvError::Damaged { key: key.clone(), damage };
    let Some(replay) = Replay::read(&found.value, now).map_err(damaged)? else { return Ok(None) };
    if replay.fingerprint != once.fingerprint {
        return Err(KvError::KeyReused);
    }
    let outcome = Outcome::decode(replay.answer).map_err(|_| damaged(Damage::Foreign { what: "stored response" }))?;
    // The first request may have ended without the standby's confirmation.
    client.confirm_read(found.version, now).await?;
    Ok(Some(outcome.committed_at(found.version)))
}

/// Writes the record with the rest of the transaction, and has the one before end soon.
pub(super) async fn record(
    client: &Client,
    transaction: &mut Transaction,
    once: &Once,
    outcome: &Outcome,
) -> Result<()> {
    let now = transaction.start_ts();
    if let Some(answered) = &once.answered {
        let key = Replay::key(once.account, answered);
        if let Some(before) = client.get_with_version_at(&key, now).await?
            && let Ok(Some(replay)) = Replay::read(&before.value, now)
        {
            transaction.put(key, replay.encode(ends(ANSWERED_KEPT, now)?))?;
        }
    }
    let answer = Bytes::from(outcome.encode_to_vec());
    if answer.len() > RECORD_BYTES_MAX {
        let text =
            format!("the response to an idempotent request is limited to {RECORD_BYTES_MAX} bytes: read less data");
        return Err(KvError::TooLarge(text));
    }
    let replay = Replay { fingerprint: once.fingerprint, answer };
    Ok(transaction.put(Replay::key(once.account, &once.key), replay.encode(ends(once.window, now)?))?)
}

fn ends(after: Duration, now: Timestamp) -> Result<u64> {
    end_of(after, now).map_err(|error| KvError::Invalid(error.to_string()))
}
