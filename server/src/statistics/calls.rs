//! The counters of the calls, as `nokvpb.Statistics` returns them.
//! They are read from the metrics, so requests are counted once and both always agree.

use std::collections::BTreeMap;

use nokv_proto::nokvpb::call_statistics::Kind;
use nokv_proto::nokvpb::{CallStatistics, StoreStatistics};
use prometheus::proto::{Histogram, Metric};

use crate::service::Calls;

/// Fills in the calls that have been made, and the bounds of their latencies.
pub fn add_calls(statistics: &mut StoreStatistics, calls: &Calls) {
    let mut by_name: BTreeMap<String, CallStatistics> = BTreeMap::new();
    for family in calls.collectors().iter().flat_map(|collector| collector.collect()) {
        for metric in family.get_metric() {
            let call = by_name.entry(label(metric, "call").to_owned()).or_default();
            let count = || metric.get_counter().get_value() as u64;
            match (family.name(), label(metric, "outcome")) {
                ("nokv_requests_total", "ok") => call.ok = count(),
                ("nokv_requests_total", "key_error") => call.key_errors = count(),
                ("nokv_requests_total", "region_error") => call.region_errors = count(),
                ("nokv_requests_total", "refused") => call.refused = count(),
                ("nokv_requests_total", "given_up") => call.given_up = count(),
                ("nokv_request_seconds", _) => {
                    let buckets = metric.get_histogram().get_bucket();
                    statistics.latency_bounds_seconds = buckets.iter().map(|bucket| bucket.upper_bound()).collect();
                    call.latency_counts = counts(metric.get_histogram());
                }
                _ => {}
            }
        }
    }
    by_name.retain(|_, call| call.latency_counts.iter().any(|count| *count > 0));
    let named = |(call, rest): (String, _)| CallStatistics { kind: kind_of(&call).into(), call, ..rest };
    statistics.calls = by_name.into_iter().map(named).collect();
}

fn label<'a>(metric: &'a Metric, name: &str) -> &'a str {
    metric.get_label().iter().find(|label| label.name() == name).map_or("", |label| label.value())
}

fn counts(histogram: &Histogram) -> Vec<u64> {
    let totals = histogram.get_bucket().iter().map(|bucket| bucket.cumulative_count());
    let mut below = 0;
    let own = |total: u64| total.saturating_sub(std::mem::replace(&mut below, total));
    totals.chain([histogram.get_sample_count()]).map(own).collect()
}

/// Pessimistic locks are neither: their latency is mostly the wait for other transactions.
fn kind_of(call: &str) -> Kind {
    match call {
        "KvGet" | "KvBatchGet" | "KvScan" | "Coprocessor" => Kind::Read,
        "RawGet" | "RawBatchGet" | "RawScan" | "RawBatchScan" | "RawGetKeyTTL" => Kind::Read,
        "KvPrewrite" | "KvCommit" => Kind::Write,
        "RawPut" | "RawBatchPut" | "RawDelete" | "RawBatchDelete" | "RawCompareAndSwap" => Kind::Write,
        _ => Kind::Other,
    }
}
