//! Replay records: what was answered to a request that may come again. A request and its record are written in one
//! transaction, so whoever finds the record knows that the request was executed, and once only.

use bytes::Bytes;
use nokv_percolator::Timestamp;

use crate::space::{AccountId, Kind, Space, SpaceId};
use crate::value::Value;
use crate::{Damage, Result};

/// Version of the records.
const VERSION: u8 = 1;
const RECORD: &str = "idempotency record";
const FOREIGN: Damage = Damage::Foreign { what: RECORD };

/// A request that was executed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replay {
    /// Of the whole request: another one under the same key is a mistake of its sender's.
    pub fingerprint: u128,
    /// What was answered, as its writer encodes it.
    pub answer: Bytes,
}

impl Replay {
    /// The range of all records of a part: the first key, and the first one behind.
    pub fn all(account: AccountId) -> (Bytes, Bytes) {
        let first = Space { account, kind: Kind::Replay, id: SpaceId(0) };
        let behind = Space { kind: Kind::Index, ..first };
        (first.key(&[]), behind.key(&[]))
    }

    /// The key of the record for an idempotency key of an account.
    pub fn key(account: AccountId, idempotency_key: &[u8]) -> Bytes {
        Space { account, kind: Kind::Replay, id: SpaceId(0) }.key(idempotency_key)
    }

    /// The record, which ends at a moment in milliseconds.
    pub fn encode(&self, ends_at_ms: u64) -> Bytes {
        let payload = [&[VERSION][..], &self.fingerprint.to_be_bytes(), &self.answer].concat();
        Value::bytes(payload.into(), Some(ends_at_ms)).encode()
    }

    /// The record for whoever reads it at `at`; `None` if it has ended.
    ///
    /// # Errors
    /// [`Damage`].
    pub fn read(record: &Bytes, at: Timestamp) -> Result<Option<Self>> {
        let Some((payload, _)) = Value::read(record, at)? else { return Ok(None) };
        let (version, rest) = payload.split_first().ok_or(FOREIGN)?;
        if *version != VERSION {
            return Err(Damage::Newer { what: RECORD, byte: *version });
        }
        let (fingerprint, answer) = rest.split_first_chunk().ok_or(FOREIGN)?;
        let answer = payload.slice(payload.len() - answer.len()..);
        Ok(Some(Self { fingerprint: u128::from_be_bytes(*fingerprint), answer }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_read_until_it_ends_and_lies_among_its_own() {
        let replay = Replay { fingerprint: 7 << 100, answer: "done".into() };
        let record = replay.encode(1_000);
        assert_eq!(Replay::read(&record, Timestamp::compose(999, 0)), Ok(Some(replay)));
        assert_eq!(Replay::read(&record, Timestamp::compose(1_000, 0)), Ok(None));
        for account in [0, 1, u32::MAX].map(AccountId) {
            let (start, end) = Replay::all(account);
            let key = Replay::key(account, b"\xffpay-7");
            assert!(start <= key && key < end && Space::all_entries(account).1 <= start);
        }
    }

    #[test]
    fn foreign_bytes_are_refused() {
        let early = Timestamp::compose(1, 0);
        let value = |payload: &'static [u8]| Value::bytes(payload.into(), None).encode();
        assert_eq!(Replay::read(&value(b""), early), Err(FOREIGN));
        assert_eq!(Replay::read(&value(b"\x01short"), early), Err(FOREIGN));
        assert!(matches!(Replay::read(&value(b"\x02"), early), Err(Damage::Newer { byte: 2, .. })));
        assert!(Replay::read(&"text".into(), early).is_err());
    }
}
