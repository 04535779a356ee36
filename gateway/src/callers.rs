//! What is kept for each caller: a client that shows their token, and all that rests on it. The cluster decides what
//! they may do, so nothing of it is ever shared between two.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Callers for whom something is kept. Beyond that the one goes that was not there for longest.
const CALLERS_MAX: usize = 256;

/// Time after which the one goes who asks for nothing: a client looks after its cluster all the while.
const IDLE_MAX: Duration = Duration::from_secs(600);

/// Per-caller state: a client that presents the caller's token, and everything built on it. Never shared.
#[derive(Debug)]
pub(crate) struct Callers<K, S>(Mutex<BTreeMap<K, (Instant, S)>>);

impl<K, S> Default for Callers<K, S> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Ord + Clone, S: Clone> Callers<K, S> {
    /// What is kept for `caller`; else what `make` gives.
    pub(crate) fn find<E>(&self, caller: K, make: impl FnOnce() -> Result<S, E>) -> Result<S, E> {
        let (now, mut known) = (Instant::now(), self.0.lock());
        if let Some((used, kept)) = known.get_mut(&caller) {
            *used = now;
            return Ok(kept.clone());
        }
        let new = make()?;
        if known.len() >= CALLERS_MAX {
            let oldest = known.iter().min_by_key(|(_, (used, _))| *used).map(|(caller, _)| caller.clone());
            oldest.and_then(|caller| known.remove(&caller));
        }
        known.insert(caller, (now, new.clone()));
        Ok(new)
    }

    /// Keeps nothing more for one whom the cluster does not know.
    pub(crate) fn forget(&self, caller: &K) {
        self.0.lock().remove(caller);
    }

    /// The same for all who have asked for nothing in a long time.
    pub(crate) fn forget_idle(&self) {
        let now = Instant::now();
        self.0.lock().retain(|_, (used, _)| now.duration_since(*used) < IDLE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn who_comes_again_finds_what_was_kept_and_the_oldest_goes() {
        let callers = Callers::default();
        let find = |caller: usize| callers.find(caller, || Ok::<_, ()>(std::sync::Arc::new(caller))).unwrap();
        let first = find(0);
        for caller in 1..CALLERS_MAX {
            tokio::time::advance(Duration::from_secs(1)).await;
            find(caller);
        }
        assert!(std::sync::Arc::ptr_eq(&first, &find(0)));
        let second = find(1);
        tokio::time::advance(Duration::from_secs(1)).await;
        find(CALLERS_MAX);
        assert!(std::sync::Arc::ptr_eq(&first, &find(0)) && std::sync::Arc::ptr_eq(&second, &find(1)));
        assert_eq!(callers.0.lock().len(), CALLERS_MAX);
        assert!(!callers.0.lock().contains_key(&2));
        callers.forget(&0);
        assert!(!std::sync::Arc::ptr_eq(&first, &find(0)));
        tokio::time::advance(IDLE_MAX - Duration::from_secs(1)).await;
        callers.forget_idle();
        assert_eq!(callers.0.lock().len(), 3, "those who came in the last ten minutes");
    }
}
