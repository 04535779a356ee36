//! The metrics of the log backup.
//! Every node has them; all but the uploaded bytes change only on the node that leads placement.

use prometheus::{IntCounter, IntGauge};

use super::exporter::counter;

/// The metrics of the log backup. Clones share them.
#[derive(Clone, Debug)]
pub struct LogMetrics {
    pub(crate) lag_seconds: IntGauge,
    pub(crate) uploaded_bytes: IntCounter,
    pub(crate) errors: IntCounter,
}

impl Default for LogMetrics {
    fn default() -> Self {
        let lag = IntGauge::new("nokv_log_backup_checkpoint_lag_seconds", "Age of the log backup's checkpoint");
        Self {
            lag_seconds: lag.expect("the name is a valid constant"),
            uploaded_bytes: counter("nokv_log_backup_uploaded_bytes_total", "Bytes of log files that were uploaded"),
            errors: counter("nokv_log_backup_errors_total", "Failed attempts to advance the log backup's checkpoint"),
        }
    }
}
