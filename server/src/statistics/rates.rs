//! Rates and latencies between two responses of `nokvpb.Statistics`, whose counters only rise.
//! Percentiles are interpolated within a histogram bucket, as Prometheus does.

use std::collections::BTreeMap;

use nokv_proto::nokvpb::call_statistics::Kind;
use nokv_proto::nokvpb::{CallStatistics, ReplicaLoad, StoreStatistics};
use serde::Serialize;

/// What a store did between two responses.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Rates {
    /// The time between them.
    pub seconds: f64,
    /// Gets and scans.
    pub reads: CallRates,
    /// Prewrites, commits, and writes of raw keys.
    pub writes: CallRates,
    /// All other calls.
    pub other: CallRates,
    /// Writes rejected by the limit on writes per key.
    pub limited_per_second: f64,
    /// The replicas that had load, if both responses include region loads.
    pub regions: Vec<RegionRates>,
}

/// The requests of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct CallRates {
    /// Requests that ended, in any way.
    pub per_second: f64,
    /// Requests that got a region error, were refused, or were cancelled. Conflicts and locks are not errors.
    pub errors_per_second: f64,
    /// Median latency; `None` without requests.
    pub p50_ms: Option<f64>,
    /// 99th-percentile latency; `None` without requests.
    pub p99_ms: Option<f64>,
}

/// The load of one replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct RegionRates {
    /// Its region.
    pub region_id: u64,
    /// Keys looked up; a scan counts as one, and one more for each 32 pairs.
    pub keys_read_per_second: f64,
    /// Size of what was found.
    pub bytes_read_per_second: f64,
    /// Records applied. Every replica of a region applies the same.
    pub records_written_per_second: f64,
    /// Their size.
    pub bytes_written_per_second: f64,
}

impl Rates {
    /// `None` if the store has restarted in between, or no time has passed.
    pub fn between(earlier: &StoreStatistics, later: &StoreStatistics) -> Option<Self> {
        let is_same_run = (earlier.store_id, earlier.started_unix_ms) == (later.store_id, later.started_unix_ms);
        let ms = later.uptime_ms.checked_sub(earlier.uptime_ms).filter(|ms| *ms > 0 && is_same_run)?;
        let seconds = ms as f64 / 1e3;
        let rate = |later: u64, earlier: u64| later.saturating_sub(earlier) as f64 / seconds;
        let calls = |kind| {
            let ((errors, counts), (errors_before, counts_before)) = (totals(later, kind), totals(earlier, kind));
            let counts = counts.iter().zip(counts_before).map(|(count, before)| count.saturating_sub(before));
            let counts: Vec<u64> = counts.collect();
            CallRates {
                per_second: rate(counts.iter().sum(), 0),
                errors_per_second: rate(errors, errors_before),
                p50_ms: percentile_ms(&later.latency_bounds_seconds, &counts, 0.5),
                p99_ms: percentile_ms(&later.latency_bounds_seconds, &counts, 0.99),
            }
        };
        let before: BTreeMap<_, _> = earlier.region_loads.iter().map(|load| (load.region_id, *load)).collect();
        let region = |load: &ReplicaLoad| {
            // A new replica counts from 0.
            let before = before.get(&load.region_id).copied().unwrap_or_default();
            let rates = RegionRates {
                region_id: load.region_id,
                keys_read_per_second: rate(load.keys_read, before.keys_read),
                bytes_read_per_second: rate(load.bytes_read, before.bytes_read),
                records_written_per_second: rate(load.records_written, before.records_written),
                bytes_written_per_second: rate(load.bytes_written, before.bytes_written),
            };
            (rates.keys_read_per_second + rates.records_written_per_second > 0.0).then_some(rates)
        };
        Some(Self {
            seconds,
            reads: calls(Kind::Read),
            writes: calls(Kind::Write),
            other: calls(Kind::Other),
            limited_per_second: rate(later.writes_limited, earlier.writes_limited),
            regions: later.region_loads.iter().filter_map(region).collect(),
        })
    }
}

/// The errors and the latency buckets of all calls of a kind.
fn totals(statistics: &StoreStatistics, kind: Kind) -> (u64, Vec<u64>) {
    let (mut errors, mut counts) = (0, vec![0; statistics.latency_bounds_seconds.len() + 1]);
    for call in statistics.calls.iter().filter(|call| call.kind() == kind) {
        let CallStatistics { region_errors, refused, given_up, latency_counts, .. } = call;
        errors += region_errors + refused + given_up;
        counts.iter_mut().zip(latency_counts).for_each(|(total, count)| *total += count);
    }
    (errors, counts)
}

/// A percentile beyond the last bound is reported as that bound.
pub(crate) fn percentile_ms(bounds_seconds: &[f64], counts: &[u64], share: f64) -> Option<f64> {
    let total: u64 = counts.iter().sum();
    let (mut rank, mut lower) = (share * total as f64, 0.0);
    for (upper, count) in bounds_seconds.iter().zip(counts.iter().map(|count| *count as f64)) {
        if count > 0.0 && rank <= count {
            return Some((lower + (upper - lower) * rank / count) * 1e3);
        }
        (rank, lower) = (rank - count, *upper);
    }
    (total > 0).then_some(lower * 1e3)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(kind: Kind, region_errors: u64, latency_counts: [u64; 3]) -> CallStatistics {
        CallStatistics { kind: kind.into(), region_errors, latency_counts: latency_counts.into(), ..Default::default() }
    }

    fn store(uptime_ms: u64, calls: Vec<CallStatistics>, keys_read: &[(u64, u64)]) -> StoreStatistics {
        let load = |&(region_id, keys_read): &(u64, u64)| ReplicaLoad { region_id, keys_read, ..Default::default() };
        let region_loads = keys_read.iter().map(load).collect();
        StoreStatistics { uptime_ms, calls, region_loads, latency_bounds_seconds: vec![1.0, 2.0], ..Default::default() }
    }

    #[test]
    fn rates_and_percentiles_are_of_the_interval_alone() {
        let earlier = store(1_000, vec![call(Kind::Read, 5, [0, 0, 900])], &[(1, 10), (2, 10), (3, 10)]);
        let reads = [call(Kind::Read, 9, [60, 0, 900]), call(Kind::Read, 0, [40, 100, 0])];
        let later =
            store(3_000, [&reads[..], &[call(Kind::Write, 0, [0, 0, 2])]].concat(), &[(1, 30), (2, 10), (4, 6)]);
        let rates = Rates::between(&earlier, &later).unwrap();
        let (p50_ms, p99_ms) = (Some(1_000.0), Some(1_980.0));
        assert_eq!(rates.reads, CallRates { per_second: 100.0, errors_per_second: 2.0, p50_ms, p99_ms });
        assert_eq!((rates.writes.per_second, rates.writes.p50_ms), (1.0, Some(2_000.0)));
        assert_eq!(rates.other, CallRates::default());
        let regions: Vec<_> = rates.regions.iter().map(|it| (it.region_id, it.keys_read_per_second)).collect();
        assert_eq!(regions, [(1, 10.0), (4, 3.0)]);
    }

    #[test]
    fn there_are_no_rates_across_a_restart() {
        let earlier = store(1_000, Vec::new(), &[]);
        assert_eq!(Rates::between(&earlier, &earlier), None);
        let restarted = StoreStatistics { started_unix_ms: 9, ..store(2_000, Vec::new(), &[]) };
        assert_eq!(Rates::between(&earlier, &restarted), None);
    }
}
