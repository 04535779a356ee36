//! Runs a step on key ranges, several parts at once. The ranges are divided where regions are believed to end, and each
//! part goes on by keys until it is done, so splits and merges need no pause.

use std::collections::{BTreeMap, VecDeque};
use std::future::ready;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
pub use nokv_proto::nokvpb::ReplicationRange as KeyRange;

/// What a step has found, and the key at which its part goes on, if it does.
type Stepped<T, E> = Result<(T, Option<Bytes>), E>;
type Running<'a, T, E> = BoxFuture<'a, (KeyRange, Stepped<T, E>)>;
type Step<'a, T, E> = Box<dyn Fn(KeyRange, bool) -> Running<'a, T, E> + Send + 'a>;
type Divide<'a, E> = Box<dyn Fn(Bytes) -> BoxFuture<'a, Result<Option<Bytes>, E>> + Send + 'a>;

/// A walk over sorted, disjoint ranges, in which an empty end means no upper limit. Steps run only while it is awaited.
pub struct Walk<'a, T, E> {
    waiting: VecDeque<KeyRange>,
    /// The rest of each part that has a running step, by its start.
    begun: BTreeMap<Bytes, KeyRange>,
    running: FuturesUnordered<Running<'a, T, E>>,
    at_once: usize,
    step: Step<'a, T, E>,
    divide: Divide<'a, E>,
}

impl<'a, T: 'a, E: Send + 'a> Walk<'a, T, E> {
    /// `step` works on the beginning of what is left of a part. Its flag is true for the part's first step.
    pub fn new<F>(ranges: Vec<KeyRange>, at_once: usize, step: impl Fn(KeyRange, bool) -> F + Send + 'a) -> Self
    where
        F: Future<Output = Stepped<T, E>> + Send + 'a,
    {
        Self {
            waiting: ranges.into(),
            begun: BTreeMap::new(),
            running: FuturesUnordered::new(),
            at_once: at_once.max(1),
            step: Box::new(move |part, is_first| step(part.clone(), is_first).map(|it| (part, it)).boxed()),
            divide: Box::new(|_| ready(Ok(None)).boxed()),
        }
    }

    /// Divides the ranges: `divide` returns the end of the part that starts at a key. Otherwise each is one part.
    #[must_use]
    pub fn divided_by<F>(self, divide: impl Fn(Bytes) -> F + Send + 'a) -> Self
    where
        F: Future<Output = Result<Option<Bytes>, E>> + Send + 'a,
    {
        Self { divide: Box::new(move |start| divide(start).boxed()), ..self }
    }

    /// The result of the next step that ends; `None` when all keys are done. After an error, drop the walk.
    pub async fn next(&mut self) -> Result<Option<T>, E> {
        while self.running.len() < self.at_once
            && let Some(mut part) = self.waiting.pop_front()
        {
            let bound = (self.divide)(part.start_key.clone());
            if let Some(rest) = rest_of(&part, bound.await?.filter(|bound| *bound > part.start_key)) {
                part.end_key = rest.start_key.clone();
                self.waiting.push_front(rest);
            }
            self.begin(part, true);
        }
        let Some((part, stepped)) = self.running.next().await else { return Ok(None) };
        let (found, resume_key) = stepped?;
        self.begun.remove(&part.start_key);
        if let Some(rest) = rest_of(&part, resume_key) {
            self.begin(rest, false);
        }
        Ok(Some(found))
    }

    /// Runs all steps.
    pub async fn run(mut self) -> Result<(), E> {
        while self.next().await?.is_some() {}
        Ok(())
    }

    /// Runs all steps, and combines their results.
    pub async fn fold(mut self, mut total: T, add: impl Fn(T, T) -> T) -> Result<T, E> {
        while let Some(found) = self.next().await? {
            total = add(total, found);
        }
        Ok(total)
    }

    /// The ranges from which another walk resumes this one.
    pub fn left(&self) -> Vec<KeyRange> {
        self.begun.values().chain(&self.waiting).cloned().collect()
    }

    fn begin(&mut self, part: KeyRange, is_first: bool) {
        self.begun.insert(part.start_key.clone(), part.clone());
        self.running.push((self.step)(part, is_first));
    }
}

fn rest_of(part: &KeyRange, from: Option<Bytes>) -> Option<KeyRange> {
    let start_key = from.filter(|from| part.end_key.is_empty() || *from < part.end_key)?;
    Some(KeyRange { start_key, end_key: part.end_key.clone() })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Over keys of one byte. Regions are believed to have 40 keys, and have `size`.
    fn walk(ranges: Vec<KeyRange>, size: u8) -> Walk<'static, Vec<u8>, ()> {
        let first = |key: &Bytes| key.first().copied().unwrap_or(0);
        let behind = |key: u8, size: u8| (key - key % size).checked_add(size).map(|end| Bytes::from(vec![end]));
        let step = move |part: KeyRange, _| async move {
            let start = first(&part.start_key);
            tokio::time::sleep(Duration::from_millis(u64::from(start % 7))).await;
            let is_within = |key: &u8| key / size == start / size && part.end_key.first().is_none_or(|end| key < end);
            Ok(((start..=u8::MAX).filter(is_within).collect(), behind(start, size)))
        };
        Walk::new(ranges, 3, step).divided_by(move |start| ready(Ok(behind(first(&start), 40))))
    }

    #[tokio::test(start_paused = true)]
    async fn every_key_is_visited_once_across_splits_merges_and_a_resumption() {
        for (size, steps) in [9, 40, 100].into_iter().flat_map(|size| (0..40).map(move |steps| (size, steps))) {
            let (mut first, mut keys) = (walk(vec![KeyRange::default()], size), Vec::new());
            for _ in 0..steps {
                keys.extend(first.next().await.unwrap().unwrap_or_default());
                assert!(first.running.len() <= 3);
            }
            let mut keys = walk(first.left(), 25).fold(keys, |all, more| [all, more].concat()).await.unwrap();
            keys.sort_unstable();
            assert!(keys.into_iter().eq(0..=u8::MAX), "regions of {size}, resumed after {steps} steps");
        }
    }
}
