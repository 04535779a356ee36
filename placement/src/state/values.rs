//! Small values that clients keep in placement with etcd's calls and as global configuration, such as how far their own
//! garbage collection is. It is no store for users' data: there is little room, on purpose.

use bytes::Bytes;
use nokv_engine::WriteBatch;

use super::records::Records;
use super::{Refusal, Reply, State};

/// The most keys.
const VALUES_MAX: usize = 1_000;
/// The most bytes of a key and its value.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// The most keys that are changed at once, as with etcd.
const CHANGES_MAX: usize = 128;
/// The most bytes that are changed at once: they are one entry of the log.
const CHANGED_BYTES_MAX: usize = 1 << 20;
/// Where the external timestamp is kept, in decimal digits.
const EXTERNAL_TIMESTAMP: &[u8] = b"external_timestamp";

impl State {
    /// The timestamp that a client has set for all, to read at it; 0 = none has.
    pub fn external_timestamp(&self) -> u64 {
        let digits = self.value(EXTERNAL_TIMESTAMP).and_then(|value| std::str::from_utf8(value).ok());
        digits.and_then(|digits| digits.parse().ok()).unwrap_or(0)
    }

    /// Clients' values whose keys begin so.
    pub fn values_under(&self, prefix: Bytes) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.values.range(prefix.clone()..).take_while(move |(key, _)| key.starts_with(&prefix))
    }

    /// Changes all of them or none; `None` = the key goes.
    pub(super) fn change_values(
        &mut self,
        changes: Vec<(Bytes, Option<Bytes>)>,
        batch: &mut WriteBatch,
    ) -> Result<Reply, Refusal> {
        let size = |(key, value): &(Bytes, Option<Bytes>)| key.len() + value.as_ref().map_or(0, Bytes::len);
        if changes.iter().any(|change| change.0.is_empty() || size(change) > VALUE_BYTES_MAX) {
            return Err(Refusal::Wrong("a key must not be empty, and together with its value must not exceed 64 KiB"));
        }
        if changes.len() > CHANGES_MAX || changes.iter().map(size).sum::<usize>() > CHANGED_BYTES_MAX {
            return Err(Refusal::Wrong("a request can change at most 128 keys, and at most 1 MiB of keys and values"));
        }
        let new = changes.iter().filter(|(key, value)| value.is_some() && !self.values.contains_key(key)).count();
        if new > 0 && self.values.len() + new > VALUES_MAX {
            return Err(Refusal::Full { what: "values", count: self.values.len() });
        }
        for (key, value) in changes {
            Records(batch).value(&key, value.as_ref());
            match value {
                Some(value) => self.values.insert(key, value),
                None => self.values.remove(&key),
            };
        }
        self.revision += 1;
        Ok(Reply::Done)
    }

    pub(super) fn set_external_timestamp(&mut self, to: u64, batch: &mut WriteBatch) -> Result<Reply, Refusal> {
        if to <= self.external_timestamp() {
            return Err(Refusal::Wrong("the external timestamp must be greater than its current value"));
        }
        let change = (Bytes::from_static(EXTERNAL_TIMESTAMP), Some(Bytes::from(to.to_string())));
        self.change_values(vec![change], batch)
    }
}
