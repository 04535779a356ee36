//! Ranges as streams of messages, all as of one moment. Clients take messages of 4 MiB unless they ask for more, so a
//! page of large values comes as several.

use std::collections::VecDeque;

use bytes::Bytes;
use nokv_client::{Client, ScanRange, Timestamp};
use nokv_proto::gateway::{Pair, ScanKeysRequest, ScanKeysResponse};
use tonic::Status;

use super::status::status;
use crate::kv::area::Area;
use crate::kv::error::KvError;
use crate::kv::hold::Hold;
use crate::kv::range::{Listing, page};
use crate::limits::budget::Budget;

/// Keys on a page, and bytes after which a message ends.
const PAGE_KEYS: usize = 1_000;
const MESSAGE_BYTES: usize = 1 << 20;

/// What is left of a range.
pub(super) struct Scan {
    client: Client,
    area: Area,
    listing: Listing,
    at: Timestamp,
    left: u64,
    is_done: bool,
    hold: Hold,
    /// Messages of the last page.
    ready: VecDeque<ScanKeysResponse>,
}

impl Scan {
    /// # Errors
    /// `INVALID_ARGUMENT` for a moment that has not come, and a range that ends before it starts.
    pub(super) async fn begin(client: Client, area: Area, asked: ScanKeysRequest) -> Result<Self, Status> {
        let ScanKeysRequest { start, end, limit, reverse, keys_only, at, .. } = asked;
        let now = client.timestamp().await.map_err(|error| status(error.into()))?;
        if Timestamp(at) > now {
            return Err(status(KvError::InFuture { at, now: now.0 }));
        }
        if !end.is_empty() && start > end {
            return Err(Status::invalid_argument("the range ends before it starts"));
        }
        let at = if at == 0 { now } else { Timestamp(at) };
        let hold = Hold::new(client.clone(), at, now);
        let listing = Listing { range: ScanRange { start, end }, after: None, limit: PAGE_KEYS, reverse, keys_only };
        let left = if limit == 0 { u64::MAX } else { limit };
        Ok(Self { client, area, listing, at, left, is_done: false, hold, ready: VecDeque::new() })
    }

    /// The next message, and what is left then.
    pub(super) async fn next(mut self) -> Result<Option<(ScanKeysResponse, Self)>, Status> {
        if self.ready.is_empty() && !self.is_done {
            self.read_page().await?;
        }
        Ok(self.ready.pop_front().map(|message| (message, self)))
    }

    async fn read_page(&mut self) -> Result<(), Status> {
        if self.listing.after.is_some() {
            self.hold.renew().await;
        }
        self.listing.limit = usize::try_from(self.left).unwrap_or(usize::MAX).min(PAGE_KEYS);
        let page = Budget::new().run(page(&self.client, &self.area, &self.listing, self.at)).await.map_err(status)?;
        self.left -= page.items.len() as u64;
        self.is_done = !page.has_more || self.left == 0;
        if self.is_done {
            self.hold.end().await;
        }
        self.listing.after = page.items.last().map(|(key, _)| key.clone());
        self.ready = messages(page.items, self.at);
        Ok(())
    }
}

/// A page as messages; one at least, which says the version.
fn messages(items: Vec<(Bytes, Option<Bytes>)>, at: Timestamp) -> VecDeque<ScanKeysResponse> {
    let mut messages = VecDeque::from([ScanKeysResponse { pairs: Vec::new(), at: at.0 }]);
    let mut bytes = 0;
    for (key, value) in items {
        let value = value.unwrap_or_default();
        if bytes > 0 && bytes + key.len() + value.len() > MESSAGE_BYTES {
            messages.push_back(ScanKeysResponse { pairs: Vec::new(), at: at.0 });
            bytes = 0;
        }
        bytes += key.len() + value.len();
        messages
            .back_mut()
            .into_iter()
            .for_each(|message| message.pairs.push(Pair { key: key.clone(), value: value.clone() }));
    }
    messages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_values_come_in_several_messages_and_none_is_lost() {
        let value = |bytes: usize| Some(Bytes::from(vec![7; bytes]));
        let items: Vec<_> = [3, 4 << 20, 700_000, 700_000, 5, 0]
            .into_iter()
            .enumerate()
            .map(|(at, bytes)| (Bytes::from(at.to_string()), value(bytes)))
            .collect();
        let messages = messages(items.clone(), Timestamp(9));
        let pairs = |message: &ScanKeysResponse| message.pairs.len();
        assert_eq!(messages.iter().map(pairs).collect::<Vec<_>>(), [1, 1, 1, 3]);
        let keys = messages.into_iter().flat_map(|message| message.pairs).map(|pair| pair.key);
        assert!(keys.eq(items.into_iter().map(|(key, _)| key)));
        assert_eq!(super::messages(vec![], Timestamp(9)), [ScanKeysResponse { pairs: vec![], at: 9 }]);
    }
}
