//! What a gateway counts: connections, and the requests of each protocol with their time. Figures of its client are
//! read on request. Keys and users are no labels: there are too many of them.

use std::time::Duration;

use axum::http::{Method, StatusCode};
use nokv_client::Client;
use prometheus::core::Collector;
use prometheus::{
    Encoder as _, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts,
    Registry, TextEncoder,
};

/// Upper bounds of the classes of time, in seconds.
const SECONDS: &[f64] = &[0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0, 20.0];
const VALID: &str = "names and labels are constants that are valid";

/// The figures of one gateway.
#[derive(Debug)]
pub(crate) struct Metrics {
    registry: Registry,
    connections: IntGaugeVec,
    requests: IntCounterVec,
    seconds: HistogramVec,
    redis_commands: IntCounterVec,
    pub(crate) redis_errors: IntCounter,
    pub(crate) redis_seconds: Histogram,
}

fn registered<C: Collector + Clone + 'static>(registry: &Registry, metric: prometheus::Result<C>) -> C {
    let metric = metric.expect(VALID);
    registry.register(Box::new(metric.clone())).expect(VALID);
    metric
}

impl Default for Metrics {
    fn default() -> Self {
        let latency = |name: &str, help: &str| HistogramOpts::new(name, help).buckets(SECONDS.to_vec());
        let connections = Opts::new("nokv_gateway_connections", "Open connections");
        let requests = Opts::new("nokv_gateway_http_requests_total", "Total number of HTTP requests served");
        let seconds = latency("nokv_gateway_http_seconds", "HTTP request latency in seconds");
        let commands = Opts::new("nokv_gateway_redis_commands_total", "Total number of Redis commands accepted");
        let errors = IntCounter::new("nokv_gateway_redis_errors_total", "Total number of error replies");
        let redis_seconds = latency("nokv_gateway_redis_seconds", "Latency of a Redis command or pipeline in seconds");
        let registry = Registry::new();
        let metrics = Self {
            connections: registered(&registry, IntGaugeVec::new(connections, &["protocol"])),
            requests: registered(&registry, IntCounterVec::new(requests, &["operation", "status"])),
            seconds: registered(&registry, HistogramVec::new(seconds, &["operation"])),
            redis_commands: registered(&registry, IntCounterVec::new(commands, &["command"])),
            redis_errors: registered(&registry, errors),
            redis_seconds: registered(&registry, Histogram::with_opts(redis_seconds)),
            registry,
        };
        // A metric without any series is not listed at all.
        metrics.redis_commands.with_label_values(&["get"]);
        metrics
    }
}

/// Counts a connection until it is dropped.
pub(crate) struct OpenConnection(IntGauge);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl Metrics {
    pub(crate) fn open(&self, protocol: &'static str) -> OpenConnection {
        let gauge = self.connections.with_label_values(&[protocol]);
        gauge.inc();
        OpenConnection(gauge)
    }

    /// `command` is a name from the table of commands, never what a client has sent.
    pub(crate) fn count_redis(&self, command: &'static str) {
        self.redis_commands.with_label_values(&[command]).inc();
    }

    /// The operation that an HTTP request asks for.
    pub(crate) fn operation(method: &Method, path: &str) -> &'static str {
        let (is_key, is_range) = (path.contains("/kv/"), path.ends_with("/kv"));
        match *method {
            Method::GET | Method::HEAD if is_key => "get",
            Method::PUT if is_key => "put",
            Method::DELETE if is_key => "delete",
            Method::GET | Method::HEAD if is_range => "list",
            Method::POST if path.ends_with("/get") => "get_many",
            Method::POST if path.ends_with("/txn") => "txn",
            Method::POST if path == "/timestamp" => "timestamp",
            _ => "other",
        }
    }

    pub(crate) fn answered(&self, operation: &str, status: StatusCode, time: Duration) {
        self.requests.with_label_values(&[operation, status.as_str()]).inc();
        self.seconds.with_label_values(&[operation]).observe(time.as_secs_f64());
    }

    /// All figures, in prometheus' text form.
    pub(crate) fn text(&self, client: &Client) -> Result<String, prometheus::Error> {
        let mut text = Vec::new();
        TextEncoder::new().encode(&self.registry.gather(), &mut text)?;
        let mut text = String::from_utf8_lossy(&text).into_owned();
        let stats = client.stats();
        let dropped = nokv_transport::connections::counts().dropped.iter().map(|(_, count)| count).sum();
        for (name, help, value) in [
            ("conflicts", "Total number of transactions aborted by a conflict", stats.conflicts),
            ("connections_dropped", "Total number of connections refused or closed to make room", dropped),
            ("retries", "Total number of retried requests to stores", stats.retries),
        ] {
            let name = format!("nokv_gateway_{name}_total");
            text += &format!("# HELP {name} {help}\n# TYPE {name} counter\n{name} {value}\n");
        }
        Ok(text)
    }
}
