//! The retry loop for transactions. After a conflict, the transaction runs again from its first read.
//! A transaction that may have committed is never retried.

use std::time::Duration;

use futures_util::future::BoxFuture;
use nokv_percolator::Timestamp;
use tracing::{Instrument as _, debug_span};

use super::transaction::Transaction;
use crate::client::Client;
use crate::error::Error;
use crate::routing::budget::{Budget, Wait};

/// The error type of the closure of [`Client::run`]: the client's error, or a type that can contain it.
/// [`Client::transact`] does not need this trait.
pub trait TransactionError: From<Error> {
    /// Returns the client's error, if this value holds one. Any other error stops the retries, and nothing is written.
    fn client_error(&self) -> Option<&Error>;
}

impl TransactionError for Error {
    fn client_error(&self) -> Option<&Error> {
        Some(self)
    }
}

/// Searches the chain of sources, so that an error to which the closure has added context is retried too.
impl TransactionError for Box<dyn std::error::Error + Send + Sync> {
    fn client_error(&self) -> Option<&Error> {
        let outermost: &(dyn std::error::Error + 'static) = &**self;
        std::iter::successors(Some(outermost), |error| (*error).source()).find_map(|error| error.downcast_ref())
    }
}

impl Client {
    /// Like [`Client::transact`], for a closure that returns a boxed future. `work` receives the attempt number,
    /// starting at 1, and must have no side effects that are unsafe to repeat.
    ///
    /// ```no_run
    /// # async fn example(client: nokv_client::Client) -> nokv_client::Result<()> {
    /// let visits = client
    ///     .run(|transaction, _attempt| {
    ///         Box::pin(async move {
    ///             let known = transaction.get("visits").await?.map_or(0, |value| value.len());
    ///             transaction.put("visits", vec![b'|'; known + 1])?;
    ///             Ok::<_, nokv_client::Error>(known + 1)
    ///         })
    ///     })
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The errors of `work`, after which nothing is written. [`Error::Aborted`] if conflicts persist until the
    /// deadline. [`Error::Undetermined`]: an attempt that may have committed is never retried.
    pub async fn run<T, E, F>(&self, work: F) -> Result<T, E>
    where
        E: TransactionError,
        F: for<'t> FnMut(&'t mut Transaction, u32) -> BoxFuture<'t, Result<T, E>>,
    {
        self.run_each(false, work).await.map(|(value, _)| value)
    }

    /// Like [`Client::run`], and also returns the commit timestamp, which is the version of all its writes. For a
    /// transaction without writes, that is the start timestamp.
    ///
    /// # Errors
    /// As [`Client::run`].
    pub async fn run_with_version<T, E, F>(&self, work: F) -> Result<(T, Timestamp), E>
    where
        E: TransactionError,
        F: for<'t> FnMut(&'t mut Transaction, u32) -> BoxFuture<'t, Result<T, E>>,
    {
        self.run_each(false, work).await
    }

    /// Like [`Client::run`], with a pessimistic transaction ([`Client::begin_pessimistic`]), for keys under high
    /// contention.
    ///
    /// # Errors
    /// As [`Client::run`].
    pub async fn run_pessimistic<T, E, F>(&self, work: F) -> Result<T, E>
    where
        E: TransactionError,
        F: for<'t> FnMut(&'t mut Transaction, u32) -> BoxFuture<'t, Result<T, E>>,
    {
        self.run_each(true, work).await.map(|(value, _)| value)
    }

    async fn run_each<T, E, F>(&self, locks: bool, mut work: F) -> Result<(T, Timestamp), E>
    where
        E: TransactionError,
        F: for<'t> FnMut(&'t mut Transaction, u32) -> BoxFuture<'t, Result<T, E>>,
    {
        let mut retry = ConflictRetry::new(self);
        let mut attempt = 1;
        loop {
            let mut transaction = if locks { self.begin_pessimistic().await? } else { self.begin().await? };
            let span = debug_span!("transaction", start_ts = transaction.start_ts().0, attempt);
            let once = async {
                let value = work(&mut transaction, attempt).await?;
                Ok((value, transaction.commit().await?))
            };
            let outcome = once.instrument(span).await;
            let Err(error) = outcome else { return outcome };
            if !retry.may_run_again(&error).await {
                return Err(error);
            }
            attempt += 1;
        }
    }
}

/// The retry policy of [`Client::run`], for NoKV's own programs that run their attempts themselves.
#[derive(Debug)]
pub struct ConflictRetry(Budget);

impl ConflictRetry {
    /// Starts the client's deadline, which covers all attempts.
    pub fn new(client: &Client) -> Self {
        Self(client.budget("transaction"))
    }

    /// Backs off and returns true if `error` is a conflict with another transaction and the deadline has not passed.
    pub async fn may_run_again<E: TransactionError>(&mut self, error: &E) -> bool {
        let is_conflict = matches!(error.client_error(), Some(Error::Aborted { .. } | Error::Locked { .. }));
        is_conflict && self.0.back_off(Wait::Conflict, Duration::ZERO).await.is_ok()
    }
}
