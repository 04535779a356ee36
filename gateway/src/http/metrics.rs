//! What is counted: requests by operation and status, and their time. Other figures are read when somebody asks.
//! Names of keys are no labels: there are too many of them.

use std::time::Duration;

use axum::http::{Method, StatusCode};
use nokv_client::Client;
use prometheus::{Encoder as _, HistogramOpts, HistogramVec, IntCounterVec, Opts, Registry, TextEncoder};

/// Upper bounds of the classes of time, in seconds.
const SECONDS: &[f64] = &[0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 5.0, 20.0];

/// The figures of one gateway's HTTP.
#[derive(Clone, Debug)]
pub(super) struct Metrics {
    registry: Registry,
    requests: IntCounterVec,
    seconds: HistogramVec,
}

impl Default for Metrics {
    fn default() -> Self {
        let requests = Opts::new("nokv_gateway_http_requests_total", "Total number of HTTP requests served");
        let seconds = HistogramOpts::new("nokv_gateway_http_seconds", "HTTP request latency in seconds");
        let valid = "names and labels are constants that are valid";
        let metrics = Self {
            registry: Registry::new(),
            requests: IntCounterVec::new(requests, &["operation", "status"]).expect(valid),
            seconds: HistogramVec::new(seconds.buckets(SECONDS.to_vec()), &["operation"]).expect(valid),
        };
        metrics.registry.register(Box::new(metrics.requests.clone())).expect(valid);
        metrics.registry.register(Box::new(metrics.seconds.clone())).expect(valid);
        metrics
    }
}

impl Metrics {
    /// The operation that a request asks for.
    pub(super) fn operation(method: &Method, path: &str) -> &'static str {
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

    pub(super) fn answered(&self, operation: &str, status: StatusCode, time: Duration) {
        self.requests.with_label_values(&[operation, status.as_str()]).inc();
        self.seconds.with_label_values(&[operation]).observe(time.as_secs_f64());
    }

    /// All figures, in prometheus' text form.
    pub(super) fn text(&self, client: &Client) -> Result<String, prometheus::Error> {
        let mut text = Vec::new();
        TextEncoder::new().encode(&self.registry.gather(), &mut text)?;
        let mut text = String::from_utf8_lossy(&text).into_owned();
        let stats = client.stats();
        for (name, help, value) in [
            ("conflicts", "Total number of transactions aborted by a conflict", stats.conflicts),
            ("retries", "Total number of retried requests to stores", stats.retries),
        ] {
            let name = format!("nokv_gateway_{name}_total");
            text += &format!("# HELP {name} {help}\n# TYPE {name} counter\n{name} {value}\n");
        }
        Ok(text)
    }
}
