//! What all protocols share: the client of the cluster, the log, and what callers have used up.
//! Cheap to clone; each protocol's server takes one.

use std::sync::Arc;
use std::time::Duration;

use nokv_client::{Client, Tls};
use slog::Logger;

use crate::denials::{Denial, Denials};
use crate::entrance::Entrance;
use crate::expiry::Expiry;
use crate::limits::budget::Reads;
use crate::limits::{LimitOptions, Limits};
use crate::metrics::Metrics;
use crate::readiness::Readiness;

/// A gateway to the cluster of its client.
#[derive(Clone, Debug)]
pub struct Gateway {
    client: Client,
    log: Logger,
    limits: Arc<Limits>,
    entrance: Option<Entrance>,
    denials: Option<Arc<Denials>>,
    expiry: Arc<Expiry>,
    metrics: Arc<Metrics>,
    readiness: Arc<Readiness>,
}

impl Gateway {
    /// A gateway to the cluster of `client`.
    pub fn new(client: Client, log: Logger) -> Self {
        // Sweeps and index builds wait for one deadline to outlast the commits in flight, so it must not grow by size.
        let client = client.with_deadline(client.deadline()).with_read_limit(&Reads).with_reserved_keys();
        let limits = Arc::new(Limits::new(LimitOptions::default()));
        Self {
            client,
            log,
            limits,
            entrance: None,
            denials: None,
            expiry: Arc::default(),
            metrics: Arc::default(),
            readiness: Arc::default(),
        }
    }

    /// Sets the time between two passes that delete expired Redis keys: a minute by default, a second at least. Buckets
    /// and spaces are swept every ten intervals.
    #[must_use]
    pub fn with_expiry_interval(self, interval: Duration) -> Self {
        Self { expiry: Arc::new(Expiry::every(interval.max(Duration::from_secs(1)))), ..self }
    }

    /// The same, with limits for those who ask.
    #[must_use]
    pub fn with_limits(self, options: LimitOptions) -> Self {
        Self { limits: Arc::new(Limits::new(options)), ..self }
    }

    /// The same, whose ports speak TLS with these certificates. As long as `is_strict` says so, everybody has to be
    /// known, by a certificate or a token; else others ask in the gateway's own name.
    #[must_use]
    pub fn with_tls(self, tls: Tls, is_strict: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self { entrance: Some(Entrance::new(tls, is_strict)), ..self }
    }

    /// The same, calling `listener` for each request that the gateway denies by itself.
    #[must_use]
    pub fn on_denial(self, listener: impl Fn(Denial<'_>) + Send + Sync + 'static) -> Self {
        Self { denials: Some(Arc::new(Denials::new(listener))), ..self }
    }

    /// The same in somebody else's name.
    pub(crate) fn of_client(&self, client: Client) -> Self {
        Self { client, ..self.clone() }
    }

    /// The client of the cluster.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The log of the process.
    pub fn log(&self) -> &Logger {
        &self.log
    }

    pub(crate) fn entrance(&self) -> Option<&Entrance> {
        self.entrance.as_ref()
    }

    pub(crate) fn denials(&self) -> Option<&Denials> {
        self.denials.as_deref()
    }

    pub(crate) fn expiry(&self) -> &Expiry {
        &self.expiry
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    pub(crate) fn readiness(&self) -> &Readiness {
        &self.readiness
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.limits
    }
}
