//! The coordinator's side of the log backup: one stream for each share of the keys, and how far each has come.
//! A share whose stream ends or keeps failing goes on at another store, from where its files were last reported.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use nokv_backup::{Error, FileInfo, Storage};
use nokv_client::jobs::Backoff;
use nokv_proto::nokvpb::export_log_response::Failure;
use nokv_proto::nokvpb::{ExportLogRequest, RestoreRange};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::Leaders;
use super::log_export::{Requests, Responses, Trouble, user_ranges};
use super::log_files::Draft;

/// The file numbers of one stream.
const NUMBERS: u64 = 1_000_000_000;
/// How long a store may report errors without progress: it may be the only one that cannot reach a region's leader.
const PATIENCE: Duration = Duration::from_secs(30);
/// Errors that are further apart are not one failure. A feed reports one for each deadline of the client.
const ERROR_GAP_MAX: Duration = Duration::from_secs(30);
/// Failing shares that this node takes over, since all stores reach it. It could not keep up with many.
const ADOPTED_MAX: usize = 2;

/// The way to the stores.
pub(super) trait Uploaders: Send + Sync {
    /// A store for a share whose stream has ended so many times.
    fn substitute(&self, ranges: &[RestoreRange], failures: usize) -> Option<u64>;

    /// Starts a stream. Store 0 is this node.
    fn open(&self, store: u64, first: ExportLogRequest, rest: Requests) -> BoxFuture<'_, Result<Responses, Status>>;
}

#[derive(Clone, Copy, Default)]
struct Progress {
    resolved_ts: u64,
    uploaded_ts: u64,
    break_ts: Option<u64>,
    has_moved: bool,
}

type Update = Result<(usize, Progress, Draft), Trouble>;

/// The shares of one run. Dropping it ends their streams.
pub(super) struct Shares {
    common: Arc<Common>,
    /// One for each share: a channel wakes its receivers in random order, which the simulator cannot replay.
    flush_ts: Vec<watch::Sender<u64>>,
    leaders: Leaders,
    progress: Vec<Progress>,
    updates: mpsc::Receiver<Update>,
    tasks: JoinSet<()>,
    /// It changes only while one of the methods is awaited.
    pub(super) draft: Draft,
}

struct Common {
    uploaders: Arc<dyn Uploaders>,
    storage: Storage,
    /// The first request of the latest stream, without its share.
    request: Mutex<ExportLogRequest>,
    adoptions: Semaphore,
}

impl Shares {
    /// Continues the log after `request.from_ts`.
    pub(super) fn new(
        uploaders: Arc<dyn Uploaders>,
        storage: Storage,
        request: ExportLogRequest,
        leaders: Leaders,
    ) -> Self {
        let draft = Draft::after(request.from_ts);
        let adoptions = Semaphore::new(ADOPTED_MAX);
        Self::start(Arc::new(Common { uploaders, storage, request: Mutex::new(request), adoptions }), draft, leaders)
    }

    fn start(common: Arc<Common>, draft: Draft, leaders: Leaders) -> Self {
        let mut shares = leaders.divide(&RestoreRange::default());
        shares.retain(|_, ranges| !user_ranges(ranges).is_empty());
        let (sender, updates) = mpsc::channel(64 * shares.len());
        let begun = Progress { resolved_ts: draft.segment.to, uploaded_ts: draft.segment.to, ..Progress::default() };
        let (flush_ts, progress) = (Vec::new(), vec![begun; shares.len()]);
        let mut this = Self { common, flush_ts, leaders, progress, updates, tasks: JoinSet::new(), draft };
        for (number, (store, ranges)) in shares.into_iter().enumerate() {
            let (common, (wanted, flush_ts), updates) = (this.common.clone(), watch::channel(0), sender.clone());
            this.flush_ts.push(wanted);
            this.tasks.spawn(Share { common, number, store, ranges, progress: begun, flush_ts, updates }.run());
        }
        this
    }

    /// After a segment: divides the keys anew if a share has moved, or a quarter of the regions are led elsewhere.
    pub(super) fn rebalance(&mut self, leaders: Leaders) {
        let remote = leaders.0.iter().filter(|(start, store)| self.leaders.store_at(start) != **store).count();
        let is_uneven = remote * 4 > leaders.0.len() || self.progress.iter().any(|it| it.has_moved);
        while is_uneven && let Ok(update) = self.updates.try_recv() {
            // An error that lasts is reported again.
            if let Ok(update) = update {
                self.accept(update);
            }
        }
        // New streams would find the versions before a range deletion gone.
        if is_uneven && self.break_ts().is_none() {
            *self = Self::start(self.common.clone(), std::mem::take(&mut self.draft), leaders);
        }
    }

    fn break_ts(&self) -> Option<u64> {
        self.progress.iter().filter_map(|it| it.break_ts).chain(self.draft.break_ts()).min()
    }

    /// Waits until the next segment is due, and chooses its end. After an error, call it again.
    pub(super) async fn collect(&mut self, due: Instant) -> Result<(), Trouble> {
        while self.draft.segment.to == self.draft.segment.from {
            let resolved_ts = self.progress.iter().map(|it| it.resolved_ts).min().unwrap_or(0);
            if resolved_ts <= self.draft.segment.from || !self.updates.is_empty() {
                self.update().await?;
            } else if Instant::now() >= due || self.break_ts().is_some_and(|at| at <= resolved_ts) {
                // The backup that a break calls for starts when its segment is stored.
                self.draft.segment.to = resolved_ts;
            } else {
                timeout_at(due, self.update()).await.unwrap_or(Ok(()))?;
            }
        }
        Ok(())
    }

    /// Waits until the draft has all changes up to its end. After an error, call it again.
    pub(super) async fn flush(&mut self) -> Result<(), Trouble> {
        let to = self.draft.segment.to;
        for wanted in &self.flush_ts {
            wanted.send_if_modified(|flush_ts| std::mem::replace(flush_ts, to) != to);
        }
        while self.progress.iter().any(|it| it.uploaded_ts < to) {
            self.update().await?;
        }
        Ok(())
    }

    /// Takes in the updates that are waiting, or the next one.
    async fn update(&mut self) -> Result<(), Trouble> {
        for _ in 0..self.updates.len().max(1) {
            let ended = || Trouble(Failure::FeedEnded, "the uploads have ended".to_owned());
            let update = self.updates.recv().await.ok_or_else(ended)??;
            self.accept(update);
        }
        Ok(())
    }

    fn accept(&mut self, (number, progress, uploaded): (usize, Progress, Draft)) {
        self.progress.get_mut(number).into_iter().for_each(|it| *it = progress);
        self.draft.add(uploaded);
    }
}

/// How a stream has ended.
enum Ended {
    ByStore,
    /// It kept reporting errors.
    Stuck,
}

struct Share {
    common: Arc<Common>,
    number: usize,
    store: u64,
    ranges: Vec<RestoreRange>,
    progress: Progress,
    flush_ts: watch::Receiver<u64>,
    updates: mpsc::Sender<Update>,
}

impl Share {
    async fn run(mut self) {
        let (home, mut backoff, mut patience) = (self.store, Backoff::default(), PATIENCE);
        let (common, mut adoption) = (self.common.clone(), None);
        for failures in 0..usize::MAX {
            let began = Instant::now();
            let ended = self.follow(&mut patience).await;
            drop(adoption.take());
            match ended {
                Ok(Ended::ByStore) => {}
                Ok(Ended::Stuck) => adoption = common.adoptions.try_acquire().ok(),
                Err(trouble) => self.report(trouble).await,
            }
            backoff.reset_if_lasted(began);
            backoff.wait().await;
            self.store = if adoption.is_some() {
                0
            } else {
                common.uploaders.substitute(&self.ranges, failures).unwrap_or(home)
            };
            self.progress.has_moved = self.store != home;
        }
    }

    async fn report(&self, Trouble(failure, error): Trouble) {
        let error = if self.store == 0 { error } else { format!("{error} (store {})", self.store) };
        drop(self.updates.send(Err(Trouble(failure, error))).await);
    }

    /// Runs one stream. `patience` doubles when it runs out, because the next store uploads the same changes again.
    async fn follow(&mut self, patience: &mut Duration) -> Result<Ended, Trouble> {
        let first = {
            let mut request = self.common.request.lock();
            request.file_number += NUMBERS;
            let (flush_ts, from_ts) = (*self.flush_ts.borrow_and_update(), self.progress.uploaded_ts);
            ExportLogRequest { flush_ts, from_ts, ranges: self.ranges.clone(), ..request.clone() }
        };
        let rest = stream::unfold(self.flush_ts.clone(), |mut wanted| async move {
            wanted.changed().await.ok()?;
            let flush_ts = *wanted.borrow_and_update();
            Some((ExportLogRequest { flush_ts, ..ExportLogRequest::default() }, wanted))
        });
        // The connection keeps a call open for as long as its requests go on.
        let (_open, closed) = tokio::sync::oneshot::channel::<()>();
        let mut responses = self.common.uploaders.open(self.store, first, rest.take_until(closed).boxed()).await?;
        // The times of the first and the last error.
        let mut failing = None::<(Instant, Instant)>;
        while let Some(response) = responses.next().await.transpose()? {
            let uploaded = Draft::decode(&response.uploaded).map_err(|error| Status::internal(error.to_string()))?;
            for file in &uploaded.segment.files {
                self.find(file).await?;
            }
            if response.resolved_ts > self.progress.resolved_ts {
                failing = None;
            }
            if response.uploaded_ts > self.progress.uploaded_ts {
                *patience = PATIENCE;
            }
            self.progress.uploaded_ts = self.progress.uploaded_ts.max(response.uploaded_ts);
            self.progress.resolved_ts = self.progress.uploaded_ts.max(response.resolved_ts);
            self.progress.break_ts = response.break_ts;
            drop(self.updates.send(Ok((self.number, self.progress, uploaded))).await);
            if !response.error.is_empty() {
                self.report(Trouble(response.failure(), response.error)).await;
                let now = Instant::now();
                let since = failing.filter(|(_, last)| now - *last < ERROR_GAP_MAX).map_or(now, |(first, _)| first);
                if self.store != 0 && now - since >= *patience {
                    *patience = patience.saturating_mul(2);
                    return Ok(Ended::Stuck);
                }
                failing = Some((since, now));
            }
        }
        Ok(Ended::ByStore)
    }

    /// The store may have written to a copy of the location, which has the task's marker too.
    async fn find(&self, file: &FileInfo) -> Result<(), Trouble> {
        let mut backoff = Backoff::default();
        while let Err(error) = self.common.storage.target.find(&file.name).await {
            if !error.is_retryable() {
                return Err(Error::Refused(format!("{error}; check that the location is mounted on every node")).into());
            }
            drop(self.updates.send(Err(error.into())).await);
            backoff.wait().await;
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "log_shares_tests.rs"]
mod tests;
