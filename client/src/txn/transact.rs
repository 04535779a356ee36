//! The retry loop for async closures. The transaction itself records that it was aborted, so the loop never inspects
//! the caller's error, and works with any error type.
//!
//! The closures are `AsyncFnOnce + Clone`. With `AsyncFnMut`, the compiler cannot prove that the future of a closure
//! that borrows is `Send`, so such a closure would not work in `tokio::spawn` or in an axum handler.

use nokv_percolator::Timestamp;
use tracing::{Instrument as _, debug_span};

use super::mutation::{Mutation, Write};
use super::run::ConflictRetry;
use super::transaction::Transaction;
use crate::client::Client;
use crate::error::{Error, Result};

impl Client {
    /// Runs `work` in a transaction and commits it. After a write conflict, `work` runs again from the start, so it
    /// must have no side effects that are unsafe to repeat.
    ///
    /// Each attempt runs a clone of `work`. The closure may borrow variables, but not mutably: return results instead.
    /// The future is `Send` if `work`, its future and its result are `Send`.
    ///
    /// ```no_run
    /// # async fn example(client: nokv_client::Client, page: &str) -> nokv_client::Result<()> {
    /// let visits = client.update(async |txn| {
    ///     let visits = txn.get(page).await?.map_or(0, |value| value.len()) + 1;
    ///     txn.set(page, "|".repeat(visits))?;
    ///     Ok(visits)
    /// }).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The errors of `work`, after which nothing is written. [`Error::Aborted`] if conflicts persist until the
    /// deadline. [`Error::Undetermined`]: an attempt that may have committed is never retried.
    pub async fn update<T>(&self, work: impl AsyncFnOnce(&mut Transaction) -> Result<T> + Clone) -> Result<T> {
        self.transact(work).await
    }

    /// Like [`Client::update`], with the caller's error type, such as `anyhow::Error` or `Box<dyn Error>`.
    ///
    /// ```no_run
    /// # async fn example(client: nokv_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// client.transact(async |txn| {
    ///     let job = txn.get("waiting/1").await?.ok_or("no such job")?;
    ///     txn.delete("waiting/1")?;
    ///     Ok(txn.set("running/1", job)?)
    /// }).await
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Client::update`].
    pub async fn transact<T, E: From<Error>>(
        &self,
        work: impl AsyncFnOnce(&mut Transaction) -> Result<T, E> + Clone,
    ) -> Result<T, E> {
        self.transact_each(false, work).await.map(|(value, _)| value)
    }

    /// Like [`Client::transact`], with a pessimistic transaction ([`Client::begin_pessimistic`]), for keys under high
    /// contention. The victim of a deadlock runs again, whichever error `work` returns for it.
    ///
    /// # Errors
    /// As [`Client::update`].
    pub async fn transact_pessimistic<T, E: From<Error>>(
        &self,
        work: impl AsyncFnOnce(&mut Transaction) -> Result<T, E> + Clone,
    ) -> Result<T, E> {
        self.transact_each(true, work).await.map(|(value, _)| value)
    }

    /// Commits the mutations that `work` returns, and returns the commit timestamp. `work` may read at the start
    /// timestamp, and runs again after a write conflict. To return your own error type, use [`Client::transact`].
    ///
    /// ```no_run
    /// # use nokv_client::Mutation;
    /// # async fn example(client: nokv_client::Client) -> nokv_client::Result<nokv_client::Timestamp> {
    /// client.mutate_with(async |txn| {
    ///     let old = txn.get("title").await?.unwrap_or_default();
    ///     Ok(vec![Mutation::set("title", "new"), Mutation::set("previous", old)])
    /// }).await
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Client::update`].
    pub async fn mutate_with(
        &self,
        work: impl AsyncFnOnce(&Transaction) -> Result<Vec<Mutation>> + Clone,
    ) -> Result<Timestamp> {
        let committed = self.transact_each(false, async move |transaction| {
            let mutations = work(transaction).await?;
            mutations.into_iter().try_for_each(|Mutation { key, write }| match write {
                Write::Put(value) => transaction.put(key, value),
                Write::Delete => transaction.delete(key),
                Write::Lock => transaction.lock_key(key),
            })
        });
        committed.await.map(|((), commit_ts)| commit_ts)
    }

    /// No `E` is kept across an `await`, so the future is `Send` even if `E` is not.
    async fn transact_each<T, E: From<Error>>(
        &self,
        locks: bool,
        work: impl AsyncFnOnce(&mut Transaction) -> Result<T, E> + Clone,
    ) -> Result<(T, Timestamp), E> {
        let mut retry = ConflictRetry::new(self);
        let mut attempt = 1u32;
        loop {
            let mut transaction = if locks { self.begin_pessimistic().await? } else { self.begin().await? };
            let span = debug_span!("transaction", start_ts = transaction.start_ts().0, attempt);
            let worked = match work.clone()(&mut transaction).instrument(span.clone()).await {
                Ok(value) => Ok((value, transaction)),
                Err(error) => Err(transaction.into_abort().ok_or(error)?),
            };
            let error = match worked {
                Ok((value, transaction)) => match transaction.commit().instrument(span).await {
                    Ok(commit_ts) => return Ok((value, commit_ts)),
                    Err(error) => error,
                },
                Err(aborted) => aborted,
            };
            if !retry.may_run_again(&error).await {
                return Err(error.into());
            }
            attempt += 1;
        }
    }
}

impl Transaction {
    /// Rolls the transaction back, and returns the error that has aborted it, if any. Before the commit, only a lock
    /// request can abort a transaction.
    pub(crate) fn into_abort(self) -> Option<Error> {
        self.held?.aborted.take().map(|error| *error)
    }
}
