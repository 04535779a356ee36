//! A transaction on a [`KeySet`](crate::KeySet) whose steps are all known before it begins.
//! It runs as a request of the gateway does, so it maintains indexes, is serializable and is retried after a conflict.

use std::time::Duration;

use bytes::Bytes;
use nokv_client::{Client, Timestamp};

use crate::kv::area::{Area, NewValue};
use crate::kv::error::Result;
use crate::kv::request::{Condition, Operation, Request, Test};
use crate::kv::transact::transact;

/// Conditions on the data before the transaction, and the operations to run if all conditions hold.
#[derive(Debug, Default)]
pub struct Script {
    conditions: Vec<Condition>,
    operations: Vec<Operation>,
}

/// The result of a [`Script`].
#[derive(Debug)]
#[non_exhaustive]
pub struct ScriptOutcome {
    /// False if a condition has failed. Nothing was written then.
    pub succeeded: bool,
    /// The commit timestamp, or the read timestamp if nothing was written.
    pub commit_ts: Timestamp,
    /// The key and the value of each `get`; after a failed condition, the key and the value of each condition.
    pub reads: Vec<(Bytes, Option<Bytes>)>,
}

impl Script {
    /// Requires that a key exists, or that it does not.
    pub fn require_exists(&mut self, key: Bytes, exists: bool) {
        self.conditions.push(Condition { key, test: Test::Exists(exists) });
    }

    /// Requires that a key has a value.
    pub fn require_value(&mut self, key: Bytes, value: Bytes) {
        self.conditions.push(Condition { key, test: Test::Value(value) });
    }

    /// Reads a key, including the script's earlier writes.
    pub fn get(&mut self, key: Bytes) {
        self.operations.push(Operation::Get(key));
    }

    /// Sets a key.
    pub fn put(&mut self, key: Bytes, value: Bytes, ttl: Option<Duration>) {
        self.operations.push(Operation::Put(key, NewValue { bytes: value, ttl, ..NewValue::default() }));
    }

    /// Deletes a key.
    pub fn delete(&mut self, key: Bytes) {
        self.operations.push(Operation::Delete(key));
    }

    pub(crate) async fn run(self, client: &Client, area: Area) -> Result<ScriptOutcome> {
        let Self { conditions, operations } = self;
        let otherwise = conditions.iter().map(|condition| Operation::Get(condition.key.clone())).collect();
        let request = Request { area, conditions, then: operations, otherwise, unchanged: None };
        let outcome = transact(client, request, None).await?;
        let reads = outcome.results.into_iter().filter(|done| done.was_read).map(|done| (done.key, done.value));
        Ok(ScriptOutcome {
            succeeded: outcome.succeeded,
            commit_ts: Timestamp(outcome.version),
            reads: reads.collect(),
        })
    }
}
