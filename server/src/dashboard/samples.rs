//! The requests of a store in intervals of five seconds. A sample keeps the latency buckets, because the percentiles of
//! a cluster cannot be computed from those of its stores.

use std::collections::{BTreeMap, VecDeque};

use nokv_proto::nokvpb::call_statistics::Kind;
use nokv_proto::nokvpb::{GetSamplesResponse, StoreSample, StoreStatistics};
use serde::Serialize;

use crate::statistics::percentile_ms;

/// Interval between samples, in milliseconds.
pub const SAMPLE_MS: u64 = 5_000;
/// An hour.
const SAMPLES_MAX: usize = 720;

#[derive(Debug, Default)]
pub(super) struct Samples {
    /// The counters at the end of the last sample.
    last: Option<StoreStatistics>,
    samples: VecDeque<StoreSample>,
}

impl Samples {
    /// Adds what was counted since the last call.
    pub(super) fn add(&mut self, now_ms: u64, counters: StoreStatistics) {
        let (time_ms, after) = (now_ms - now_ms % SAMPLE_MS, totals(&counters));
        let Some(before) = self.last.replace(counters).as_ref().map(totals) else { return };
        let since = |after: &[u64], before: &[u64]| {
            let before = before.iter().chain(std::iter::repeat(&0));
            let mut counts: Vec<u64> = after.iter().zip(before).map(|(a, b)| a.saturating_sub(*b)).collect();
            counts.truncate(counts.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1));
            counts
        };
        // The clock was set back.
        while self.samples.back().is_some_and(|last| last.time_ms >= time_ms) {
            self.samples.pop_back();
        }
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(StoreSample {
            time_ms,
            duration_ms: after.duration_ms.saturating_sub(before.duration_ms),
            reads: since(&after.reads, &before.reads),
            writes: since(&after.writes, &before.writes),
            key_errors: after.key_errors.saturating_sub(before.key_errors),
            other_errors: after.other_errors.saturating_sub(before.other_errors),
            data_bytes: after.data_bytes,
            write_buffer_bytes: after.write_buffer_bytes,
        });
    }

    pub(super) fn after(&self, after_ms: u64) -> GetSamplesResponse {
        GetSamplesResponse {
            store_id: self.last.as_ref().map_or(0, |last| last.store_id),
            samples: self.samples.iter().filter(|sample| sample.time_ms > after_ms).cloned().collect(),
            latency_bounds_seconds: self.last.iter().flat_map(|last| &last.latency_bounds_seconds).copied().collect(),
        }
    }
}

/// All that a store has counted since it started, as one sample.
fn totals(counters: &StoreStatistics) -> StoreSample {
    let mut totals = StoreSample {
        duration_ms: counters.uptime_ms,
        data_bytes: counters.data_bytes,
        write_buffer_bytes: counters.write_buffer_bytes,
        ..StoreSample::default()
    };
    for call in &counters.calls {
        match call.kind() {
            Kind::Read => add_counts(&mut totals.reads, &call.latency_counts),
            Kind::Write => add_counts(&mut totals.writes, &call.latency_counts),
            Kind::Other => {}
        }
        totals.key_errors += call.key_errors;
        totals.other_errors += call.region_errors + call.refused + call.given_up;
    }
    totals
}

fn add_counts(sums: &mut Vec<u64>, counts: &[u64]) {
    sums.resize(sums.len().max(counts.len()), 0);
    sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum = sum.saturating_add(*count));
}

/// One interval of one or more stores.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Point {
    /// The end of the interval, in milliseconds since 1970.
    pub time_ms: u64,
    /// Reads per second.
    pub reads: f64,
    /// Writes per second.
    pub writes: f64,
    /// Requests per second that met a lock or a write conflict.
    pub key_errors: f64,
    /// Requests per second that failed otherwise.
    pub other_errors: f64,
    /// 99th percentile of the latency of reads; `None` without reads.
    pub read_p99_ms: Option<f64>,
    /// The same of writes.
    pub write_p99_ms: Option<f64>,
    /// Size of the data files.
    pub data_bytes: u64,
    /// Size of the write buffers, whose data is not in the files yet.
    pub write_buffer_bytes: u64,
}

/// The samples of these stores added up, oldest first.
pub fn points(stores: &[&GetSamplesResponse]) -> Vec<Point> {
    let mut sums: BTreeMap<u64, (Point, Vec<u64>, Vec<u64>)> = BTreeMap::new();
    for sample in stores.iter().flat_map(|store| &store.samples).filter(|sample| sample.duration_ms > 0) {
        let (point, reads, writes) = sums.entry(sample.time_ms).or_default();
        let rate = |count: u64| count as f64 * 1_000.0 / sample.duration_ms as f64;
        point.reads += sample.reads.iter().copied().map(rate).fold(0.0, |sum, rate| sum + rate);
        point.writes += sample.writes.iter().copied().map(rate).fold(0.0, |sum, rate| sum + rate);
        point.key_errors += rate(sample.key_errors);
        point.other_errors += rate(sample.other_errors);
        point.data_bytes = point.data_bytes.saturating_add(sample.data_bytes);
        point.write_buffer_bytes = point.write_buffer_bytes.saturating_add(sample.write_buffer_bytes);
        add_counts(reads, &sample.reads);
        add_counts(writes, &sample.writes);
    }
    let bounds = stores.iter().map(|store| store.latency_bounds_seconds.as_slice()).max_by_key(|bounds| bounds.len());
    let p99_ms = |counts: &[u64]| percentile_ms(bounds?, counts, 0.99);
    let complete = |(time_ms, (point, reads, writes)): (u64, (Point, Vec<u64>, Vec<u64>))| Point {
        time_ms,
        read_p99_ms: p99_ms(&reads),
        write_p99_ms: p99_ms(&writes),
        ..point
    };
    sums.into_iter().map(complete).collect()
}

#[cfg(test)]
mod tests {
    use nokv_proto::nokvpb::CallStatistics;

    use super::*;

    fn counters(uptime_ms: u64, reads: [u64; 4], key_errors: u64) -> StoreStatistics {
        let latency_counts = reads.to_vec();
        let get = CallStatistics { kind: Kind::Read.into(), latency_counts, key_errors, ..CallStatistics::default() };
        let latency_bounds_seconds = vec![0.001, 0.002, 0.004];
        StoreStatistics {
            uptime_ms,
            calls: vec![get],
            latency_bounds_seconds,
            data_bytes: 7,
            write_buffer_bytes: 3,
            ..Default::default()
        }
    }

    #[test]
    fn rates_add_up_and_the_percentile_is_that_of_all_requests() {
        let store = |reads, key_errors| {
            let mut samples = Samples::default();
            samples.add(10_020, counters(1_000, [500, 0, 0, 0], 5));
            samples.add(15_030, counters(6_000, reads, key_errors));
            samples.after(0)
        };
        let (fast, slow) = (store([10_495, 0, 0, 0], 5), store([500, 0, 5, 0], 15));
        assert!(points(&[&slow])[0].read_p99_ms > Some(2.0));
        let [both] = &points(&[&fast, &slow])[..] else { panic!("one interval") };
        assert_eq!((both.time_ms, both.reads, both.key_errors, both.data_bytes), (15_000, 2_000.0, 2.0, 14));
        assert_eq!(both.write_buffer_bytes, 6);
        assert!(both.read_p99_ms.is_some_and(|ms| ms <= 1.0) && both.write_p99_ms.is_none(), "{both:?}");
    }

    #[test]
    fn an_hour_is_kept_in_order_also_if_the_clock_is_set_back() {
        let mut samples = Samples::default();
        (0..1_000).for_each(|step| samples.add(step * SAMPLE_MS, counters(step * SAMPLE_MS, [step, 0, 0, 0], 0)));
        assert_eq!(samples.after(0).samples.len(), SAMPLES_MAX);
        samples.add(900 * SAMPLE_MS, counters(1_000 * SAMPLE_MS, [1_000, 0, 0, 0], 0));
        let times: Vec<u64> = samples.after(898 * SAMPLE_MS).samples.iter().map(|sample| sample.time_ms).collect();
        assert_eq!(times, [899 * SAMPLE_MS, 900 * SAMPLE_MS]);
    }
}
