//! Hashes a replica's view in short steps, off the request threads, with pauses that keep the store's rate limit.
//! The hash does not depend on the size of the steps.

use std::sync::Arc;
use std::time::Duration;

use nokv_engine::{Cf, Cursor as _, Engine, Error, KeyRange, ReadView};
use nokv_percolator::{Key, WriteKind, WriteRecord};
use nokv_proto::metapb::Region;
use nokv_proto::nokvpb::ReplicaDigest;
use nokv_proto::nokvpb::replica_digest::State;
use nokv_raftstore::digests::DigestPoint;
use parking_lot::Mutex;
use slog::error;
use xxhash_rust::xxh3::Xxh3;

use super::Checker;

/// Bytes that each record costs in addition to its size, so that small records are limited too.
pub(super) const RECORD_COST_BYTES: u64 = 64;

/// The state of one view's hash.
struct Hasher<V> {
    view: Arc<V>,
    region: Region,
    verifies_values: bool,
    hash: Xxh3,
    totals: ReplicaDigest,
}

impl<E: Engine> Checker<E> {
    pub(super) async fn hash(&self, point: &DigestPoint, view: Arc<E::View>) -> ReplicaDigest {
        let hasher = Arc::new(Mutex::new(Hasher::new(view, Region::clone(&point.region), point.verifies_values)));
        let (state, error) = match self.hash_all(&hasher, &point.region.start_key).await {
            Ok(()) => (State::Done, String::new()),
            Err(cause) => {
                error!(self.log, "consistency check failed to read a replica";
                       "region" => point.region.id, "error" => %cause);
                match cause {
                    Error::CorruptFile(text) => (State::Unreadable, text),
                    Error::Corrupt { what } => (State::Unreadable, format!("corrupt {what}")),
                    // An I/O error, such as the limit of open files, says nothing about the data.
                    _ => (State::Unknown, cause.to_string()),
                }
            }
        };
        let Hasher { hash, totals, .. } = &*hasher.lock();
        ReplicaDigest { state: state.into(), index: point.index, digest: hash.digest(), error, ..totals.clone() }
    }

    async fn hash_all(&self, hasher: &Arc<Mutex<Hasher<E::View>>>, first: &[u8]) -> Result<(), Error> {
        for cf in Cf::DATA {
            let mut next = Some(first.to_vec());
            while let Some(start) = next {
                let (shared, step_bytes) = (hasher.clone(), self.options.step_bytes);
                let bytes_before = hasher.lock().totals.bytes;
                let step = crate::blocking::run(move || shared.lock().step(cf, &start, step_bytes));
                let cost;
                (cost, next) = step.await.unwrap_or(Err(Error::Closed))?;
                self.metrics.bytes.inc_by(hasher.lock().totals.bytes - bytes_before);
                self.pause(cost).await;
            }
        }
        Ok(())
    }

    /// Keeps the rate limit after a step that has read `cost` bytes.
    pub(super) async fn pause(&self, cost: u64) {
        match (cost * 1_000_000).checked_div(self.options.bytes_per_s) {
            Some(micros @ 1..) => tokio::time::sleep(Duration::from_micros(micros)).await,
            _ => tokio::task::yield_now().await,
        }
    }
}

impl<V: ReadView> Hasher<V> {
    fn new(view: Arc<V>, region: Region, verifies_values: bool) -> Self {
        Self { view, region, verifies_values, hash: Xxh3::new(), totals: ReplicaDigest::default() }
    }

    /// Hashes about `cost_max` bytes from `start` on. Returns their cost, and the next key if there is one.
    fn step(&mut self, cf: Cf, start: &[u8], cost_max: u64) -> Result<(u64, Option<Vec<u8>>), Error> {
        let mut cursor = self.view.walk(cf, KeyRange::new(start, &self.region.end_key))?;
        cursor.seek_to_first()?;
        let mut cost = 0;
        while let Some((key, value)) = cursor.item() {
            if cost >= cost_max.max(1) {
                return Ok((cost, Some(key.to_vec())));
            }
            for part in [&[cf as u8], key, value] {
                self.hash.update(&(part.len() as u64).to_le_bytes());
                self.hash.update(part);
            }
            let bytes = (key.len() + value.len()) as u64;
            (self.totals.records, self.totals.bytes) = (self.totals.records + 1, self.totals.bytes + bytes);
            cost += bytes + RECORD_COST_BYTES;
            if cf == Cf::Write && self.verifies_values {
                match large_value_bytes(self.view.as_ref(), key, value)? {
                    Some(bytes) => cost += bytes,
                    None => self.totals.missing_values += 1,
                }
            }
            cursor.next()?;
        }
        Ok((cost, None))
    }
}

/// The size of the value that a write record refers to; `None` if the value is missing or the record invalid.
pub(super) fn large_value_bytes(view: &impl ReadView, key: &[u8], record: &[u8]) -> Result<Option<u64>, Error> {
    let (Ok((key, _)), Ok(record)) = (Key::split_ts(key), WriteRecord::decode(record)) else { return Ok(None) };
    if record.kind != WriteKind::Put || record.short_value.is_some() {
        return Ok(Some(0));
    }
    let value_key = Key::from_encoded(key.to_vec()).append_ts(record.start_ts);
    Ok(view.get(Cf::Default, &value_key)?.map(|value| value.len() as u64))
}

#[cfg(test)]
mod tests {
    use nokv_engine::{MemoryEngine, WriteBatch};
    use nokv_percolator::Timestamp;

    use super::*;

    fn hash(records: &[(Cf, Vec<u8>, Vec<u8>)], step_bytes: u64) -> (u64, u64) {
        let (engine, mut batch) = (MemoryEngine::new(), WriteBatch::new());
        records.iter().for_each(|(cf, key, value)| batch.put(*cf, key, value));
        engine.write(&batch, false).unwrap();
        let mut hasher = Hasher::new(Arc::new(engine.view()), Region::default(), true);
        for cf in Cf::DATA {
            let mut next = Some(Vec::new());
            while let Some(start) = next {
                next = hasher.step(cf, &start, step_bytes).unwrap().1;
            }
        }
        (hasher.hash.digest(), hasher.totals.missing_values)
    }

    #[test]
    fn every_byte_changes_the_hash_and_a_missing_value_is_counted() {
        let at = |key: &[u8], ts| Key::encode(key).append_ts(Timestamp(ts));
        let commit = |short_value| WriteRecord::commit(WriteKind::Put, Timestamp(5), short_value).encode();
        let records = vec![
            (Cf::Default, at(b"large", 5), vec![7; 300]),
            (Cf::Write, at(b"large", 6), commit(None)),
            (Cf::Write, at(b"empty", 6), commit(Some(b""))),
            (Cf::Lock, b"l".to_vec(), b"lock".to_vec()),
            (Cf::Raw, b"r".to_vec(), b"raw".to_vec()),
            (Cf::RawV2, b"r".to_vec(), b"raw".to_vec()),
        ];
        let (intact, missing) = hash(&records, u64::MAX);
        assert_eq!((missing, hash(&records, 1)), (0, (intact, 0)));
        for (number, (_, _, value)) in records.iter().enumerate() {
            for byte in 0..value.len() {
                let mut changed = records.clone();
                changed[number].2[byte] ^= 1;
                assert_ne!(hash(&changed, 100).0, intact);
            }
        }
        assert_eq!(hash(&records[1..], 100).1, 1);
    }
}
