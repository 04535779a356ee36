//! Ends all locks of one transaction in a region, in turns of bounded size: look for keys, latch them, decide anew,
//! write. Between two turns the latches are free, so that a large transaction's locks stop nobody for long.

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_engine::{Engine, KeyRange, fail_point};
use nokv_percolator::{
    FindTxnLocks, Holders, Key, KeyError, LockKind, PessimisticRollback, Reply, ResolveLock, Timestamp,
};
use nokv_raftstore::RequestContext;

use super::{Authorized, ClientKind, CommitRejection, ExecuteError};

/// What became of a transaction, to be made true of all its locks in a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResolveRegion {
    /// The transaction.
    pub start_ts: Timestamp,
    /// When it committed; zero = it is rolled back.
    pub commit_ts: Timestamp,
}

/// What a rollback does with a lock.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Ending {
    /// It is rolled back, or refused if the caller may not change it.
    AsAsked,
    /// It is released, unless it has been prewritten meanwhile.
    Release,
    /// It follows this primary, which is rolled back unless it has committed.
    Follow(Bytes),
}

impl<E: Engine> Authorized<'_, E> {
    /// Resolves every lock of the transaction in the region whose key is `meant` and writable by the caller. If a
    /// lock may not commit at the timestamp, the reply says so, and turns before it stay done: they are the same
    /// decision.
    ///
    /// # Errors
    /// See [`ExecuteError`]. What was resolved until then stays resolved; asking again goes on from there.
    pub async fn resolve_region(
        &self,
        context: &RequestContext,
        resolve: ResolveRegion,
        meant: impl Fn(&Key) -> bool,
    ) -> Result<Reply<()>, ExecuteError> {
        let asks_primary = resolve.commit_ts.is_zero() && self.client().is_some();
        let turn = |context, keys| async move {
            if asks_primary {
                Box::pin(self.roll_back_found(&context, resolve.start_ts, keys)).await
            } else {
                self.resolve_keys(&context, resolve, keys).await
            }
        };
        self.write_in_turns(context, resolve.start_ts, meant, turn).await
    }

    /// Resolves the transaction's locks among the `keys` that a request names. NoKV's Rust client releases pessimistic
    /// locks by another call, so only other clients' rollbacks are checked.
    pub(crate) async fn resolve_named(
        &self,
        context: &RequestContext,
        resolve: ResolveRegion,
        keys: Vec<Key>,
    ) -> Result<Reply<()>, ExecuteError> {
        if resolve.commit_ts.is_zero() && self.request.client != ClientKind::Own && self.client().is_some() {
            return Box::pin(self.roll_back_found(context, resolve.start_ts, keys)).await;
        }
        self.resolve_keys(context, resolve, keys).await
    }

    /// The caller may have met a pessimistic lock, whose primary can be a former one. That says nothing about other
    /// keys, or about a later prewrite of the same key. So a pessimistic transaction is decided at its final primary.
    async fn roll_back_found(
        &self,
        context: &RequestContext,
        start_ts: Timestamp,
        keys: Vec<Key>,
    ) -> Result<Reply<()>, ExecuteError> {
        let endings = self.endings_of(context, start_ts, keys).await?;
        for (ending, keys) in endings {
            let commit_ts = match &ending {
                Ending::Follow(primary) => self.force_outcome(start_ts, primary).await?,
                Ending::AsAsked | Ending::Release => Timestamp::ZERO,
            };
            let reply = if ending == Ending::Release {
                self.write(context, &PessimisticRollback { keys, start_ts, for_update_ts: Timestamp::MAX }).await?
            } else {
                self.resolve_keys(context, ResolveRegion { start_ts, commit_ts }, keys).await?
            };
            if reply.is_err() {
                return Ok(reply);
            }
        }
        Ok(Ok(()))
    }

    /// Those of `keys` that the transaction has locked, by how their locks end.
    async fn endings_of(
        &self,
        context: &RequestContext,
        start_ts: Timestamp,
        keys: Vec<Key>,
    ) -> Result<BTreeMap<Ending, Vec<Key>>, ExecuteError> {
        let view = self.view_of_locks(context, &keys).await?;
        let writable = self.caller.writable_keys();
        let mut endings = BTreeMap::<Ending, Vec<Key>>::new();
        for key in keys {
            let Some(lock) = self.checked(Holders::load(&view.view, &key))?.take(start_ts) else { continue };
            let ending = if lock.kind == LockKind::Pessimistic {
                Ending::Release
            } else if lock.for_update_ts.is_zero() || !writable.may_change(&self.checked(lock.info(&key))?) {
                Ending::AsAsked
            } else {
                Ending::Follow(lock.primary)
            };
            endings.entry(ending).or_default().push(key);
        }
        Ok(endings)
    }

    /// Releases the transaction's pessimistic locks up to `for_update_ts` in the region, if the caller may write
    /// their keys. Prewritten locks stay.
    pub(crate) async fn release_region(
        &self,
        context: &RequestContext,
        start_ts: Timestamp,
        for_update_ts: Timestamp,
    ) -> Result<Reply<()>, ExecuteError> {
        fail_point!(IGNORE_KEYLESS_ROLLBACK, return Ok(Ok(())));
        let release = |context, keys| async move {
            self.write(&context, &PessimisticRollback { keys, start_ts, for_update_ts }).await
        };
        self.write_in_turns(context, start_ts, |_| true, release).await
    }

    /// Runs `command` on all keys that the transaction has locked in the region, a bounded number at a time.
    async fn write_in_turns<F: Future<Output = Result<Reply<()>, ExecuteError>>>(
        &self,
        context: &RequestContext,
        start_ts: Timestamp,
        meant: impl Fn(&Key) -> bool,
        command: impl Fn(RequestContext, Vec<Key>) -> F,
    ) -> Result<Reply<()>, ExecuteError> {
        let admitted = self.admit(context, [])?;
        // All turns are about one range: a split in between must not end in "done" for the half that went away.
        let epoch = context.epoch.or(admitted.region.region_epoch);
        let context = RequestContext { epoch, ..context.clone() };
        let mut resume_at = admitted.region.start_key.clone();
        loop {
            let (mut keys, rest) = self.find_locks(&context, start_ts, &resume_at).await?;
            let writable = self.caller.writable_keys();
            keys.retain(|key| meant(key) && writable.contains_encoded(key));
            if !keys.is_empty() {
                let reply = command(context.clone(), keys).await?;
                if reply.is_err() {
                    return Ok(reply);
                }
            }
            match rest {
                Some(rest) => resume_at = rest.into_encoded(),
                None => return Ok(Ok(())),
            }
            tokio::task::yield_now().await;
        }
    }

    /// Resolves the transaction's locks among `keys`, which are few enough for one write.
    ///
    /// # Errors
    /// See [`ExecuteError`].
    pub async fn resolve_keys(
        &self,
        context: &RequestContext,
        resolve: ResolveRegion,
        keys: Vec<Key>,
    ) -> Result<Reply<()>, ExecuteError> {
        let ResolveRegion { start_ts, commit_ts } = resolve;
        match self.check_commit(context, &keys, (start_ts, commit_ts)).await? {
            None => self.write(context, &ResolveLock { keys, start_ts, commit_ts }).await,
            Some(CommitRejection::InFuture(error)) => Ok(Err(error)),
            Some(_) => {
                let key = self.checked(keys.first().map(Key::decode).transpose())?.unwrap_or_default().into();
                Ok(Err(KeyError::RolledBack { start_ts, key }))
            }
        }
    }

    /// One turn's keys, and where the next turn begins.
    async fn find_locks(
        &self,
        context: &RequestContext,
        start_ts: Timestamp,
        resume_at: &[u8],
    ) -> Result<(Vec<Key>, Option<Key>), ExecuteError> {
        let view = self.view_of_locks(context, &[]).await?;
        let range = KeyRange::new(resume_at, &view.region.end_key);
        let find = FindTxnLocks { range, start_ts, limit: self.options.resolve_keys_max };
        let found = self.checked(find.execute(&view.view))?;
        let mut keys = found.keys;
        let mut bytes = 0;
        let fits = keys.iter().take_while(|key| {
            bytes += key.as_encoded().len();
            bytes <= self.options.resolve_bytes_max
        });
        // One key at least, or it would never end.
        let first_left = fits.count().max(1);
        if first_left >= keys.len() {
            return Ok((keys, found.resume_at));
        }
        let rest = keys.split_off(first_left).into_iter().next();
        Ok((keys, rest))
    }
}
