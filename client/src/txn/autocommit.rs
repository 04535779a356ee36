//! Single writes, each in its own transaction. These are blind writes: they depend on no read. In one-phase commit a
//! store therefore orders them after concurrent writes, and an aborted write can simply be retried.

use std::time::Duration;

use bytes::Bytes;
use nokv_percolator::Timestamp;

use super::mutation::Mutation;
use super::two_phase::Begun;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::routing::budget::{Budget, Wait};

impl Client {
    /// Sets `key` to `value` in its own transaction, retrying on conflicts. Returns the commit timestamp.
    ///
    /// # Errors
    /// [`Error::Undetermined`]; [`Error::Aborted`] or [`Error::Unavailable`] at the deadline; [`Error::InvalidInput`].
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Result<Timestamp> {
        self.write("put", Mutation::put(key, value)).await
    }

    /// Removes `key`, if it exists, in its own transaction.
    ///
    /// # Errors
    /// As [`Client::put`]; [`Error::Refused`] for a reserved key: see [`Client::with_reserved_keys`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Timestamp> {
        self.write("delete", Mutation::delete(key)).await
    }

    /// Applies all `mutations` in one transaction and returns its commit timestamp. Of several puts and deletions of a
    /// key, the last one wins.
    ///
    /// # Errors
    /// [`Error::Aborted`] on a conflict, which is not retried; otherwise as [`Client::put`].
    pub async fn write_together(&self, mutations: Vec<Mutation>) -> Result<Timestamp> {
        self.write_once(|_| Ok(mutations), &mut self.budget("write")).await
    }

    async fn write(&self, operation: &'static str, mutation: Mutation) -> Result<Timestamp> {
        self.check_key(&mutation.key)?;
        self.write_with(operation, |_| Ok(mutation.clone())).await
    }

    /// Commits one mutation, retrying on conflicts. `make` builds the mutation from the start timestamp of each
    /// attempt.
    pub(crate) async fn write_with(
        &self,
        operation: &'static str,
        make: impl Fn(Timestamp) -> Result<Mutation>,
    ) -> Result<Timestamp> {
        let mut budget = self.budget(operation);
        loop {
            match self.write_once(|start_ts| Ok(vec![make(start_ts)?]), &mut budget).await {
                Err(aborted @ Error::Aborted { .. }) => {
                    if budget.back_off(Wait::Conflict, Duration::ZERO).await.is_err() {
                        return Err(aborted);
                    }
                }
                outcome => return outcome,
            }
        }
    }

    /// Makes one attempt. Nothing is read before the commit, so one oracle request allocates both the start timestamp
    /// and the lower bound of the commit timestamp.
    async fn write_once(
        &self,
        make: impl FnOnce(Timestamp) -> Result<Vec<Mutation>>,
        budget: &mut Budget,
    ) -> Result<Timestamp> {
        let stores_may_choose_ts = self.stores_may_choose_ts();
        let start_ts = self.allocate_ts_batch(if stores_may_choose_ts { 2 } else { 1 }, budget).await?;
        let floor = stores_may_choose_ts.then(|| start_ts.next());
        let begun = Begun { floor, is_blind: true, ..Begun::at(start_ts) };
        let mutations = make(start_ts)?;
        let primary = mutations.first().map(|mutation| mutation.key.clone()).unwrap_or_default();
        self.commit_mutations(&primary, mutations, begun, budget.clone()).await
    }
}
