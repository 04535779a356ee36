//! Reading single keys: the newest value of one, or many as of one moment. A moment that somebody names lies in the
//! past: reading in the future would keep stores from choosing commit timestamps.

use std::collections::BTreeMap;

use bytes::Bytes;
use nokv_client::{Client, Timestamp};

use super::area::{Area, Entry};
use super::error::{KvError, Result};

/// Bytes of values that one answer has.
pub(crate) const ANSWER_BYTES_MAX: usize = 16 << 20;
/// Keys that are read at once: as many values are in memory before their size is known.
pub(super) const KEYS_AT_ONCE: usize = 64;

/// The entry of `key`: its newest, or as of `at`.
pub(crate) async fn get(client: &Client, area: &Area, key: &Bytes, at: Option<Timestamp>) -> Result<Option<Entry>> {
    let client = &area.client(client);
    let whole_key = area.key(key)?;
    if let Some(at) = at {
        check_past(client, at).await?;
        area.check_same_at(client, at).await?;
    }
    let Some(found) = client.get_with_version_at(whole_key, at.unwrap_or(Timestamp::MAX)).await? else {
        return area.confirm_absence(client).await.map(|()| None);
    };
    let now = match at {
        Some(at) => at,
        // Only an entry that ends needs a timestamp.
        None if area.ends(&found.value) => client.timestamp().await?,
        None => Timestamp::ZERO,
    };
    area.entry(key, found, now)
}

/// The entries of `keys` as of `at`; absent ones are left out.
pub(crate) async fn get_many(
    client: &Client,
    area: &Area,
    keys: &[Bytes],
    at: Timestamp,
) -> Result<BTreeMap<Bytes, Entry>> {
    let client = &area.client(client);
    area.check_same_at(client, at).await?;
    let mut entries = BTreeMap::new();
    let mut bytes = 0;
    for keys in keys.chunks(KEYS_AT_ONCE) {
        let whole_keys: Vec<_> = keys.iter().map(|key| area.key(key)).collect::<Result<_>>()?;
        for (whole_key, found) in client.batch_get_with_versions_at(whole_keys, at).await? {
            let key = area.strip(&whole_key);
            if let Some(entry) = area.entry(&key, found, at)? {
                bytes += entry.value.len();
                entries.insert(key, entry);
            }
        }
        check_answer(bytes)?;
    }
    if entries.len() < keys.len() {
        area.confirm_absence(client).await?;
    }
    Ok(entries)
}

/// Refuses a response with so many bytes of values. A key that is requested twice counts twice.
pub(crate) fn check_answer(bytes: usize) -> Result<()> {
    if bytes > ANSWER_BYTES_MAX {
        let text = format!("the values exceed the limit of {ANSWER_BYTES_MAX} bytes: request fewer keys at once");
        return Err(KvError::TooLarge(text));
    }
    Ok(())
}

/// Refuses a moment that has not come, before any store is asked for it.
pub(crate) async fn check_past(client: &Client, at: Timestamp) -> Result<()> {
    let now = client.timestamp().await?;
    if at > now {
        return Err(KvError::InFuture { at: at.0, now: now.0 });
    }
    Ok(())
}
