//! The read pool: a few threads of low priority for reads that take long, so that the request threads stay free for
//! point requests. Jobs wait in order, and a bounded number of them; one that nobody awaits any more is cancelled.
//!
//! A job never waits for anything but the disk. Who needs memory ends its job, waits, and submits another.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Instant;

use nokv_raftstore::RegionError;
use parking_lot::Mutex;
use prometheus::core::Collector;
use prometheus::{Counter, IntCounter, IntGauge};
use tokio::sync::{Semaphore, oneshot};

use crate::low_priority::give_way;

/// Reads that may wait for a thread; a further one is refused.
const WAITING_MAX: i64 = 1_024;
/// Backoff that its client is asked for.
const BACKOFF_MS: u64 = 100;
/// Added to the nice value of the threads. It leaves each about a fifth of a busy core.
const NICENESS: i32 = 5;

type Job = Box<dyn FnOnce() + Send>;

/// Runs long reads. Cheap to clone; the threads end with the last clone.
#[derive(Clone, Debug)]
pub struct ReadPool(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// A permit for each thread, held by the job that it runs.
    idle: Arc<Semaphore>,
    /// Permits for jobs that do not take turns: one fewer, so that scans always have a thread.
    unbroken: Arc<Semaphore>,
    /// `None`: jobs run on their callers' tasks.
    threads: Option<Sender<Job>>,
    metrics: Metrics,
}

/// Whether a job is the first of its read. Only that one can be refused, so that no finished work is thrown away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadStage {
    New,
    Continued,
}

/// What a running job knows of its pool.
pub(crate) struct Turn<'a> {
    /// `None` on the caller's own task.
    is_cancelled: Option<&'a dyn Fn() -> bool>,
}

impl Turn<'_> {
    /// Lets other threads of this core run, and returns whether anybody still awaits the job. A job calls it every few
    /// dozen microseconds: without that, a request thread that wakes up on this core waits for the end of the time
    /// slice, whatever the priorities.
    pub(crate) fn proceed(&self) -> bool {
        self.is_cancelled.is_none_or(|is_cancelled| {
            std::thread::yield_now();
            !is_cancelled()
        })
    }

    /// Whether the job has a thread to itself.
    pub(crate) fn has_thread(&self) -> bool {
        self.is_cancelled.is_some()
    }
}

impl Default for ReadPool {
    /// A pool without threads: each job runs on its caller's task, after other tasks had their turn.
    fn default() -> Self {
        Self::new(Semaphore::MAX_PERMITS, None)
    }
}

impl ReadPool {
    fn new(places: usize, threads: Option<Sender<Job>>) -> Self {
        let [idle, unbroken] = [places, places.saturating_sub(1).max(1)].map(|count| Arc::new(Semaphore::new(count)));
        Self(Arc::new(Shared { idle, unbroken, threads, metrics: Metrics::new() }))
    }

    /// Starts a pool of `threads`, at least one.
    ///
    /// # Errors
    /// The system gives no more threads.
    pub fn start(threads: u16) -> io::Result<Self> {
        let threads = threads.max(1);
        let (sender, jobs) = channel();
        let jobs = Arc::new(Mutex::new(jobs));
        for _ in 0..threads {
            let jobs = jobs.clone();
            std::thread::Builder::new().name("nokv-read".to_owned()).spawn(move || work(&jobs))?;
        }
        let pool = Self::new(threads.into(), Some(sender));
        pool.0.metrics.threads.set(threads.into());
        Ok(pool)
    }

    /// Runs a short `job` when a thread is idle. If the future is dropped, the job does not start, or
    /// [`Turn::proceed`] fails.
    ///
    /// # Errors
    /// [`RegionError::ServerIsBusy`] if too many reads wait.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        stage: ReadStage,
        job: impl FnOnce(&Turn<'_>) -> T + Send + 'static,
    ) -> Result<T, RegionError> {
        self.submit(stage, None, job).await
    }

    /// As [`ReadPool::run`], for a job that keeps its thread for a whole region. Such jobs leave one thread of a pool
    /// of several to the others.
    pub(crate) async fn run_unbroken<T: Send + 'static>(
        &self,
        stage: ReadStage,
        job: impl FnOnce(&Turn<'_>) -> T + Send + 'static,
    ) -> Result<T, RegionError> {
        self.submit(stage, Some(self.0.unbroken.clone()), job).await
    }

    /// Runs `job` once it has a permit of `share`, if there is one, and a thread.
    async fn submit<T: Send + 'static>(
        &self,
        stage: ReadStage,
        share: Option<Arc<Semaphore>>,
        job: impl FnOnce(&Turn<'_>) -> T + Send + 'static,
    ) -> Result<T, RegionError> {
        let Shared { idle, threads, metrics, .. } = &*self.0;
        let Some(threads) = threads else {
            tokio::task::yield_now().await;
            return Ok(job(&Turn { is_cancelled: None }));
        };
        if stage == ReadStage::New && metrics.waiting.get() >= WAITING_MAX {
            metrics.rejected.inc();
            return Err(busy(format!("the read pool is full (limit {WAITING_MAX} waiting reads); see --read-threads")));
        }
        let permits = {
            let _waiting = Waiting::new(&metrics.waiting);
            let share = match share {
                Some(share) => Some(share.acquire_owned().await),
                None => None,
            };
            (idle.clone().acquire_owned().await, share)
        };
        let (done, result) = oneshot::channel();
        let busy_seconds = metrics.busy_seconds.clone();
        // If the threads are gone, `done` is dropped with the job.
        let _ = threads.send(Box::new(move || {
            let began = Instant::now();
            let output = job(&Turn { is_cancelled: Some(&|| done.is_closed()) });
            busy_seconds.inc_by(began.elapsed().as_secs_f64());
            drop(permits);
            drop(done.send(output));
        }));
        result.await.map_err(|_| busy("a thread of the read pool has failed".to_owned()))
    }

    /// Its metrics, to be registered.
    pub fn collectors(&self) -> Vec<Box<dyn Collector>> {
        let Metrics { threads, waiting, busy_seconds, rejected } = self.0.metrics.clone();
        vec![Box::new(threads), Box::new(waiting), Box::new(busy_seconds), Box::new(rejected)]
    }
}

fn work(jobs: &Mutex<Receiver<Job>>) {
    give_way(NICENESS);
    loop {
        let Ok(job) = jobs.lock().recv() else { return };
        job();
    }
}

fn busy(reason: String) -> RegionError {
    RegionError::ServerIsBusy { reason, backoff_ms: BACKOFF_MS }
}

/// Counts a read as waiting until it is dropped.
struct Waiting<'a>(&'a IntGauge);

impl<'a> Waiting<'a> {
    fn new(waiting: &'a IntGauge) -> Self {
        waiting.inc();
        Self(waiting)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

#[derive(Clone, Debug)]
struct Metrics {
    threads: IntGauge,
    waiting: IntGauge,
    busy_seconds: Counter,
    rejected: IntCounter,
}

impl Metrics {
    fn new() -> Self {
        const VALID: &str = "constant names are valid";
        let gauge = |name, help| IntGauge::new(name, help).expect(VALID);
        let busy = Counter::new("nokv_read_pool_busy_seconds_total", "Time that read pool threads spent on reads.");
        let rejected = IntCounter::new("nokv_read_pool_rejected_total", "Reads rejected because the pool was full.");
        Self {
            threads: gauge("nokv_read_pool_threads", "Threads of the read pool."),
            waiting: gauge("nokv_read_pool_waiting", "Reads waiting for a thread of the read pool."),
            busy_seconds: busy.expect(VALID),
            rejected: rejected.expect(VALID),
        }
    }
}

#[cfg(test)]
impl ReadPool {
    /// Occupies a thread until the result is dropped.
    pub(crate) async fn occupy(&self) -> impl Sized + use<> {
        self.0.idle.clone().acquire_owned().await.unwrap()
    }

    pub(crate) fn waiting(&self) -> i64 {
        self.0.metrics.waiting.get()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::{join_all, poll_immediate};

    use super::*;

    #[tokio::test]
    async fn a_full_pool_refuses_new_reads_and_serves_the_others_in_order() {
        let pool = ReadPool::start(1).unwrap();
        let occupied = pool.occupy().await;
        let order = Arc::new(Mutex::new(Vec::new()));
        let read = |stage, number| {
            let order = order.clone();
            Box::pin(tokio::task::unconstrained(pool.run(stage, move |_| order.lock().push(number))))
        };
        let mut reads: Vec<_> = (0..WAITING_MAX).map(|number| read(ReadStage::New, number)).collect();
        reads.push(read(ReadStage::Continued, WAITING_MAX));
        for read in &mut reads {
            assert!(poll_immediate(read).await.is_none());
        }
        let refused = read(ReadStage::New, -1).await;
        assert!(matches!(&refused, Err(RegionError::ServerIsBusy { reason, .. }) if reason.contains("read pool")));
        assert_eq!(pool.0.metrics.rejected.get(), 1);

        drop(reads.remove(0));
        assert_eq!(pool.waiting(), WAITING_MAX, "a read that is given up leaves the queue");
        drop(occupied);
        assert!(join_all(reads).await.iter().all(Result::is_ok));
        assert_eq!(*order.lock(), (1..=WAITING_MAX).collect::<Vec<_>>());
        assert_eq!(pool.waiting(), 0);
    }

    #[tokio::test]
    async fn unbroken_jobs_leave_a_thread_to_scans() {
        let pool = ReadPool::start(2).unwrap();
        let endless = || Box::pin(pool.run_unbroken(ReadStage::New, |turn| while turn.proceed() {}));
        let (mut first, mut second) = (endless(), endless());
        assert!(poll_immediate(&mut first).await.is_none() && poll_immediate(&mut second).await.is_none());
        assert_eq!(pool.waiting(), 1, "the second waits although a thread is idle");
        assert_eq!(pool.run(ReadStage::New, |_| 7).await.unwrap(), 7);
    }

    #[tokio::test]
    async fn a_running_job_that_is_given_up_frees_its_thread() {
        let pool = ReadPool::start(1).unwrap();
        let (began, running) = oneshot::channel();
        let endless = pool.run(ReadStage::New, |turn| {
            began.send(()).unwrap();
            while turn.proceed() {}
        });
        tokio::select! {
            _ = endless => panic!("it was cancelled while it was awaited"),
            began = running => began.unwrap(),
        }
        let name = pool.run(ReadStage::New, |_| std::thread::current().name().map(str::to_owned)).await;
        assert_eq!(name.unwrap().as_deref(), Some("nokv-read"));
    }
}
