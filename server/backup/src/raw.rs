//! Raw keys in a chain. They have no versions, so an incremental backup has either all raw keys of a part's range, or
//! none if their digest is unchanged. The name of the part's file says which:
//!
//! ```text
//!   …-raw-DIGEST    in an incremental backup: it has all raw keys of the range, perhaps none
//!   …-sum-DIGEST    the same in a full backup, where files without this ending have all raw keys too
//! ```

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::catalog::READS_MAX;
use crate::run::run_folder;
use crate::{Chain, Extension, Manifest, Part, Record, Result, Storage, manifest_name};

const IN_INCREMENT: &str = "-raw";
const IN_FULL: &str = "-sum";

/// A digest of raw records in key order, with their expiry. 0 if there are none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RawDigest(pub u64);

impl RawDigest {
    /// That of no content. It stands for files of release 0.3, which have no digest.
    const UNKNOWN: Self = Self(1);

    /// Adds the next record.
    pub fn add(&mut self, record: &Record) {
        let fields: [&[u8]; 4] =
            [&[record.kind as u8], &record.key, &record.value, &record.expires_at_ms.to_le_bytes()];
        self.0 = fields.iter().fold(self.0, |seed, field| xxh3_64_with_seed(field, seed)).max(Self::UNKNOWN.0 + 1);
    }

    /// The ending of the name of a file that has these records.
    pub fn suffix(self, is_incremental: bool) -> String {
        format!("{}-{:016x}", if is_incremental { IN_INCREMENT } else { IN_FULL }, self.0)
    }

    fn in_name(name: &str, mark: &str) -> Option<Self> {
        let (_, digest) = name.rsplit_once('-').filter(|(rest, _)| rest.ends_with(mark))?;
        u64::from_str_radix(digest, 16).ok().map(Self)
    }
}

/// True if the file `name` replaces the raw keys of earlier backups.
pub(crate) fn is_replacement(name: &str) -> bool {
    RawDigest::in_name(name, IN_INCREMENT).is_some()
}

/// The same for the file of `part`.
pub(crate) fn replaces_raw(part: &Part) -> bool {
    part.file.as_ref().is_some_and(|file| is_replacement(&file.name))
}

impl Chain {
    /// Divides the key space by the files that have its raw keys: the start of each range, and the digest of its whole
    /// file. If the keys in any part of the range have that digest, they are the file's, and need no copy.
    #[doc(hidden)]
    pub fn raw_digests(&self) -> BTreeMap<Vec<u8>, RawDigest> {
        let mut digests = BTreeMap::from([(Vec::new(), RawDigest::default())]);
        for piece in self.pieces().into_iter().filter(|piece| piece.raw) {
            let named = [IN_INCREMENT, IN_FULL].into_iter().find_map(|mark| RawDigest::in_name(&piece.file.name, mark));
            digests.insert(piece.start, named.unwrap_or(RawDigest::UNKNOWN));
            digests.entry(piece.end).or_default();
        }
        digests
    }
}

#[doc(hidden)]
impl Storage {
    /// True if the unfinished backup `id` compares raw keys.
    pub async fn compares_raw(&self, id: u64) -> Result<bool> {
        Ok(self.extension_in(&format!("{}/plan", run_folder(id))).await?.compares_raw)
    }

    /// The newest backup of `chain` that has read the raw keys.
    pub async fn raw_timestamp(&self, chain: &Chain) -> Result<u64> {
        for manifest in chain.manifests.iter().rev() {
            if manifest.parent == 0 || self.extension(manifest.timestamp).await?.compares_raw {
                return Ok(manifest.timestamp);
            }
        }
        Ok(0)
    }

    /// Those of the backups `ids` that are incremental and have not read the raw keys. Damaged ones are skipped.
    pub async fn without_raw_keys(&self, ids: &[u64]) -> Result<Vec<u64>> {
        let mut found = Vec::new();
        for chunk in ids.chunks(READS_MAX) {
            let lacks = try_join_all(Vec::from_iter(chunk.iter().map(|&id| self.lacks_raw_keys(id)))).await?;
            found.extend(chunk.iter().zip(lacks).filter_map(|(&id, lacks)| lacks.then_some(id)));
        }
        Ok(found)
    }

    async fn lacks_raw_keys(&self, id: u64) -> Result<bool> {
        match self.read(&manifest_name(id)).await {
            Ok(payload) => Ok(Extension::decode(payload.clone()).is_ok_and(|it| !it.compares_raw)
                && Manifest::decode(payload).is_ok_and(|it| it.parent != 0)),
            Err(error) if error.is_retryable() => Err(error),
            Err(_) => Ok(false),
        }
    }
}
