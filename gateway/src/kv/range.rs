//! Keys in order, a page at a time, all pages as of one moment. A page ends at its limit, or when it has enough bytes:
//! values differ in size by a factor of a million.

use bytes::Bytes;
use nokv_client::{Client, ScanRange, Timestamp, Versioned};

use super::area::{Area, Entry};
use super::error::{KvError, Result};

/// Entries on a page.
pub(crate) const LIMIT_MAX: usize = 10_000;
/// Bytes of keys and values after which a page ends.
pub(super) const PAGE_BYTES: usize = 4 << 20;
/// Entries that are read at once: few to begin with, since each may have megabytes, and twice as many while they are
/// small.
const ROWS_AT_FIRST: usize = 32;
const ROWS_MAX: usize = 512;
const SMALL_BYTES: usize = 1 << 20;

/// What is to be listed.
#[derive(Clone, Debug)]
pub(crate) struct Listing {
    pub(crate) range: ScanRange,
    /// The last key of the page before.
    pub(crate) after: Option<Bytes>,
    pub(crate) limit: usize,
    pub(crate) reverse: bool,
    pub(crate) keys_only: bool,
}

/// A page of it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Page {
    /// Keys, with their values unless only keys were asked for.
    pub(crate) items: Vec<(Bytes, Option<Bytes>)>,
    /// There may be more behind the last key.
    pub(crate) has_more: bool,
}

impl Listing {
    /// What is left behind the last key of the page before.
    fn rest(&self) -> ScanRange {
        let ScanRange { mut start, mut end } = self.range.clone();
        match &self.after {
            Some(after) if self.reverse => end = if end.is_empty() { after.clone() } else { end.min(after.clone()) },
            Some(after) => start = start.max(behind(after)),
            None => {}
        }
        ScanRange { start, end }
    }
}

/// The next page of `listing` as of `at`.
pub(crate) async fn page(client: &Client, area: &Area, listing: &Listing, at: Timestamp) -> Result<Page> {
    let client = &area.client(client);
    area.check_same_at(client, at).await?;
    let mut ranges = area.ranges(&listing.rest());
    if listing.reverse {
        ranges.reverse();
    }
    let mut page = Page::default();
    let (mut bytes, mut expired, mut rows_at_once) = (0, 0, ROWS_AT_FIRST);
    for mut range in ranges {
        loop {
            // One more than are wanted shows that there are more. Expired entries come in runs.
            let wanted = (listing.limit + 1 - page.items.len() + expired).min(rows_at_once);
            let rows = match rows(client, area, listing, &range, wanted, at).await {
                Err(KvError::TooLarge(_)) if wanted > 1 => {
                    rows_at_once = wanted.div_ceil(8);
                    continue;
                }
                rows => rows?,
            };
            let Some((last, _)) = rows.last() else { break };
            let (last, is_last) = (area.strip(last), rows.len() < wanted);
            match listing.reverse {
                true => range.end = last,
                false => range.start = behind(&last),
            }
            for (whole_key, value) in rows {
                let key = area.strip(&whole_key);
                let value = match value {
                    None => None,
                    // Scans name no versions.
                    Some(value) => match area.entry(&key, Versioned { value, version: Timestamp::ZERO }, at)? {
                        Some(Entry { value, .. }) => (!listing.keys_only).then_some(value),
                        None => {
                            expired += 1;
                            continue;
                        }
                    },
                };
                if page.items.len() == listing.limit || bytes >= PAGE_BYTES {
                    page.has_more = true;
                    return area.confirm_absence(client).await.map(|()| page);
                }
                bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
                page.items.push((key, value));
            }
            if bytes < SMALL_BYTES {
                rows_at_once = (rows_at_once * 2).min(ROWS_MAX);
            }
            if is_last || range.end == range.start {
                break;
            }
        }
    }
    area.confirm_absence(client).await.map(|()| page)
}

/// The rows of a range of user keys as they are stored. Whether an entry of a bucket has expired is in its value.
async fn rows(
    client: &Client,
    area: &Area,
    listing: &Listing,
    range: &ScanRange,
    wanted: usize,
    at: Timestamp,
) -> Result<Vec<(Bytes, Option<Bytes>)>> {
    let range = range.clone();
    if let Area::Bucket(bucket) = area {
        let pairs = client.scan_layout_at(&bucket.layout, range, wanted, listing.reverse, false, at).await?;
        return Ok(pairs.into_iter().map(|(key, value)| (key, Some(value))).collect());
    }
    if listing.keys_only {
        let keys = match listing.reverse {
            true => client.scan_keys_reverse_at(range, wanted, at).await?,
            false => client.scan_keys_at(range, wanted, at).await?,
        };
        return Ok(keys.into_iter().map(|key| (key, None)).collect());
    }
    let pairs = match listing.reverse {
        true => client.scan_reverse_at(range, wanted, at).await?,
        false => client.scan_at(range, wanted, at).await?,
    };
    Ok(pairs.into_iter().map(|(key, value)| (key, Some(value))).collect())
}

/// The first key behind `key`.
pub(crate) fn behind(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}
