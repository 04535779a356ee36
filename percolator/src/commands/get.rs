//! Reads one key at a timestamp. A read checks the key's lock and then the read cache. A cache miss costs a bounded
//! seek in `Cf::Write`, and one more lookup if the value is stored in `Cf::Default`.

use nokv_engine::ReadView;

use crate::effects::load_lock;
use crate::versions::{find_value, locked_value};
use crate::{Found, Key, ReadPoint, Reply, Result};

/// Reads one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Get {
    /// The key.
    pub key: Key,
    /// The timestamp and isolation level of the read.
    pub read: ReadPoint,
}

impl Get {
    /// Returns the value and its commit timestamp, or `None` if the key has no value.
    ///
    /// Replies [`KeyError::Locked`](crate::KeyError::Locked) if an unfinished transaction may still change the result.
    ///
    /// # Errors
    /// See [`crate::Error`].
    pub fn execute<V: ReadView>(&self, view: &V) -> Result<Reply<Option<Found>>> {
        read_key(view, &self.key, &self.read)
    }
}

pub(crate) fn read_key<V: ReadView>(view: &V, key: &Key, read: &ReadPoint) -> Result<Reply<Option<Found>>> {
    if read.respects_locks()
        && let Some(lock) = load_lock(view, key)?
    {
        if read.reads_value_from(&lock) {
            return Ok(Ok(locked_value(view, key, lock)?));
        }
        if let Err(error) = read.check_lock(key, &lock)? {
            return Ok(Err(error));
        }
    }
    Ok(Ok(find_value(view, key, read.version)?))
}
