//! Where the raw keys of a request are kept. Clients of API V2 look for a key's region by the encoded key, and there it
//! is kept in clusters that say so from their beginning on (`Region::encodes_raw_v2`).
//!
//! Older clusters keep these keys, and compare them with regions' bounds, as they are. Both agree as long as no region
//! ends among the keys that are asked for (and no region is split there by itself: see [`crate::auto_split`]). Where
//! they do not, the request is refused: "not found" would be wrong, and "ask another region" would be in vain.

use bytes::Bytes;
use nokv_engine::{Engine, ShownKey};
use nokv_percolator::Key;
use nokv_proto::kvrpcpb::{ApiVersion, Context};
use nokv_proto::metapb::Region;
use nokv_raftstore::RegionExt as _;
use nokv_transport::RegionId;
use tonic::Status;

use super::context::encoded_bound;
use super::region_error::KeySpace;
use crate::executor::{Executor, RawSpace};

/// How the raw keys of a request are understood.
#[derive(Clone, Debug)]
pub(crate) struct RawKeys {
    /// Where they are kept.
    pub(crate) space: RawSpace,
    /// In an older cluster: the region of a request of API V2.
    region: Option<Region>,
}

impl RawKeys {
    pub(crate) fn of<E: Engine>(executor: &Executor<E>, context: Option<&Context>) -> Self {
        let plain = |region| Self { space: RawSpace::Plain, region };
        let Some(context) = context.filter(|context| context.api_version() == ApiVersion::V2) else {
            return plain(None);
        };
        let here = executor.raftstore().region(RegionId(context.region_id));
        let Some(region) = here.map(|status| status.state.region.clone()).filter(|region| !region.encodes_raw_v2)
        else {
            // If the region is not here, the executor says so.
            return Self { space: RawSpace::Encoded, region: None };
        };
        // Who does not know the region as it is gets the error from whoever serves it.
        let is_known = context.region_epoch.is_none_or(|epoch| epoch.version == region.epoch().version);
        plain(is_known.then(|| Region::clone(&region)))
    }

    /// Where a key is kept.
    ///
    /// # Errors
    /// In an older cluster, if the key belongs to another region when encoded.
    pub(crate) fn key(&self, key: Bytes) -> Result<Bytes, Status> {
        match &self.region {
            Some(region) if holds(region, &key) != holds(region, Key::encode(&key).as_encoded()) => {
                Err(refused(region))
            }
            _ => Ok(self.space.kept(key)),
        }
    }

    /// Where many are.
    ///
    /// # Errors
    /// As [`RawKeys::key`].
    pub(crate) fn keys(&self, keys: impl IntoIterator<Item = Bytes>) -> Result<Vec<Bytes>, Status> {
        keys.into_iter().map(|key| self.key(key)).collect()
    }

    /// The bounds between which a range is kept; an empty one is none.
    ///
    /// # Errors
    /// In an older cluster, if the region ends, or begins, within the range.
    pub(crate) fn range(&self, lower: Bytes, upper: Bytes) -> Result<(Bytes, Bytes), Status> {
        if self.space == RawSpace::Encoded {
            return Ok((encoded_bound(&lower), encoded_bound(&upper)));
        }
        let Some(region) = &self.region else { return Ok((lower, upper)) };
        let begins_before = region.start_key <= lower && region.start_key <= encoded_bound(&lower);
        let reaches =
            |end: &Bytes| region.end_key.is_empty() || (!end.is_empty() && end.as_ref() <= region.end_key.as_ref());
        let is_whole = begins_before && reaches(&upper) && reaches(&encoded_bound(&upper));
        if is_whole { Ok((lower, upper)) } else { Err(refused(region)) }
    }

    /// Refuses a time to live where none is served: a key that does not end when it should is a wrong answer later.
    ///
    /// # Errors
    /// What the caller can do instead.
    pub(crate) fn check_ttl(&self, ttl: u64) -> Result<(), Status> {
        if ttl == 0 || self.space == RawSpace::Encoded {
            return Ok(());
        }
        let text = match self.region {
            None => "ttl is supported only for raw keys of API V2; use API V2, or omit ttl",
            Some(_) => "ttl is not supported in this cluster, which was created by an older version; omit it",
        };
        Err(Status::invalid_argument(text))
    }
}

impl From<RawSpace> for KeySpace {
    fn from(space: RawSpace) -> Self {
        match space {
            RawSpace::Plain => KeySpace::Raw,
            RawSpace::Encoded => KeySpace::Transactional,
        }
    }
}

fn holds(region: &Region, key: &[u8]) -> bool {
    region.check_key(key).is_ok()
}

fn refused(region: &Region) -> Status {
    Status::failed_precondition(format!(
        "region {} ({:?} to {:?}) has a boundary inside this range of API V2 raw keys, which a cluster created by an \
         older version does not support: merge it with its neighbour (nokv region merge), or use API V1 for raw keys",
        region.id,
        ShownKey::new(&region.start_key),
        ShownKey::new(&region.end_key)
    ))
}
