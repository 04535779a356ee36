//! State that each tokio runtime has for itself. A connection or a worker task makes progress only while the runtime
//! that created it runs, and a client may outlive that runtime, as a `static` client does under `#[tokio::test]`.

use std::future::pending;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::runtime::Handle;

/// One value for each runtime, and one for callers outside a runtime.
#[derive(Debug)]
pub(crate) struct PerRuntime<T>(Mutex<Vec<(Option<Handle>, T)>>);

impl<T> Default for PerRuntime<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T: Default> PerRuntime<T> {
    /// Locks the value of the caller's runtime. The first call in a runtime drops the values of ended runtimes.
    pub(crate) fn lock(&self) -> MappedMutexGuard<'_, T> {
        let current = Handle::try_current().ok();
        let id = current.as_ref().map(Handle::id);
        MutexGuard::map(self.0.lock(), |all| {
            let known = all.iter().position(|(runtime, _)| runtime.as_ref().map(Handle::id) == id);
            let index = known.unwrap_or_else(|| {
                all.retain(|(runtime, _)| !runtime.as_ref().is_some_and(has_ended));
                all.push((current, T::default()));
                all.len() - 1
            });
            &mut all.get_mut(index).expect("the entry was just found or added").1
        })
    }
}

/// A runtime that has shut down cancels a new task immediately.
fn has_ended(runtime: &Handle) -> bool {
    let probe = runtime.spawn(pending::<()>());
    let has_ended = probe.is_finished();
    probe.abort();
    has_ended
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Builder;

    use super::*;

    #[test]
    fn values_are_kept_for_idle_runtimes_and_dropped_for_ended_runtimes() {
        let values = PerRuntime::<u32>::default();
        let idle = Builder::new_current_thread().build().unwrap();
        idle.block_on(async { *values.lock() = 7 });
        for mut builder in [Builder::new_current_thread(), Builder::new_multi_thread(), Builder::new_current_thread()] {
            builder.build().unwrap().block_on(async { assert_eq!(std::mem::replace(&mut *values.lock(), 1), 0) });
            assert_eq!(values.0.lock().len(), 2);
        }
        assert_eq!(idle.block_on(async { *values.lock() }), 7);
    }
}
