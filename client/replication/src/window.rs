//! Limits the bytes that steps have on their way to or from one cluster to what the link carries in about a second.
//! Steps share the link, so more of them would all time out together, and be sent again without end.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nokv_proto::nokvpb::StandbyStepRequest;
use nokv_proto::nokvpb::standby_step_request::Step;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The size of a full page of an export, and the smallest window.
const PAGE_BYTES: usize = 1 << 20;
/// A step that takes less widens the window.
const PROMPT: Duration = Duration::from_secs(1);
/// A step that takes longer narrows it. It is the client's shortest timeout.
const SLOW: Duration = Duration::from_millis(1_500);

pub(crate) struct Window {
    state: Mutex<State>,
    /// Held by the first of the steps that wait.
    turn: tokio::sync::Mutex<()>,
    freed: Notify,
}

struct State {
    bytes: usize,
    bytes_max: usize,
}

/// The room of one step, until it is dropped.
pub(crate) struct Room<'a> {
    window: &'a Window,
    bytes: usize,
    /// The bytes of all steps when this one began, with its own.
    load: usize,
    began: Instant,
}

impl Window {
    pub(crate) fn new() -> Self {
        let state = Mutex::new(State { bytes: 0, bytes_max: 2 * PAGE_BYTES });
        Self { state, turn: tokio::sync::Mutex::new(()), freed: Notify::new() }
    }

    /// Waits until `request` fits, or is alone. `None` for a step that carries no data.
    pub(crate) async fn enter(&self, request: &StandbyStepRequest) -> Option<Room<'_>> {
        let sent: usize = request.changes.iter().map(|change| change.key.len() + change.value.len()).sum();
        let bytes = if request.step() == Step::Export { PAGE_BYTES } else { sent };
        if bytes == 0 {
            return None;
        }
        let _turn = self.turn.lock().await;
        loop {
            if let Some(load) = self.take(bytes) {
                return Some(Room { window: self, bytes, load, began: Instant::now() });
            }
            self.freed.notified().await;
        }
    }

    fn take(&self, bytes: usize) -> Option<usize> {
        let mut state = self.state();
        if state.bytes != 0 && state.bytes + bytes > state.bytes_max {
            return None;
        }
        state.bytes += bytes;
        Some(state.bytes)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Room<'_> {
    fn drop(&mut self) {
        let (took, mut state) = (self.began.elapsed(), self.window.state());
        state.bytes -= self.bytes;
        if took >= SLOW {
            state.bytes_max = state.bytes_max.min(self.load / 2).max(PAGE_BYTES);
        } else if 2 * self.load >= state.bytes_max {
            // Only a window that was used has shown what the link carries.
            let spare = PROMPT.saturating_sub(took).as_millis() * self.bytes as u128 / PROMPT.as_millis();
            state.bytes_max += usize::try_from(spare).unwrap_or(0);
        }
        self.window.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream::{self, StreamExt as _};
    use tokio::time::sleep;

    use super::*;

    /// The most pages that were on their way at once, if the link needs `each` for a page.
    async fn most_pages(window: &Window, each: Duration) -> usize {
        let export = &StandbyStepRequest { step: Step::Export.into(), ..StandbyStepRequest::default() };
        let page = move |_| async move {
            let room = window.enter(export).await.unwrap();
            let pages = room.load / PAGE_BYTES;
            sleep(each * u32::try_from(pages).unwrap()).await;
            pages
        };
        let counts: Vec<usize> = stream::iter(0..100).map(page).buffer_unordered(16).collect().await;
        counts.into_iter().max().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn the_window_follows_the_link() {
        let (window, narrow, wide) = (Window::new(), Duration::from_secs(1), Duration::from_millis(10));
        assert_eq!(most_pages(&window, narrow).await, 2);
        assert_eq!(most_pages(&window, wide).await, 16);
        most_pages(&window, narrow).await;
        assert_eq!(most_pages(&window, narrow).await, 1);
        assert!(window.enter(&StandbyStepRequest::default()).await.is_none());
    }
}
