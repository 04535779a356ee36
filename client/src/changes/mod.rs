//! The change feed across regions: [`Client::changes`].
//!
//! The range is divided into parts, one for each region that it meets. Each part has its own subscription and resolved
//! timestamp, and subscribes again from that timestamp after any failure. The feed's is the minimum.
//!
//! | file | what |
//! | --- | --- |
//! | `event.rs` | what a feed yields |
//! | `part.rs` | one part: subscribing, splitting, retrying |
//! | `streams.rs` | one stream to each store, for all parts |
//! | `transactions.rs` | whole transactions in commit order |
//! | `position.rs`, `continuity.rs` | where a consumer stands; whether the cluster still has what it has seen |
//! | `lookup.rs` | the requests that precede an event |
//! | `named.rs` | feeds whose position the cluster stores |

mod continuity;
pub(crate) mod event;
mod lookup;
pub(crate) mod named;
mod part;
pub(crate) mod position;
mod streams;
mod transactions;

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use nokv_percolator::{Span, Timestamp};
use nokv_proto::history::Position;
use nokv_spaces::span_of_prefix;

use self::continuity::Continuity;
use self::event::ChangeEvent;
use self::lookup::{Lookup, Verdict, judge};
use self::named::NamedFeed;
use self::part::{Part, Step};
use self::position::FeedPosition;
use self::streams::Streams;
use self::transactions::Transactions;
use crate::client::Client;
use crate::error::{Error, InvalidInput, Result};
use crate::read::scan::ScanRange;
use crate::refusal::Refusal;
use crate::space::Space;

/// The most responses that share one request for the lineage.
const GATHERED_MAX: usize = 64;

/// A subscription to the committed changes of a key range; see [`Client::changes`]. Dropping it unsubscribes.
pub struct Changes {
    client: Client,
    /// The keys as the consumer names them, and as they are stored.
    range: ScanRange,
    stored: Vec<ScanRange>,
    continuity: Continuity,
    verdict: Lookup<Verdict>,
    /// The record of `space`, for the resolved timestamp that is the next event.
    record: Lookup<Bytes>,
    fails_with_history: bool,
    takes_receipts: bool,
    /// The timestamp of an invalidation that precedes all other events.
    void_at: Option<Timestamp>,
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
    /// - An uncommitted transaction holds back the resolved timestamp. If its client is gone, the node resolves its
    ///   locks within about 2 seconds if the outcome is known, and otherwise 10 seconds after the locks expire.
    /// - A node closes a subscription that lags by 64 MiB. If all subscriptions together queue 256 MiB or 5 % of the
    ///   node's memory limit, the node closes the slowest ones. The feed then subscribes again.
    /// - A feed without a name fails with `snapshot_too_old` if it falls behind the safe point.
    /// - A consumer may pause, but must not block all threads of its runtime, or the connections close.
    /// - A region remembers about its last 15 range deletions and restores. Older ones also invalidate adjacent keys.
    /// - The feed ends within a second after the permission to read the range is revoked.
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
        Changes {
            failure: is_empty.then(|| InvalidInput::EmptyRange.into()),
            ..Changes::of(self, range.clone(), vec![range], from)
        }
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
        let ranges = ranges.into_iter().map(|(start, end)| ScanRange { start, end }).collect();
        Changes {
            space: Some(self.clone()),
            ..Changes::of(&self.client, ScanRange::prefix(prefix.as_ref()), ranges, from)
        }
    }
}

impl Changes {
    /// A feed of one or more `stored` ranges that do not overlap. The end of a history invalidates `range`.
    #[doc(hidden)]
    pub fn of(client: &Client, range: ScanRange, stored: Vec<ScanRange>, from: Timestamp) -> Self {
        let mut changes = Changes {
            client: client.clone(),
            range,
            stored,
            continuity: Continuity::new(from.into()),
            verdict: Lookup::new(),
            record: Lookup::new(),
            fails_with_history: false,
            takes_receipts: true,
            void_at: None,
            parts: FuturesUnordered::new(),
            positions: BTreeSet::new(),
            resolved: from,
            ready: VecDeque::new(),
            transactions: None,
            space: None,
            failure: None,
        };
        changes.start(from.into());
        changes
    }

    /// Discards all that was received, and subscribes from `position`.
    fn start(&mut self, position: FeedPosition) {
        (self.verdict, self.record) = (Lookup::new(), Lookup::new());
        self.parts.clear();
        self.positions.clear();
        self.ready.clear();
        self.transactions.iter_mut().for_each(Transactions::clear);
        (self.resolved, self.continuity) = (position.resolved, Continuity::new(position));
        let feed = self.client.inner.feeds.fetch_add(1, Ordering::Relaxed);
        let streams = Streams::new(self.client.inner.rpc.clone(), feed);
        for range in self.stored.clone() {
            self.follow(Part::new(self.client.clone(), streams.clone(), range, position.resolved));
        }
    }

    /// Starts from the [`Changes::position`] of an earlier feed of the same keys. If the cluster has lost anything that
    /// this feed delivered, the first event is [`ChangeEvent::Invalidated`]. Call it before [`Changes::next`].
    #[must_use]
    pub fn resuming(mut self, position: FeedPosition) -> Self {
        self.start(position);
        self
    }

    /// Begins with [`ChangeEvent::Invalidated`] if the position of `feed` [may be lost](NamedFeed::may_be_lost). Call
    /// it before [`Changes::next`].
    #[must_use]
    pub fn named(self, feed: &NamedFeed) -> Self {
        Changes { void_at: feed.may_be_lost().then_some(self.resolved), ..self }
    }

    /// For a start that was given as a date: all later changes are delivered, after an invalidation if some were lost.
    ///
    /// # Errors
    /// As [`Client::lineage`].
    #[doc(hidden)]
    pub async fn since_date(mut self) -> Result<Self> {
        let (lineage, from) = (self.client.lineage().await?, self.resolved);
        if lineage.check(Position { history: 0, timestamp: from.0 }).is_err()
            || FeedPosition::from(from).is_doubtful(&lineage, true)
        {
            self.void_at = Some(self.client.timestamp().await?);
        }
        Ok(self.resuming(FeedPosition::in_history(lineage.current(), from)))
    }

    /// Checks the permission to read all keys of the feed. A subscription checks it only for one region at a time.
    ///
    /// # Errors
    /// [`Refusal::NotPermitted`]. Other failures are left to [`Changes::next`].
    #[doc(hidden)]
    pub async fn check_permission(&self) -> Result<()> {
        for range in &self.stored {
            match self.client.scan_keys_at(range.clone(), 1, self.resolved).await {
                Err(error) if matches!(error.refusal(), Some(Refusal::NotPermitted { .. })) => return Err(error),
                Err(_) => break,
                Ok(_) => {}
            }
        }
        Ok(())
    }

    /// Where to resume once the events that were returned so far are processed.
    pub fn position(&self) -> FeedPosition {
        self.continuity.position
    }

    /// Fails with `history_ended` instead of invalidating the range, and takes no receipts. For copies of a cluster,
    /// which keep their own positions and may have the better data.
    #[doc(hidden)]
    #[must_use]
    pub fn failing_with_history(self) -> Self {
        Changes { fails_with_history: true, ..self.without_receipts() }
    }

    /// For a consumer that notices old disks by receipts of its own.
    #[doc(hidden)]
    #[must_use]
    pub fn without_receipts(self) -> Self {
        Changes { takes_receipts: false, ..self }
    }

    /// Yields [`ChangeEvent::Transaction`] instead of single changes: each transaction once, in commit order, with all
    /// its changes in the range. Changes are buffered until they are resolved; the feed fails if they exceed
    /// `buffer_bytes_max`. Call it before [`Changes::next`].
    #[must_use]
    pub fn in_transactions(self, buffer_bytes_max: usize) -> Self {
        Changes { transactions: Some(Transactions::new(buffer_bytes_max)), ..self }
    }

    /// Waits for the next event. Dropping the future loses nothing: the next call continues its requests.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if a part of the range was not served within the client's deadline: call it again to keep
    /// waiting. Errors that are not [retryable](Error::is_retryable) are final, such as
    /// [`crate::Refusal::SnapshotTooOld`] when garbage collection has passed the feed's position.
    pub async fn next(&mut self) -> Result<ChangeEvent> {
        if let Some(timestamp) = self.void_at.take() {
            return Ok(ChangeEvent::Invalidated { range: self.range.clone(), timestamp });
        }
        loop {
            let has_failed = self.failure.is_some() && self.ready.is_empty();
            if !has_failed
                && self.continuity.is_due()
                && let Some(timestamp) = Box::pin(self.check_history()).await?
            {
                return Ok(ChangeEvent::Invalidated { range: self.range.clone(), timestamp });
            }
            if let Some(&ChangeEvent::Resolved(resolved)) = self.ready.front() {
                if let Some(space) = &self.space {
                    // Never from the cache: a position must not pass the drop of its space.
                    let ask = || {
                        let space = space.clone();
                        async move { space.record().await }.boxed()
                    };
                    self.record.finish(ask).await?;
                }
                self.continuity.position.resolved = resolved;
                if self.transactions.as_ref().is_some_and(|it| !it.is_complete_at(resolved)) {
                    self.ready.pop_front();
                    continue;
                }
            }
            if let Some(event) = self.ready.pop_front() {
                return Ok(event);
            }
            if let Some(failure) = self.failure.take_if(|it| it.is_retryable()).or_else(|| self.failure.clone()) {
                return Err(failure);
            }
            tokio::task::consume_budget().await;
            let first = self.parts.next().await.expect("a feed that has not failed has a part");
            self.failure = self.gather(first).err();
            if self.failure.as_ref().is_some_and(|it| !it.is_retryable()) {
                self.parts.clear();
            }
        }
    }

    /// Takes in one step, and those that are ready too if the lineage has to be read.
    fn gather(&mut self, (part, step): (Part, Result<Step>)) -> Result<()> {
        self.take(part, step)?;
        for _ in 1..if self.continuity.is_due() { GATHERED_MAX } else { 1 } {
            let Some((part, step)) = self.parts.next().now_or_never().flatten() else { break };
            self.take(part, step)?;
        }
        Ok(())
    }

    /// Returns the present if what the consumer has is void.
    async fn check_history(&mut self) -> Result<Option<Timestamp>> {
        let (client, space, continuity) = (&self.client, &self.space, &self.continuity);
        let (fails, takes_receipts) = (self.fails_with_history, self.takes_receipts);
        let ask = move || judge(client.clone(), space.clone(), continuity.clone(), fails, takes_receipts).boxed();
        let verdict = self.verdict.finish(ask).await?;
        let (lineage, horizon, void_at) = match verdict {
            Verdict::Ended { history, now } => {
                self.start(FeedPosition::in_history(history, now));
                return Ok(Some(now));
            }
            Verdict::Continues { lineage, horizon, void_at } => (lineage, horizon, void_at),
        };
        // No receipt covers what was received and not yet delivered, so the new history may lack it.
        let has_moved = !self.continuity.is_new() && ![0, lineage.current()].contains(&self.position().history);
        if has_moved && self.takes_receipts {
            self.start(self.position());
        }
        self.continuity.accept(lineage, horizon);
        Ok(void_at)
    }

    fn follow(&mut self, mut part: Part) {
        self.positions.insert(part.position());
        self.parts.push(Box::pin(async move {
            // Once the task's budget is spent, all parts that are ready would be polled in vain.
            let step = tokio::task::unconstrained(part.step()).await;
            (part, step)
        }));
    }

    /// Takes in what a part has received, and lets the part go on.
    fn take(&mut self, mut part: Part, step: Result<Step>) -> Result<()> {
        self.positions.remove(&part.position());
        let mut is_past = false;
        if let Ok(Step::Received(response, is_first)) = &step {
            // The timestamp of a range event need not be one that was allocated.
            let commits = response.events.iter().filter(|event| event.start_ts != 0).map(|event| event.commit_ts);
            let newest = commits.fold(response.resolved_ts, u64::max);
            self.continuity.received(newest, *is_first);
            is_past = part.resolve(Timestamp(response.resolved_ts), *is_first);
        }
        self.follow(part);
        let response = match step? {
            Step::Received(response, _) => response,
            Step::Split(rest) => {
                rest.into_iter().for_each(|part| self.follow(part));
                return Ok(());
            }
        };
        for event in response.events {
            let (timestamp, event) = (Timestamp(event.commit_ts), ChangeEvent::decode(event, self.space.as_ref())?);
            match &mut self.transactions {
                Some(transactions) => transactions.add(timestamp, event, is_past)?,
                None => self.ready.push_back(event),
            }
        }
        let resolved = self.positions.first().map_or(self.resolved, |(resolved, _)| *resolved);
        if resolved > self.resolved && self.transactions.as_ref().is_none_or(|it| it.may_release(resolved)) {
            self.resolved = resolved;
            self.transactions.iter_mut().for_each(|transactions| transactions.release(resolved, &mut self.ready));
            self.ready.push_back(ChangeEvent::Resolved(resolved));
        }
        if !self.ready.is_empty() && self.takes_receipts {
            self.continuity.delivering();
        }
        Ok(())
    }
}

impl fmt::Debug for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Changes").field("resolved", &self.resolved).finish_non_exhaustive()
    }
}
