//! The choice of how a bucket's keys are distributed, as requests state it.
//! It is made when the bucket is created, and cannot be changed.

use nokv_spaces::Sharding;

use super::error::{KvError, Result};

/// What a request asks of a bucket's distribution.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Distribution {
    /// Whatever the bucket has; a new one is distributed by range.
    Unspecified,
    Range,
    Sharded(Sharding),
}

impl Distribution {
    /// # Errors
    /// An unknown method, or a number of shards that is out of range or has no method.
    pub(crate) fn parse(shard_by: Option<&str>, shards: Option<u32>) -> Result<Self> {
        let invalid = |error: nokv_spaces::ShardingError| KvError::Invalid(error.to_string());
        match (shard_by, shards) {
            (None, None) => Ok(Self::Unspecified),
            (Some("range"), None) => Ok(Self::Range),
            (None | Some("range"), Some(_)) => {
                Err(KvError::Invalid("shards requires a shard_by other than range, such as hash".to_owned()))
            }
            (Some(method), shards) => {
                let shards = shards.map_or(Sharding::SHARDS_DEFAULT, |shards| shards.try_into().unwrap_or(u16::MAX));
                let sharding = method.parse::<Sharding>().map_err(invalid)?.with_shards(shards);
                sharding.check().map_err(invalid)?;
                Ok(Self::Sharded(sharding))
            }
        }
    }

    /// The sharding of a new bucket.
    pub(crate) fn sharding(&self) -> Option<&Sharding> {
        if let Self::Sharded(sharding) = self { Some(sharding) } else { None }
    }

    /// # Errors
    /// [`KvError::OtherSharding`] if an existing bucket is not as requested.
    pub(crate) fn check(&self, stored: Option<&Sharding>) -> Result<()> {
        if *self == Self::Unspecified || self.sharding() == stored {
            return Ok(());
        }
        let stored = stored.map_or("range".to_owned(), |sharding| format!("{sharding}, {} shards", sharding.shards()));
        Err(KvError::OtherSharding { stored })
    }
}
