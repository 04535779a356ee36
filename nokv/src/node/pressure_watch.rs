//! Samples the engine's write pressure, and passes it to the raftstore for flow control.
//!
//! The reported pressure rises immediately and falls gradually. A compaction empties level 0 all at once, and writers
//! would otherwise alternate between full speed and a standstill. The pressure of write buffers ends with their flush.

use std::time::Duration;

use nokv_engine::{PressureCause, RocksEngine, WritePressure};
use nokv_raftstore::Raftstore;
use slog::{Logger, info, warn};
use tokio::time::sleep;

/// The pressure falls by at most one percent in each interval.
const INTERVAL: Duration = Duration::from_millis(100);
/// The log reports the first pressure at or above this percentage, and then the end of the pressure.
const LOGGED_PERCENT: u8 = 50;

/// Runs until the task is cancelled.
pub(super) async fn watch_pressure(raftstore: Raftstore<RocksEngine>, log: Logger) {
    let mut is_logged = false;
    loop {
        let pressure = smoothed(raftstore.write_pressure(), raftstore.engine().write_pressure());
        raftstore.note_write_pressure(pressure);
        if !is_logged && pressure.percent >= LOGGED_PERCENT {
            warn!(log, "throttling writes because flushes or compactions are behind"; "cause" => pressure.cause.name());
            is_logged = true;
        } else if is_logged && pressure.percent == 0 {
            info!(log, "writes are no longer throttled");
            is_logged = false;
        }
        sleep(INTERVAL).await;
    }
}

fn smoothed(reported: WritePressure, sampled: WritePressure) -> WritePressure {
    if sampled.percent >= reported.percent || reported.cause == PressureCause::WriteBuffers {
        return sampled;
    }
    WritePressure::new(reported.percent - 1, reported.cause)
}

#[cfg(test)]
mod tests {
    use nokv_engine::PressureCause::{Level0Files, WriteBuffers};

    use super::*;

    #[test]
    fn the_pressure_rises_immediately_and_falls_by_one_percent() {
        let (low, high) = (WritePressure::new(10, WriteBuffers), WritePressure::new(66, Level0Files));
        assert_eq!([smoothed(low, high), smoothed(low, low)], [high, low]);
        assert_eq!(smoothed(high, low), WritePressure::new(65, Level0Files));
        assert_eq!(smoothed(low, WritePressure::default()).percent, 0);
    }
}
