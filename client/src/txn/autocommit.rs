//! Single writes, each a transaction of its own. They rest on nothing that was read, so a store that commits one in
//! one phase orders it behind concurrent writes, and they may simply be begun again when they are aborted.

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
    /// As [`Client::put`].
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
        self.write_made(operation, |_| Ok(mutation.clone())).await
    }

    /// The same for a mutation that is made of its start timestamp, anew for each attempt.
    pub(crate) async fn write_made(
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

    /// One attempt. Its start timestamp and the floor of its commit are drawn at once: nothing happens in between.
    async fn write_once(
        &self,
        make: impl FnOnce(Timestamp) -> Result<Vec<Mutation>>,
        budget: &mut Budget,
    ) -> Result<Timestamp> {
        let may_choose = self.may_choose();
        let start_ts = self.draw_some(if may_choose { 2 } else { 1 }, budget).await?;
        let floor = may_choose.then(|| start_ts.next());
        let begun = Begun { floor, is_blind: true, ..Begun::at(start_ts) };
        let mutations = make(start_ts)?;
        let primary = mutations.first().map(|mutation| mutation.key.clone()).unwrap_or_default();
        self.commit_mutations(&primary, mutations, begun, budget.clone()).await
    }
}
