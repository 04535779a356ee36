//! The two forms of log entry `07`, and the record that keeps a region's last result.
//! `docs/design/on-disk.md` shows their bytes.

use bytes::{Buf, BufMut};
use nokv_proto::metapb::RegionEpoch;
use nokv_transport::PeerId;

use crate::entry::KIND_DIGEST;

const STEP_DIGEST: u8 = 0;
const STEP_RESULT: u8 = 1;
const RECORD_VERSION: u8 = 1;

/// A log entry of the consistency check. It changes no user data.
#[derive(Clone, Debug, PartialEq)]
pub enum DigestEntry {
    /// Every replica takes a read view at this entry, to be hashed.
    Digest {
        /// Unique among the entries of its term.
        number: u64,
        /// Also verify that every commit record has its value.
        verifies_values: bool,
    },
    /// Every replica stores the result of a check.
    Result(CheckResult),
}

/// The result of a region's last check.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CheckResult {
    /// Index of the `Digest` entry.
    pub index: u64,
    /// The region's epoch at that index.
    pub epoch: RegionEpoch,
    /// Time of the check, in milliseconds since the Unix epoch.
    pub checked_at_ms: u64,
    /// The replicas differ, and no majority agrees.
    pub lacks_majority: bool,
    /// The peers that differ from the majority.
    pub minority: Vec<PeerId>,
}

impl DigestEntry {
    /// The data of the log entry.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Digest { number, verifies_values } => {
                [&[KIND_DIGEST, STEP_DIGEST][..], &number.to_le_bytes(), &[u8::from(*verifies_values)]].concat()
            }
            Self::Result(result) => [&[KIND_DIGEST, STEP_RESULT][..], &result.encode()].concat(),
        }
    }

    /// `None` if `data` is another kind of entry, or invalid.
    pub fn decode(data: &[u8]) -> Option<Self> {
        match data {
            [KIND_DIGEST, STEP_DIGEST, number @ .., flag @ (0 | 1)] => {
                Some(Self::Digest { number: u64::from_le_bytes(number.try_into().ok()?), verifies_values: *flag == 1 })
            }
            [KIND_DIGEST, STEP_RESULT, record @ ..] => CheckResult::decode(record).map(Self::Result),
            _ => None,
        }
    }
}

impl CheckResult {
    /// True if the replicas differed.
    pub fn has_failed(&self) -> bool {
        self.lacks_majority || !self.minority.is_empty()
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut record = vec![RECORD_VERSION, u8::from(self.lacks_majority)];
        let numbers = [self.index, self.epoch.version, self.epoch.conf_ver, self.checked_at_ms];
        numbers.into_iter().chain(self.minority.iter().map(|peer| peer.0)).for_each(|it| record.put_u64_le(it));
        record
    }

    pub(super) fn decode(record: &[u8]) -> Option<Self> {
        let (&[RECORD_VERSION, flag @ (0 | 1)], mut rest) = record.split_first_chunk()? else { return None };
        let mut next = || rest.try_get_u64_le().ok();
        let (index, version, conf_ver, checked_at_ms) = (next()?, next()?, next()?, next()?);
        let minority = std::iter::from_fn(next).map(PeerId).collect();
        let epoch = RegionEpoch { version, conf_ver };
        rest.is_empty().then_some(Self { index, epoch, checked_at_ms, lacks_majority: flag == 1, minority })
    }
}
