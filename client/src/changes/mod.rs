//! The change feed across regions: [`Client::changes`].
//!
//! The range is divided into parts, one for each region that it meets. Each part has its own stream and resolved
//! timestamp, and subscribes again from that timestamp after any failure. The feed's is the minimum.
//!
//! | file | what |
//! | --- | --- |
//! | `event.rs` | what a feed yields |
//! | `part.rs` | the stream of one part: subscribing, splitting, retrying |
//! | `transactions.rs` | whole transactions in commit order |
//! | `named.rs` | feeds whose position the cluster stores |

pub(crate) mod event;
pub(crate) mod named;
mod part;
mod transactions;

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use nokv_percolator::{Span, Timestamp};
use nokv_spaces::span_of_prefix;

use self::event::ChangeEvent;
use self::part::{Part, Step};
use self::transactions::Transactions;
use crate::client::Client;
use crate::error::{Error, InvalidInput, Result};
use crate::read::scan::ScanRange;
use crate::space::Space;

/// A subscription to the committed changes of a key range; see [`Client::changes`]. Dropping it unsubscribes.
pub struct Changes {
    parts: FuturesUnordered<BoxFuture<'static, (Part, Result<Step>)>>,
    /// The resolved timestamp and the first key of each part.
    positions: BTreeSet<(Timestamp, Bytes)>,
    resolved: Timestamp,
    ready: VecDeque<ChangeEvent>,
    transactions: Option<Transactions>,
    space: Option<Space>,
    failure: Option<Error>,
}

impl Client {
    /// Subscribes to the changes in `range` that commit after `from`. Nothing is sent before the first
    /// [`Changes::next`]. It requires the permission to read the range, and cluster version 0.3.
    ///
    /// Every change is delivered at least once, and the first deliveries of one key are in commit order. After
    /// [`ChangeEvent::Resolved`], no change at or below its timestamp follows: resume from there.
    ///
    /// ```no_run
    /// # async fn example(client: nokv_client::Client) -> nokv_client::Result<()> {
    /// use nokv_client::{ChangeEvent, ScanRange};
    ///
    /// let mut changes = client.changes(ScanRange::prefix("orders/"), client.timestamp().await?);
    /// loop {
    ///     if let ChangeEvent::Change(change) = changes.next().await? {
    ///         println!("{:?} = {:?} at {}", change.key, change.value, change.commit_ts);
    ///     }
    /// }
    /// # }
    /// ```
    pub fn changes(&self, range: ScanRange, from: Timestamp) -> Changes {
        let is_empty = !range.end.is_empty() && range.end <= range.start;
        Changes { failure: is_empty.then(|| InvalidInput::EmptyRange.into()), ..Changes::of(self, [range], from) }
    }
}

impl Space {
    /// Like [`Client::changes`], for the entries whose keys begin with `prefix`, with the keys and values that were
    /// put. An expired entry is reported as deleted when it is swept. The feed fails with
    /// [`crate::Refusal::SpaceDropped`] after the space is dropped.
    pub fn changes(&self, prefix: impl AsRef<[u8]>, from: Timestamp) -> Changes {
        let Span { start, end } = span_of_prefix(prefix.as_ref());
        // The shards of a whole space adjoin, and need no more streams than they have regions.
        let whole = start.is_empty().then(|| vec![self.layout.space.prefix_range(&[])]);
        let ranges = whole.unwrap_or_else(|| self.layout.ranges(&start, &end));
        let ranges = ranges.into_iter().map(|(start, end)| ScanRange { start, end });
        Changes { space: Some(self.clone()), ..Changes::of(&self.client, ranges, from) }
    }
}

impl Changes {
    /// A feed of one or more ranges that do not overlap.
    fn of(client: &Client, ranges: impl IntoIterator<Item = ScanRange>, from: Timestamp) -> Self {
        let mut changes = Changes {
            parts: FuturesUnordered::new(),
            positions: BTreeSet::new(),
            resolved: from,
            ready: VecDeque::new(),
            transactions: None,
            space: None,
            failure: None,
        };
        let feed = client.inner.feeds.fetch_add(1, Ordering::Relaxed);
        ranges.into_iter().for_each(|range| changes.follow(Part::new(client.clone(), feed, range, from)));
        changes
    }

    /// Yields [`ChangeEvent::Transaction`] instead of single changes: each transaction once, in commit order, with all
    /// its changes in the range. Changes are buffered until they are resolved; the feed fails if they exceed
    /// `buffer_bytes_max`. Call it before [`Changes::next`].
    #[must_use]
    pub fn in_transactions(self, buffer_bytes_max: usize) -> Self {
        Changes { transactions: Some(Transactions::new(buffer_bytes_max)), ..self }
    }

    /// Waits for the next event. Dropping the future loses nothing.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if a part of the range was not served within the client's deadline: call it again to keep
    /// waiting. Errors that are not [retryable](Error::is_retryable) are final, such as
    /// [`crate::Refusal::SnapshotTooOld`] when garbage collection has passed the feed's position.
    pub async fn next(&mut self) -> Result<ChangeEvent> {
        loop {
            if let (Some(space), Some(ChangeEvent::Resolved(_))) = (&self.space, self.ready.front()) {
                space.check().await?;
            }
            if let Some(event) = self.ready.pop_front() {
                return Ok(event);
            }
            if let Some(failure) = &self.failure {
                return Err(failure.clone());
            }
            let (part, step) = self.parts.next().await.expect("a feed that has not failed has a part");
            match self.take(part, step) {
                Err(error) if error.is_retryable() => return Err(error),
                Err(error) => {
                    self.parts.clear();
                    self.failure = Some(error);
                }
                Ok(()) => {}
            }
        }
    }

    fn follow(&mut self, mut part: Part) {
        self.positions.insert(part.position());
        self.parts.push(Box::pin(async move {
            let step = part.step().await;
            (part, step)
        }));
    }

    /// Takes in what a part has received, and lets the part go on.
    fn take(&mut self, mut part: Part, step: Result<Step>) -> Result<()> {
        self.positions.remove(&part.position());
        if let Ok(Step::Received(response)) = &step {
            part.resolve(Timestamp(response.resolved_ts));
        }
        self.follow(part);
        let response = match step? {
            Step::Received(response) => response,
            Step::Split(rest) => {
                self.follow(*rest);
                return Ok(());
            }
        };
        for event in response.events {
            let (timestamp, event) = (Timestamp(event.commit_ts), ChangeEvent::decode(event, self.space.as_ref())?);
            match &mut self.transactions {
                Some(transactions) => transactions.add(timestamp, event)?,
                None => self.ready.push_back(event),
            }
        }
        let resolved = self.positions.first().map_or(self.resolved, |(resolved, _)| *resolved);
        if resolved > self.resolved {
            self.resolved = resolved;
            self.transactions.iter_mut().for_each(|transactions| transactions.release(resolved, &mut self.ready));
            self.ready.push_back(ChangeEvent::Resolved(resolved));
        }
        Ok(())
    }
}

impl fmt::Debug for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Changes").field("resolved", &self.resolved).finish_non_exhaustive()
    }
}
