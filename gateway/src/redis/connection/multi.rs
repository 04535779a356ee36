//! `MULTI`, `EXEC` and `WATCH`: commands that take effect together, if nobody has changed what they rest on.
//! A key counts as changed if it was written, even with the same value or to be deleted again, or if it has expired.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;
use nokv_client::{Client, Refusal, Result, Timestamp, Versioned};
use nokv_spaces::Value;

use super::serve::Shared;
use crate::redis::commands::table::Command;
use crate::redis::exec::attempt::Attempt;
use crate::redis::exec::call::Call;
use crate::redis::exec::key_locks::{KeyLocks, waited_too_long};
use crate::redis::exec::transact::{Batch, Ran};
use crate::redis::exec::view::Key;
use crate::redis::protocol::decode::{Request, memory_of};
use crate::redis::protocol::reply::Reply;

/// Most commands between `MULTI` and `EXEC`, and most bytes.
const COMMANDS_MAX: usize = 100_000;
const BYTES_MAX: usize = 64 << 20;
/// Watched keys that are checked by one request. Their values are read with them.
const WATCHED_AT_ONCE: usize = 16;

/// The commands since `MULTI`.
#[derive(Default)]
pub(crate) struct Queue {
    pub(crate) commands: Vec<(&'static Command, Request)>,
    /// Their memory.
    pub(super) bytes: usize,
    /// One of them was refused, so none may run.
    pub(crate) is_spoilt: bool,
}

impl Queue {
    pub(crate) fn len(&self) -> usize {
        self.commands.len()
    }

    pub(crate) fn push(&mut self, command: &'static Command, args: Request) -> Reply {
        self.bytes += memory_of(&args);
        if self.commands.len() >= COMMANDS_MAX || self.bytes > BYTES_MAX {
            self.is_spoilt = true;
            self.commands.clear();
            self.bytes = 0;
            return Reply::error(format!(
                "ERR a transaction is limited to {COMMANDS_MAX} commands and {BYTES_MAX} bytes"
            ));
        }
        self.commands.push((command, args));
        Reply::Simple("QUEUED")
    }
}

/// A key as it was when it was watched.
#[derive(Clone, Debug)]
pub(crate) struct Watched {
    pub(crate) key: Key,
    /// The number of its database.
    pub(super) selected: usize,
    /// `None`: it was not there.
    version: Option<Timestamp>,
    at: Timestamp,
}

impl Watched {
    /// Makes the key count as changed.
    pub(super) fn invalidate(&mut self) {
        self.version = Some(Timestamp::MAX);
    }

    /// True if a key that was missing, and is so again at `now`, may have existed in between.
    async fn came_and_went(&self, client: &Client, now: Timestamp) -> Result<bool> {
        match client.written_between(&self.key.entry(), self.at, now).await {
            Err(error) if matches!(error.refusal(), Some(Refusal::SnapshotTooOld { .. })) => Ok(true),
            outcome => outcome.map(|written| written.is_some()),
        }
    }
}

impl Shared {
    /// Notes what a key of the database `selected` is now.
    pub(crate) async fn watch(&self, selected: usize, name: &[u8]) -> Result<Watched> {
        let client = self.gateway.client();
        // A copy, because `name` keeps the whole buffer of the connection alive.
        let key = Key { database: self.databases.find(client, selected).await?, name: Bytes::copy_from_slice(name) };
        let at = client.timestamp().await?;
        let found = client.get_with_version_at(key.entry(), at).await?;
        Ok(Watched { key, selected, version: version(found.as_ref(), at), at })
    }

    /// Runs all commands as one. An error is the reply to the whole block.
    pub(crate) async fn run_exactly(self: &Arc<Self>, calls: &[Call], watched: &[Watched]) -> Result<Ran, Reply> {
        let all = calls.iter().flat_map(Call::keys).chain(watched.iter().map(|watched| watched.key.clone()));
        let keys: BTreeSet<Key> = all.filter(|_| calls.iter().any(|call| call.command.writes())).collect();
        let turns = KeyLocks::take(self, keys, self.deadline()).await.ok_or_else(waited_too_long)?;
        let outcome = self.transact_watched(Batch::block(calls, watched)).await;
        drop(turns);
        outcome.map_err(|error| self.failed(&error))
    }
}

/// The version of an entry, unless it has expired.
fn version(found: Option<&Versioned>, now: Timestamp) -> Option<Timestamp> {
    let is_there = |found: &&Versioned| Value::decode(&found.value).map_or(true, |value| !value.has_expired(now));
    found.filter(is_there).map(|found| found.version)
}

impl Attempt<'_> {
    /// True if the watched keys have the versions that they had. The commit validates them.
    pub(crate) async fn are_unchanged(&mut self, watched: &[Watched]) -> Result<bool> {
        for watched in watched.chunks(WATCHED_AT_ONCE) {
            let Some(begun) = self.begun().await? else { return Ok(false) };
            let entries = watched.iter().map(|watched| watched.key.entry()).collect();
            let (read_ts, missing) = (begun.read_ts(), watched.iter().filter(|watched| watched.version.is_none()));
            missing.clone().for_each(|watched| begun.transaction.commit_before_write(&watched.key.entry(), read_ts));
            let found = begun.transaction.batch_get_committed(entries, read_ts).await?;
            for Watched { key, version: before, .. } in watched {
                let found = found.get(&key.entry());
                if version(found, self.now()) != *before {
                    return Ok(false);
                }
                self.view.learn(key.clone(), found.map(|found| &found.value));
            }
            let checks = missing.map(|watched| watched.came_and_went(self.shared.gateway.client(), read_ts));
            if try_join_all(checks).await?.contains(&true) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
