//! The stages of the slow-request log: a wait is attributed to what caused it.
//! Only lower bounds that the test itself has measured are asserted.

use std::time::{Duration, Instant};

use super::Rig;
use crate::executor::ExecutorOptions;
use crate::slow_log::stages::{Stages, current, measured};

async fn prewrite(rig: &Rig, key: &str, start_ts: u64) -> Stages {
    measured(async {
        rig.prewrite(key, start_ts).await.unwrap();
        current()
    })
    .await
}

#[tokio::test]
async fn a_stalled_log_write_is_disk_time_for_writes_and_latch_time_behind_them() {
    let rig = Rig::start(ExecutorOptions::default()).await;
    rig.log.hold();
    let later = async {
        rig.log.until_waited_for().await;
        let stall = async {
            let since = Instant::now();
            tokio::time::sleep(Duration::from_millis(20)).await;
            let held = since.elapsed();
            rig.log.release();
            held
        };
        tokio::join!(biased; prewrite(&rig, "b", 20), prewrite(&rig, "a", 30), stall)
    };
    let (first, (queued, same_key, held)) = tokio::join!(prewrite(&rig, "a", 10), later);
    for write in [first, queued] {
        assert!(write.has_written && write.disk >= held && write.latch.is_zero(), "{write:?}, held for {held:?}");
    }
    assert!(same_key.latch >= held, "{same_key:?}, held for {held:?}");
    assert_eq!(same_key, Stages { latch: same_key.latch, ..Stages::default() }, "it met a lock and wrote nothing");
}
