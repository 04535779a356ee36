//! Waiting for a condition that can only be polled.
//! A condition returns a `bool`, or a `Result` whose last error is shown if the wait fails.

use std::fmt::Display;
use std::time::{Duration, Instant};

/// Far beyond anything that should happen; only keeps a defect from hanging the tests.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// What a condition returns.
pub trait Polled {
    type Found;
    fn found(self) -> Result<Self::Found, String>;
}

impl Polled for bool {
    type Found = ();
    fn found(self) -> Result<(), String> {
        if self { Ok(()) } else { Err("false".to_owned()) }
    }
}

impl<T, E: Display> Polled for Result<T, E> {
    type Found = T;
    fn found(self) -> Result<T, String> {
        self.map_err(|seen| seen.to_string())
    }
}

/// Polls until the condition holds.
#[track_caller]
pub fn until<P: Polled>(what: &str, mut poll: impl FnMut() -> P) -> P::Found {
    let began = Instant::now();
    loop {
        let polled = Instant::now();
        match poll().found() {
            Ok(found) => return found,
            Err(seen) => std::thread::sleep(pause(began, polled, what, &seen)),
        }
    }
}

/// As [`until`], without blocking the runtime.
pub async fn until_async<P: Polled>(what: &str, mut poll: impl AsyncFnMut() -> P) -> P::Found {
    let began = Instant::now();
    loop {
        let polled = Instant::now();
        match tokio::time::timeout(PATIENCE, poll()).await.expect(what).found() {
            Ok(found) => return found,
            Err(seen) => tokio::time::sleep(pause(began, polled, what, &seen)).await,
        }
    }
}

/// The time until the next poll, which grows with the wait. A poll that starts a process is followed by a longer pause,
/// so that waiting tests leave the cores to the others.
#[track_caller]
fn pause(began: Instant, polled: Instant, what: &str, seen: &str) -> Duration {
    assert!(began.elapsed() < PATIENCE, "timed out waiting: {what}: {seen}");
    let longest = (polled.elapsed() * 4).clamp(Duration::from_millis(100), Duration::from_millis(500));
    (began.elapsed() / 4).clamp(Duration::from_millis(5), longest)
}
