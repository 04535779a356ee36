//! The threads of one directory. A call on a hung mount cannot be interrupted, so its caller leaves it behind.
//! Each call has a thread that is never joined. Few run at once, and one for each file, so a hung file takes only one.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::pin::pin;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use futures_util::future::{Either, select};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, oneshot};

const THREADS_MAX: usize = 8;
/// Calls that run or wait for a thread.
const CALLS_MAX: usize = 256;
/// A call fails after this many seconds without progress.
const STALL_S: u32 = 15;

#[derive(Debug)]
pub(crate) struct Threads {
    state: Mutex<State>,
    calls: Semaphore,
    /// Notified when a thread has ended or stalled.
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// For each file that has a thread, the seconds since its last progress.
    idle_s: BTreeMap<String, u32>,
    has_clock: bool,
}

/// Reports progress. It fails once the caller has gone.
pub(crate) type Progress<'a> = &'a dyn Fn() -> io::Result<()>;

/// The right to a thread for one file.
struct Turn(Arc<Threads>, String);

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.state.lock().idle_s.remove(&self.1);
        self.0.changed.notify_waiters();
    }
}

fn stalled() -> io::Error {
    io::Error::new(ErrorKind::TimedOut, format!("no response for {STALL_S} seconds; check that the mount works"))
}

impl Threads {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { state: Mutex::default(), calls: Semaphore::new(CALLS_MAX), changed: Notify::new() })
    }

    /// Runs `operation` on the file `name`. If this is dropped while it waits for a thread, the operation never runs.
    pub(crate) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        name: &str,
        operation: impl FnOnce(Progress<'_>) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let _call = self.calls.try_acquire().map_err(|_| io::Error::other("too many requests are waiting"))?;
        let turn = self.until(|state| self.take_turn(state, name).transpose()).await?;
        let (sender, result) = oneshot::channel();
        thread::Builder::new().name("backup-io".to_owned()).spawn(move || {
            let progress = || {
                turn.0.state.lock().idle_s.insert(turn.1.clone(), 0);
                if sender.is_closed() { Err(io::Error::other("the request was cancelled")) } else { Ok(()) }
            };
            let result = progress().and_then(|()| operation(&progress));
            drop(turn);
            drop(sender.send(result));
        })?;
        let stall = pin!(self.until(|state| (state.idle_s.get(name) >= Some(&STALL_S)).then(stalled)));
        match select(result, stall).await {
            Either::Left((result, _)) => result.map_err(io::Error::other)?,
            Either::Right((error, _)) => Err(error),
        }
    }

    async fn until<T>(&self, look: impl Fn(&mut State) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(found) = look(&mut self.state.lock()) {
                return found;
            }
            changed.await;
        }
    }

    /// `None` if the call has to wait, and an error if all that it would wait for have stalled.
    fn take_turn(self: &Arc<Self>, state: &mut State, name: &str) -> io::Result<Option<Turn>> {
        let any = state.idle_s.values().min().filter(|_| state.idle_s.len() >= THREADS_MAX);
        if let Some(&idle_s) = state.idle_s.get(name).or(any) {
            return if idle_s < STALL_S { Ok(None) } else { Err(stalled()) };
        }
        if !state.has_clock {
            // The caller's runtime may have no timers.
            let threads = self.clone();
            thread::Builder::new().name("backup-clock".to_owned()).spawn(move || {
                loop {
                    thread::sleep(Duration::from_secs(1));
                    if !threads.tick(1) {
                        break;
                    }
                }
            })?;
            state.has_clock = true;
        }
        state.idle_s.insert(name.to_owned(), 0);
        Ok(Some(Turn(self.clone(), name.to_owned())))
    }

    /// Lets time pass. False if no call is running, which ends the clock.
    fn tick(&self, seconds: u32) -> bool {
        let mut state = self.state.lock();
        state.idle_s.values_mut().for_each(|idle_s| *idle_s = idle_s.saturating_add(seconds));
        state.has_clock = !state.idle_s.is_empty();
        self.changed.notify_waiters();
        state.has_clock
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt as _;
    use futures_util::future::BoxFuture;

    use super::*;

    fn without_clock() -> Arc<Threads> {
        let threads = Threads::new();
        threads.state.lock().has_clock = true;
        threads
    }

    /// A call that has begun. It makes a step for each message, and reports whether it may go on.
    type Stepped<'a> = (BoxFuture<'a, io::Result<()>>, mpsc::Sender<()>, mpsc::Receiver<bool>);

    fn begin<'a>(threads: &'a Arc<Threads>, name: &'a str) -> Stepped<'a> {
        let ((step, steps), (report, reports)) = (mpsc::channel(), mpsc::channel());
        let call = threads.run(name, move |progress| {
            steps.iter().try_for_each(|()| report.send(progress().is_ok())).map_err(io::Error::other)
        });
        let mut call = call.boxed();
        assert!((&mut call).now_or_never().is_none());
        step.send(()).unwrap();
        assert!(reports.recv().unwrap());
        (call, step, reports)
    }

    #[tokio::test]
    async fn a_call_fails_only_without_progress_and_then_stops_at_its_next_step() {
        let threads = without_clock();
        let (mut call, step, reports) = begin(&threads, "slow");
        for _ in 0..3 {
            threads.tick(STALL_S - 1);
            assert!((&mut call).now_or_never().is_none());
            step.send(()).unwrap();
            assert!(reports.recv().unwrap());
        }
        threads.tick(STALL_S);
        assert_eq!(call.await.unwrap_err().kind(), ErrorKind::TimedOut);
        assert_eq!(threads.run("slow", |_| Ok(())).await.unwrap_err().kind(), ErrorKind::TimedOut);
        threads.run("other", |_| Ok(())).await.unwrap();
        step.send(()).unwrap();
        assert!(!reports.recv().unwrap());
        drop(step);
        threads.run("slow", |_| Ok(())).await.unwrap();
    }

    #[tokio::test]
    async fn threads_and_waiting_calls_are_limited_and_an_abandoned_call_never_runs() {
        let (threads, names) = (without_clock(), Vec::from_iter((0..CALLS_MAX).map(|number| number.to_string())));
        let hung = Vec::from_iter(names[..THREADS_MAX].iter().map(|name| begin(&threads, name)));
        let ((ran, runs), mut waiting) = (mpsc::channel(), Vec::new());
        for name in &names[THREADS_MAX..] {
            let ran = ran.clone();
            waiting.push(threads.run(name, move |_| ran.send(()).map_err(io::Error::other)).boxed());
        }
        assert!(waiting.iter_mut().all(|call| call.now_or_never().is_none()));
        assert!(threads.run("more", |_| Ok(())).await.unwrap_err().to_string().contains("too many"));
        threads.tick(STALL_S);
        assert_eq!(waiting.pop().unwrap().await.unwrap_err().kind(), ErrorKind::TimedOut);
        drop((waiting, ran, hung));
        assert_eq!(runs.iter().count(), 0);
    }
}
