//! What a rejoin discards, and how it is saved: the last change of each key, with the value that it replaced.
//! The cluster is fenced and its locks are resolved first, so the changes are those of whole transactions.

use std::io;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use nokv_client::{Pair, Timestamp};
use nokv_proto::nokvpb::StandbyChange;
use nokv_proto::nokvpb::standby_step_request::Subject;
use nokv_spaces::{ExportDecoder, ExportEncoder, ExportError};

use crate::error::{Error, Result, refuse};
use crate::metadata;
use crate::names::{self, Names, Shown};
use crate::site::Side;

/// Stores accept larger values than an export does. Those are saved in several parts.
const PART_BYTES: usize = ExportEncoder::VALUE_BYTES_MAX;

/// The last change of a key on a former primary. Keys and values are in their stored form.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Discarded {
    /// The key.
    pub key: Bytes,
    /// Its last value; `None` if it was deleted.
    pub value: Option<Bytes>,
    /// Its value when the clusters were last equal.
    pub before: Option<Bytes>,
    /// `before` is `None`, but garbage collection may have removed a value. Such a change is not replayed.
    pub is_before_unknown: bool,
    /// Has a replay treat the key as new if a cluster can no longer show that it is. It is not saved.
    pub is_assumed_new: bool,
    /// The commit timestamp of the change.
    pub timestamp: Timestamp,
    /// True for a user, role, token or keyspace instead of a key. `before` is then the promoted cluster's value.
    pub is_metadata: bool,
    /// The directory records of its account and space.
    pub(crate) names: Vec<Pair>,
    pub(crate) origin: Origin,
}

/// The rejoin that has saved a change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Origin {
    /// The ids of the former primary and of the promoted cluster.
    pub(crate) clusters: [u64; 2],
    /// The timestamp of [`Discarded::before`].
    pub(crate) since: u64,
    /// No change after this timestamp was replicated.
    pub(crate) shared: u64,
}

impl Origin {
    fn encode(self) -> Vec<u8> {
        let Origin { clusters: [old, new], since, shared } = self;
        [old, new, since, shared].map(u64::to_be_bytes).concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let [old, new, since, shared] =
            <[[u8; 8]; 4]>::try_from(bytes.as_chunks::<8>().0).ok()?.map(u64::from_be_bytes);
        Some(Origin { clusters: [old, new], since, shared })
    }
}

/// Where [`crate::Link::rejoin_saving`] saves changes.
pub trait Archive: Send + Sync {
    /// Begins an attempt, and forgets the changes of an unfinished one.
    fn begin(&self) -> io::Result<()>;
    /// Adds a change. Those of keys come first, in key order.
    fn add(&self, change: Discarded) -> io::Result<()>;
    /// Makes the changes durable, and verifies them. Afterwards they are removed from the cluster.
    fn finish(&self) -> io::Result<()>;
}

impl Archive for Mutex<Vec<Discarded>> {
    fn begin(&self) -> io::Result<()> {
        self.lock().unwrap_or_else(PoisonError::into_inner).clear();
        Ok(())
    }

    fn add(&self, change: Discarded) -> io::Result<()> {
        self.lock().unwrap_or_else(PoisonError::into_inner).push(change);
        Ok(())
    }

    fn finish(&self) -> io::Result<()> {
        Ok(())
    }
}

impl Discarded {
    /// The change as its user knows it.
    pub fn shown(&self) -> Shown {
        names::show(self)
    }

    /// Its fields and directory records as the pairs of an export, which has a checksum.
    ///
    /// # Errors
    /// A directory record is larger than a cluster accepts.
    pub fn encode(&self) -> Result<Vec<u8>, ExportError> {
        let (mut out, timestamp) = (Vec::new(), self.timestamp.0.to_be_bytes());
        let mut export = ExportEncoder::begin(&mut out);
        export.add(b"k", &self.key, &mut out)?;
        export.add(b"t", &timestamp, &mut out)?;
        export.add(b"o", &self.origin.encode(), &mut out)?;
        if self.is_before_unknown {
            export.add(b"u", b"", &mut out)?;
        }
        if self.is_metadata {
            export.add(b"m", b"", &mut out)?;
        }
        self.value.iter().flat_map(parts_of).try_for_each(|part| export.add(b"v", &part, &mut out))?;
        self.before.iter().flat_map(parts_of).try_for_each(|part| export.add(b"b", &part, &mut out))?;
        self.names.iter().try_for_each(|(key, record)| export.add(key, record, &mut out))?;
        export.finish(&mut out);
        Ok(out)
    }

    /// The reverse of [`Discarded::encode`]; `None` if `bytes` are damaged.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut export, mut change) = (ExportDecoder::default(), Discarded::default());
        export.push(bytes);
        while let Some((field, value)) = export.next_pair().ok()? {
            match field {
                b"k" => change.key = Bytes::copy_from_slice(value),
                b"t" => change.timestamp = Timestamp(u64::from_be_bytes(value.try_into().ok()?)),
                b"m" => change.is_metadata = true,
                b"o" => change.origin = Origin::decode(value)?,
                b"u" => change.is_before_unknown = true,
                b"v" => change.value = Some(joined(change.value.take(), value)),
                b"b" => change.before = Some(joined(change.before.take(), value)),
                key => change.names.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))),
            }
        }
        (change.encode().ok()? == bytes).then_some(change)
    }
}

/// An empty value has one part.
fn parts_of(value: &Bytes) -> Vec<Bytes> {
    let starts = (0..value.len().max(1)).step_by(PART_BYTES);
    starts.map(|start| value.slice(start..value.len().min(start + PART_BYTES))).collect()
}

fn joined(earlier: Option<Bytes>, part: &[u8]) -> Bytes {
    let mut value = Vec::from(earlier.unwrap_or_default());
    value.extend_from_slice(part);
    value.into()
}

/// Fences `old`, and saves its changes after `since`.
pub(crate) async fn save(
    old: &mut Side<'_>,
    new: &Side<'_>,
    (since, shared): (u64, u64),
    archive: &dyn Archive,
) -> Result<()> {
    let (site, origin) = (old.site, Origin { clusters: [old.cluster_id, new.cluster_id], since, shared });
    if !old.has_histories() {
        return refuse(format!("saving the changes of {old} needs cluster version 0.4"));
    }
    let failed = |error| Error::Refused(format!("failed to save the changes of {}: {error}", site.name()));
    archive.begin().map_err(failed)?;
    old.fence().await?;
    site.client().resolve_locks_of_primaries(&[Bytes::new()]).await.map_err(|error| site.error(error))?;
    let (mut request, mut names) = (old.inspection(Subject::Changes, since), Names::new(site));
    let value_of = |change: StandbyChange| (!change.delete).then_some(change.value);
    loop {
        let page = old.step_once(&request).await?;
        // Another command has lifted the fence, or has begun to trim.
        if page.epoch > old.record.epoch {
            return Err(Error::Superseded);
        }
        for (change, previous) in page.changes.into_iter().zip(page.previous) {
            let (key, timestamp) = (change.key.clone(), Timestamp(change.commit_ts));
            let (names, value, before) = (names.of(&key).await?, value_of(change), value_of(previous));
            let is_before_unknown = before.is_none() && (1..page.safe_point.max(old.safe_point)).contains(&since);
            let change = Discarded { key, value, before, timestamp, names, origin, ..Discarded::default() };
            archive.add(Discarded { is_before_unknown, ..change }).map_err(failed)?;
        }
        let Some(next) = page.resume_key else { break };
        request.start_key = next;
    }
    // Last, because a fence does not stop these changes.
    let changes = metadata::unreplicated(old, new, since).await?;
    changes
        .into_iter()
        .try_for_each(|change| archive.add(Discarded { origin, ..change }))
        .and_then(|()| archive.finish())
        .map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_read_back_exactly_or_not_at_all() {
        for (value, before) in [(Some(Bytes::new()), None), (None, Some("old".into()))] {
            let names = vec![("name".into(), "record".into())];
            let change = Discarded {
                key: "key".into(),
                is_metadata: value.is_none(),
                is_before_unknown: before.is_none(),
                is_assumed_new: false,
                value,
                before,
                timestamp: Timestamp(7),
                names,
                origin: Origin { clusters: [1, 2], since: 3, shared: 4 },
            };
            let bytes = change.encode().unwrap();
            assert_eq!(Discarded::decode(&bytes), Some(change));
            for bit in 0..bytes.len() * 8 {
                let mut damaged = bytes.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert_eq!([Discarded::decode(&damaged), Discarded::decode(&bytes[..bit / 8])], [None, None]);
            }
        }
    }
}
