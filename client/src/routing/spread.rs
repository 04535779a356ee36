//! Runs one operation on many keys. The keys are split into batches by region and size, and the batches are sent
//! concurrently. A batch that must be retried is split again, because the regions may have changed.

use std::future::Future;

use futures_util::stream::{FuturesUnordered, StreamExt};

use super::budget::Budget;
use super::region_cache::contains;
use super::router::Route;
use crate::client::Client;
use crate::error::Result;

/// An item that is routed to a region by its key.
pub(crate) trait Located {
    /// The memcomparable-encoded key.
    fn encoded(&self) -> &[u8];
    /// The number of bytes that the item adds to a request.
    fn bytes(&self) -> usize;
}

/// Items of one region, for one request.
#[derive(Debug)]
pub(crate) struct Batch<T> {
    pub(crate) route: Route,
    pub(crate) items: Vec<T>,
    pub(crate) budget: Budget,
}

/// Outcome of a batch.
#[derive(Debug)]
pub(crate) enum Step<T> {
    /// The store has responded.
    Done,
    /// The items must be routed and sent again.
    Again(Vec<T>, Budget),
}

/// What happens to the other batches when one batch fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnError {
    /// The other batches are cancelled. Requests in flight may still be executed.
    Stop,
    /// The other batches continue, and the first error is returned at the end.
    GoOn,
}

impl Client {
    /// Splits `items` into batches and runs `send` on them concurrently, until every batch is done.
    ///
    /// # Errors
    /// The first error of any batch.
    pub(crate) async fn spread<T, F, S>(&self, items: Vec<T>, budget: &Budget, on_error: OnError, send: F) -> Result<()>
    where
        T: Located,
        F: Fn(Batch<T>) -> S,
        S: Future<Output = Result<Step<T>>>,
    {
        let mut waiting = Vec::new();
        let mut outcome = Ok(());
        self.batch(items, budget, &mut waiting).await?;
        // A single batch bypasses `FuturesUnordered`, which would cost three allocations and an extra wake-up.
        while waiting.len() == 1
            && let Some(batch) = waiting.pop()
        {
            let Step::Again(items, budget) = Box::pin(send(batch)).await? else { return Ok(()) };
            self.batch(items, &budget, &mut waiting).await?;
        }
        let mut in_flight = FuturesUnordered::new();
        loop {
            while in_flight.len() < self.inner.options.concurrency.max(1) {
                let Some(batch) = waiting.pop() else { break };
                in_flight.push(self.batches_after(Box::pin(send(batch))));
            }
            match in_flight.next().await {
                None => return outcome,
                Some(Ok(batches)) => waiting.extend(batches),
                Some(Err(error)) if on_error == OnError::Stop => return Err(error),
                Some(Err(error)) => outcome = outcome.and(Err(error)),
            }
        }
    }

    /// Awaits a batch, and returns the batches that must be sent again. Splitting may wait for a lookup that another
    /// batch has begun, so the other batches must be polled in the meantime.
    async fn batches_after<T, S>(&self, sent: S) -> Result<Vec<Batch<T>>>
    where
        T: Located,
        S: Future<Output = Result<Step<T>>>,
    {
        let mut batches = Vec::new();
        let Step::Again(items, budget) = sent.await? else { return Ok(batches) };
        self.batch(items, &budget, &mut batches).await?;
        Ok(batches)
    }

    /// Splits `items` into batches that each fit one region and one request. The batches are appended in reverse key
    /// order, so that `pop` returns them in key order.
    async fn batch<T: Located>(&self, mut items: Vec<T>, budget: &Budget, batches: &mut Vec<Batch<T>>) -> Result<()> {
        let options = &self.inner.options;
        items.sort_by(|a, b| a.encoded().cmp(b.encoded()));
        let mut items = items.into_iter().peekable();
        let mut new = Vec::new();
        while let Some(first) = items.next() {
            let mut budget = budget.clone();
            let route = self.inner.router.locate(first.encoded(), &mut budget).await?;
            let mut bytes = first.bytes();
            let mut batch = vec![first];
            while let Some(next) = items.next_if(|next| {
                batch.len() < options.batch_keys_max
                    && bytes + next.bytes() <= options.batch_bytes_max
                    && contains(&route.region, next.encoded())
            }) {
                bytes += next.bytes();
                batch.push(next);
            }
            new.push(Batch { route, items: batch, budget });
        }
        batches.extend(new.into_iter().rev());
        Ok(())
    }
}
