//! Reads of a stopped node's directory. Its locks are judged by what the directory knows of their transactions; nothing
//! is written.

use bytes::Bytes;
use nokv_engine::{Error as EngineError, KeyRange};
use nokv_percolator::{
    CheckTxnStatus, Error as MvccError, Found, Get, Key, KeyError, LockInfo, Pair, ReadPoint, Scan, Timestamp,
    TxnStatus,
};
use nokv_raftstore::RegionExt as _;

use super::StoppedNode;
use crate::node::NodeError;

/// Keys and values that are read in one step.
const STEP_BYTES: usize = 1 << 20;

/// What a key has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Seen {
    /// A value, or nothing.
    Decided(Option<Bytes>),
    /// A transaction has it locked whose outcome this directory does not know; what it had before.
    Pending { start_ts: Timestamp, before: Option<Bytes> },
}

/// A key, and what it has.
type SeenPair = (Bytes, Seen);

impl StoppedNode {
    /// What `key` has as of `version`. `None` if no region here has it.
    ///
    /// # Errors
    /// If the data is damaged.
    pub(crate) fn get(&self, key: &[u8], version: Timestamp) -> Result<Option<Seen>, NodeError> {
        let key = Key::encode(key);
        if !self.has(&key) {
            return Ok(None);
        }
        let mut read = ReadPoint::snapshot(version);
        loop {
            match (Get { key: key.clone(), read: read.clone() }).execute(&self.view).map_err(damaged)? {
                Ok(found) => return Ok(Some(Seen::Decided(found.map(|found| found.value)))),
                // A locked primary has not committed, and nothing commits in a stopped node.
                Err(KeyError::Locked(lock)) if lock.key == lock.primary && !lock.use_async_commit => {
                    read.bypass_locks.push(lock.start_ts);
                }
                Err(KeyError::Locked(lock)) => match self.outcome(&lock)? {
                    Some(TxnStatus::Committed(at)) if at <= version => read.committed_locks.push(lock.start_ts),
                    Some(_) => read.bypass_locks.push(lock.start_ts),
                    None => {
                        read.bypass_locks.push(lock.start_ts);
                        let before = Get { key, read }.execute(&self.view).map_err(damaged)?;
                        let before = before.ok().flatten().map(|found| found.value);
                        return Ok(Some(Seen::Pending { start_ts: lock.start_ts, before }));
                    }
                },
                // A read has no other.
                Err(_) => return Err(EngineError::Corrupt { what: "lock" }.into()),
            }
        }
    }

    /// Up to `limit` pairs from `start` on, below `end` (empty = to the end), in order.
    ///
    /// # Errors
    /// As [`StoppedNode::get`].
    pub(crate) fn scan(
        &self,
        (start, end): (&[u8], &[u8]),
        limit: usize,
        version: Timestamp,
    ) -> Result<Vec<SeenPair>, NodeError> {
        let bound = |key: &[u8]| if key.is_empty() { Bytes::new() } else { Key::encode(key).into_encoded() };
        let (start, end) = (bound(start), bound(end));
        let mut pairs = Vec::new();
        for region in &self.regions {
            let mut lower = region.start_key.clone().max(start.clone());
            let upper = match (&region.end_key, &end) {
                (whole, end) if end.is_empty() => whole.clone(),
                (whole, end) if whole.is_empty() => end.clone(),
                (whole, end) => whole.clone().min(end.clone()),
            };
            while pairs.len() < limit {
                let range = KeyRange::new(&lower, &upper);
                let read = ReadPoint::snapshot(version);
                let scan = Scan { range, read, limit, bytes_max: STEP_BYTES, key_only: false, reverse: false };
                let reply = scan.execute(&self.view).map_err(damaged)?;
                for Pair { key, result } in reply.pairs {
                    let seen = match result {
                        Ok(Found { value, .. }) => Some(Seen::Decided(Some(value))),
                        Err(_) => self.get(&key, version)?,
                    };
                    pairs.extend(seen.filter(|seen| *seen != Seen::Decided(None)).map(|seen| (key, seen)));
                }
                let Some(resume_at) = reply.resume_at else { break };
                lower = resume_at.into_encoded();
            }
        }
        pairs.truncate(limit);
        Ok(pairs)
    }

    /// What became of the transaction that left this lock; `None` if the directory does not say.
    fn outcome(&self, lock: &LockInfo) -> Result<Option<TxnStatus>, NodeError> {
        let primary = Key::encode(&lock.primary);
        if !self.has(&primary) {
            return Ok(None);
        }
        // It asks for nothing to be changed, and what it returns is not written.
        let check = CheckTxnStatus {
            primary,
            lock_ts: lock.start_ts,
            caller_start_ts: Timestamp::ZERO,
            current_ts: Timestamp::ZERO,
            rollback_if_not_exist: false,
            verify_is_primary: false,
            force_sync_commit: false,
            resolving_pessimistic_lock: false,
        };
        let checked = check.execute(&self.view).map_err(damaged)?;
        Ok(checked.reply.ok().map(|reply| reply.status).filter(|status| !matches!(status, TxnStatus::Alive(_))))
    }

    fn has(&self, key: &Key) -> bool {
        self.regions.iter().any(|region| region.check_key(key.as_encoded()).is_ok())
    }
}

fn damaged(error: MvccError) -> NodeError {
    match error {
        MvccError::Engine(error) => error.into(),
        MvccError::Corrupt { what } | MvccError::UnknownFormat { what, .. } => EngineError::Corrupt { what }.into(),
    }
}
