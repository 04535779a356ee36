//! The oldest transaction that has a lock on this store, for the metrics. Its locks hold back resolved timestamps,
//! change feeds and the log backup.

use nokv_engine::{KeyRange, ReadView};
use nokv_percolator::{Result, ScanLock, Timestamp};

/// The smallest start timestamp among all locks in `view`. It reads every lock.
///
/// # Errors
/// See [`nokv_percolator::Error`].
pub fn oldest_lock(view: &impl ReadView) -> Result<Option<Timestamp>> {
    let (mut oldest, mut lower) = (None::<Timestamp>, bytes::Bytes::new());
    loop {
        let max_ts = oldest.map_or(Timestamp::MAX, |oldest| Timestamp(oldest.0.saturating_sub(1)));
        let part = ScanLock { range: KeyRange::new(&lower, &[]), max_ts, limit: 1_024 }.execute(view)?;
        oldest = part.locks.iter().map(|lock| lock.start_ts).chain(oldest).min();
        let Some(resume_at) = part.resume_at else { return Ok(oldest) };
        lower = resume_at.into_encoded();
    }
}

#[cfg(test)]
mod tests {
    use nokv_engine::Engine as _;

    use super::*;
    use crate::executor::ExecutorOptions;
    use crate::executor::tests::{Rig, context, prewrite};

    #[tokio::test]
    async fn the_oldest_lock_is_found_behind_many_newer_ones() {
        let rig = Rig::start(ExecutorOptions::default()).await;
        let oldest = || oldest_lock(&rig.executor.raftstore().engine().view()).unwrap();
        assert_eq!(oldest(), None);
        let many: Vec<String> = (0..3_000).map(|number| format!("a{number}")).collect();
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        for command in [prewrite(&many, 30), prewrite(&["b"], 10), prewrite(&["c"], 20)] {
            assert_eq!(rig.executor.write(&context(1), &command).await.unwrap().errors, []);
        }
        assert_eq!(oldest(), Some(Timestamp(10)));
    }
}
