//! Whose keys a request is about, and how its entries are stored. Plain keys and values are the cluster's, byte by
//! byte, so that every other program sees the same; entries of a bucket may end, and have a media type.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nokv_client::{Client, ScanRange, Timestamp, Versioned};
use nokv_spaces::{AccountId, RESERVED, RESERVED_END, Type, Value, end_of, is_reserved};

use super::bucket::Bucket;
use super::buckets::read_record;
use super::error::{KvError, Result};
use crate::waits::WAITS;

/// The keys that a request is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Area {
    /// The cluster's transactional keys, without those that are NoKV's own.
    Plain,
    /// The entries of a bucket.
    Bucket(Arc<Bucket>),
}

/// A value to be written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NewValue {
    pub(crate) bytes: Bytes,
    /// In a bucket only.
    pub(crate) ttl: Option<Duration>,
    /// Instead of `ttl`, for an entry of an export.
    pub(crate) expires_at_ms: Option<u64>,
    /// In a bucket only.
    pub(crate) media_type: Option<String>,
}

/// An entry that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) value: Bytes,
    pub(crate) version: Timestamp,
    pub(crate) media_type: Option<String>,
}

impl Area {
    /// The key in the key space.
    pub(crate) fn key(&self, key: &Bytes) -> Result<Bytes> {
        match self {
            Self::Plain if is_reserved(key) => {
                Err(KvError::Invalid("keys that begin with FF 4E 4B are reserved: use another key".to_owned()))
            }
            Self::Plain => Ok(key.clone()),
            Self::Bucket(_) if key.is_empty() => {
                Err(nokv_client::Error::from(nokv_client::InvalidInput::EmptyKey).into())
            }
            Self::Bucket(bucket) => bucket.layout.key(key).map_err(|error| KvError::Invalid(error.to_string())),
        }
    }

    /// The user's key of one in the key space, which lies in a range of this area's.
    pub(crate) fn strip(&self, key: &Bytes) -> Bytes {
        match self {
            Self::Plain => key.clone(),
            Self::Bucket(bucket) => key.slice(bucket.layout.prefix_bytes().min(key.len())..),
        }
    }

    /// The account in whose part it lies.
    pub(crate) fn account(&self) -> AccountId {
        match self {
            Self::Plain => AccountId::NONE,
            Self::Bucket(bucket) => bucket.layout.space.account,
        }
    }

    /// The parts of a range of user keys that are this area's, in order; none if it is empty.
    pub(crate) fn ranges(&self, range: &ScanRange) -> Vec<ScanRange> {
        let whole = match self {
            Self::Plain => {
                let (before, behind) = (ScanRange::new([], RESERVED), ScanRange::new(RESERVED_END, []));
                vec![common(range, &before), common(range, &behind)]
            }
            Self::Bucket(_) => vec![range.clone()],
        };
        whole.into_iter().filter(|range| range.end.is_empty() || range.start < range.end).collect()
    }

    /// The bytes of a value that is written at `now`.
    pub(crate) fn encode(&self, value: &NewValue, now: Timestamp) -> Result<Bytes> {
        match self {
            Self::Plain if value.ttl.is_some() || value.expires_at_ms.is_some() => Err(KvError::Invalid(
                "a time to live is not supported for plain keys: put the entry into a bucket".to_owned(),
            )),
            Self::Plain => Ok(value.bytes.clone()),
            Self::Bucket(_) => {
                let ends_at_ms = value.ttl.map(|ttl| end_of(ttl, now)).transpose();
                let ends_at_ms =
                    ends_at_ms.map_err(|error| KvError::Invalid(error.to_string()))?.or(value.expires_at_ms);
                let media_type = value.media_type.clone();
                Ok(Value { type_: Type::Bytes, ends_at_ms, media_type, payload: value.bytes.clone() }.encode())
            }
        }
    }

    /// The entry of `key` for whoever reads at `at`; `None` if it has expired.
    pub(crate) fn entry(&self, key: &Bytes, found: Versioned, at: Timestamp) -> Result<Option<Entry>> {
        let Versioned { value, version } = found;
        if *self == Self::Plain {
            return Ok(Some(Entry { value, version, media_type: None }));
        }
        let damaged = |damage| KvError::Damaged { key: key.clone(), damage };
        let value = Value::decode(&value).map_err(damaged)?;
        if value.type_ != Type::Bytes {
            return Err(KvError::Invalid(format!(
                "key \"{}\" holds a value of another type than bytes",
                nokv_client::ShownKey::new(&key)
            )));
        }
        let is_there = !value.has_expired(at);
        Ok(is_there.then_some(Entry { value: value.payload, version, media_type: value.media_type }))
    }

    /// True if whoever writes has more to write than the entry.
    pub(crate) fn has_indexes(&self) -> bool {
        matches!(self, Self::Bucket(bucket) if !bucket.indexes.is_empty())
    }

    /// The area for a write that begins now. A request may last longer than its bucket's record is trusted, and would
    /// then miss a new index, or write into a deleted bucket.
    pub(crate) async fn current(&self, client: &Client) -> Result<Self> {
        match self {
            Self::Bucket(known) if known.read_at.elapsed() >= WAITS.trusted => {
                Ok(Self::Bucket(read_again(client, known).await?.into()))
            }
            _ => Ok(self.clone()),
        }
    }

    /// Fails if entries that a read has just missed may have gone with their bucket. A slow request outlasts the wait
    /// of a deletion, and a standby that catches up passes it in no time.
    pub(crate) async fn confirm_absence(&self, client: &Client) -> Result<()> {
        match self {
            Self::Bucket(known) if client.is_standby() || known.read_at.elapsed() >= WAITS.trusted => {
                // In a box, so that other requests pay nothing for it.
                Box::pin(read_again(client, known)).await.map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Fails if the bucket's name led to another bucket at `at`. This one would look empty then.
    pub(crate) async fn check_same_at(&self, client: &Client, at: Timestamp) -> Result<()> {
        match self {
            Self::Bucket(known) if at < known.version => {
                let then = Box::pin(known.name.space_at(client, at)).await?;
                if then.is_some_and(|space| space != known.layout.space) { Err(KvError::BucketDeleted) } else { Ok(()) }
            }
            _ => Ok(()),
        }
    }

    /// `client`, for as long as the history lasts in which the bucket was looked up.
    pub(crate) fn client(&self, client: &Client) -> Client {
        match self {
            Self::Plain => client.clone(),
            Self::Bucket(bucket) => client.pinned(&bucket.pin),
        }
    }

    /// The same, with the time that a write may take here.
    pub(crate) fn writer(&self, client: &Client) -> Client {
        match self {
            Self::Plain => client.clone(),
            Self::Bucket(_) => self.client(client).with_deadline(client.deadline().min(WAITS.write_time_max)),
        }
    }

    /// True if the bytes in the key space end at some time, so that whoever reads them has to know the time.
    pub(crate) fn ends(&self, bytes: &Bytes) -> bool {
        self.expires_at_ms(bytes).is_some()
    }

    /// When the bytes in the key space expire, if they do.
    pub(crate) fn expires_at_ms(&self, bytes: &Bytes) -> Option<u64> {
        if *self == Self::Plain { None } else { Value::decode(bytes).ok()?.ends_at_ms }
    }
}

/// The present record of a bucket, unless it was deleted.
pub(super) async fn read_again(client: &Client, known: &Bucket) -> Result<Bucket> {
    let bucket = read_record(&client.pinned(&known.pin), &known.name).await?;
    bucket.filter(|bucket| bucket.layout.space == known.layout.space).ok_or(KvError::BucketDeleted)
}

/// What two ranges have in common; it ends before it starts, or where it does, if that is nothing.
pub(crate) fn common(one: &ScanRange, other: &ScanRange) -> ScanRange {
    let end = match (one.end.is_empty(), other.end.is_empty()) {
        (true, _) => &other.end,
        (_, true) => &one.end,
        _ => (&one.end).min(&other.end),
    };
    ScanRange { start: (&one.start).max(&other.start).clone(), end: end.clone() }
}

#[cfg(test)]
mod tests {
    use nokv_spaces::{Space, SpaceId};

    use super::*;

    #[test]
    fn ranges_of_plain_keys_leave_out_what_is_nokvs_own() {
        let range = |start: &[u8], end: &[u8]| Area::Plain.ranges(&ScanRange::new(start, end));
        let all = [ScanRange::new("", RESERVED), ScanRange::new(RESERVED_END, "")];
        assert_eq!(range(b"", b""), all);
        assert_eq!(range(b"a", b"b"), [ScanRange::new("a", "b")]);
        assert_eq!(range(b"\xffNK\x01", b"\xffNK\x02"), []);
        assert_eq!(range(b"\xffNM", b""), [ScanRange::new(b"\xffNM", b"")]);
        assert_eq!(range(b"b", b"b"), []);
    }

    #[test]
    fn a_bucket_has_its_own_keys_and_nothing_beside_them() {
        let bucket = Area::Bucket(Bucket::of(Space::new(SpaceId(7)), vec![]).into());
        let (start, end) = Space::new(SpaceId(7)).prefix_range(&[]);
        let key = bucket.key(&"a".into()).unwrap();
        assert_eq!(bucket.strip(&key), "a");
        assert!(start <= key && key < end);
        assert_eq!(bucket.ranges(&ScanRange::new("b", "a")), []);
        assert!(bucket.key(&Bytes::new()).is_err());
        assert!(Area::Plain.key(&Bytes::from_static(b"\xffNK\x07")).is_err());
    }
}
