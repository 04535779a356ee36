//! The metrics of each call: the number of requests by outcome, and their duration. The metrics are created once, when
//! the node starts. Cancelled requests have their own outcome. Slow requests also go to the slow-request log.

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use futures_util::FutureExt as _;
use nokv_proto::nokvpb::SlowRequest;
use prometheus::core::Collector;
use prometheus::{Histogram, HistogramOpts, IntCounter, Opts, exponential_buckets};
use tonic::Status;

use super::RequestScope;
use super::handlers::answer::{Answer, Kind};
use crate::slow_log::SlowLog;
use crate::slow_log::stages::{self, Stages};
use crate::slow_log::summary::Summary;

/// The metrics and the log that all calls share.
#[derive(Debug)]
struct Shared {
    slow: Arc<SlowLog>,
    busy: IntCounter,
    /// Latch, quorum, disk and apply.
    write_stages: [Histogram; 4],
}

impl Shared {
    fn new(slow: Arc<SlowLog>) -> Self {
        let stage = |stage: &str| {
            let options = HistogramOpts::new("nokv_write_stage_seconds", "Duration of each stage of a write.");
            let buckets = exponential_buckets(16e-6, 2.0, 20).expect("constant buckets are valid");
            Histogram::with_opts(options.buckets(buckets).const_label("stage", stage))
                .expect("constant names are valid")
        };
        let busy = IntCounter::new("nokv_server_is_busy_total", "Requests rejected with server_is_busy.");
        let write_stages = ["latch", "quorum", "disk", "apply"].map(stage);
        Self { slow, busy: busy.expect("constant names are valid"), write_stages }
    }

    fn collectors(&self) -> Vec<Box<dyn Collector>> {
        let mut all: Vec<Box<dyn Collector>> = vec![Box::new(self.busy.clone()), Box::new(self.slow.total().clone())];
        all.extend(self.write_stages.iter().map(|stage| Box::new(stage.clone()) as Box<dyn Collector>));
        all
    }
}

/// The counters of one call.
#[derive(Debug)]
pub(super) struct CallMetrics {
    name: &'static str,
    shared: Arc<Shared>,
    seconds: Histogram,
    ok: IntCounter,
    key_error: IntCounter,
    region_error: IntCounter,
    refused: IntCounter,
    given_up: IntCounter,
}

impl CallMetrics {
    fn new(call: &'static str, shared: Arc<Shared>) -> Self {
        let buckets = exponential_buckets(32e-6, 2.0, 20).expect("constant buckets are valid");
        let options = HistogramOpts::new("nokv_request_seconds", "Request duration in seconds.");
        let seconds = Histogram::with_opts(options.buckets(buckets).const_label("call", call));
        let counter = |outcome: &str| {
            let options = Opts::new("nokv_requests_total", "Requests by outcome.");
            let counter = IntCounter::with_opts(options.const_label("call", call).const_label("outcome", outcome));
            counter.expect("constant names are valid")
        };
        Self {
            name: call,
            shared,
            seconds: seconds.expect("constant names are valid"),
            ok: counter("ok"),
            key_error: counter("key_error"),
            region_error: counter("region_error"),
            refused: counter("refused"),
            given_up: counter("given_up"),
        }
    }

    /// Counts and times a request. If the future is dropped, the request counts as cancelled by its client.
    ///
    /// This is not an async function, which would store the future of `call` twice: as an argument, and at the await
    /// point. Every move of the returned future would then copy twice as many bytes.
    pub(super) fn measure<'a, A: Answer>(
        &'a self,
        scope: &'a RequestScope,
        request: Summary,
        call: impl Future<Output = Result<A, Status>>,
    ) -> impl Future<Output = Result<A, Status>> {
        let end = End { metrics: self, scope, request, started: Instant::now(), outcome: ("given_up", &self.given_up) };
        stages::measured(call.map(|result| {
            end.with(&result);
            result
        }))
    }

    fn collectors(&self) -> Vec<Box<dyn Collector>> {
        let counters = [&self.ok, &self.key_error, &self.region_error, &self.refused, &self.given_up];
        let mut all: Vec<Box<dyn Collector>> = vec![Box::new(self.seconds.clone())];
        all.extend(counters.map(|counter| Box::new(counter.clone()) as Box<dyn Collector>));
        all
    }
}

/// Records the outcome of a request when it is dropped, so that cancelled requests are recorded too.
struct End<'a> {
    metrics: &'a CallMetrics,
    scope: &'a RequestScope,
    request: Summary,
    started: Instant,
    outcome: (&'static str, &'a IntCounter),
}

impl End<'_> {
    fn with<A: Answer>(mut self, result: &Result<A, Status>) {
        self.outcome = match result.as_ref().map(Answer::kind) {
            Ok(Kind::Ok) => ("ok", &self.metrics.ok),
            Ok(Kind::KeyError) => ("key_error", &self.metrics.key_error),
            Ok(Kind::RegionError) => ("region_error", &self.metrics.region_error),
            Err(_) => ("refused", &self.metrics.refused),
        };
        if result.as_ref().is_ok_and(Answer::is_busy) {
            self.metrics.shared.busy.inc();
        }
    }

    fn describe(&self, took: Duration, stages: Stages) -> SlowRequest {
        let us = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        SlowRequest {
            unix_ms: us(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()) / 1_000,
            call: self.metrics.name.to_owned(),
            outcome: self.outcome.0.to_owned(),
            user: self.scope.user_name(),
            total_us: us(took),
            latch_us: us(stages.latch),
            quorum_us: us(stages.quorum),
            disk_us: us(stages.disk),
            apply_us: us(stages.apply),
            ..self.request.describe()
        }
    }
}

impl Drop for End<'_> {
    fn drop(&mut self) {
        let (took, stages, shared) = (self.started.elapsed(), stages::current(), &self.metrics.shared);
        self.outcome.1.inc();
        self.metrics.seconds.observe(took.as_secs_f64());
        if stages.has_written {
            let times = [stages.latch, stages.quorum, stages.disk, stages.apply];
            shared.write_stages.iter().zip(times).for_each(|(stage, time)| stage.observe(time.as_secs_f64()));
        }
        shared.slow.note(self.started, took, &self.request, || self.describe(took, stages));
    }
}

macro_rules! calls {
    ($($field:ident $name:literal),* $(,)?) => {
        /// The counters of all calls of `tinykvpb.TinyKv` and `tikvpb.Tikv`. A call has the same counters in both
        /// services, whether it arrives as a unary call or on a stream.
        #[derive(Debug)]
        pub struct Calls {
            $(pub(super) $field: CallMetrics,)*
            shared: Arc<Shared>,
        }

        impl Default for Calls {
            fn default() -> Self {
                Self::with_slow_log(Arc::default())
            }
        }

        impl Calls {
            /// Counters that report slow requests to `slow`.
            pub fn with_slow_log(slow: Arc<SlowLog>) -> Self {
                let shared = Arc::new(Shared::new(slow));
                Self { $($field: CallMetrics::new($name, shared.clone()),)* shared }
            }

            /// All metrics, for registration with Prometheus.
            pub fn collectors(&self) -> Vec<Box<dyn Collector>> {
                [$(self.$field.collectors(),)* self.shared.collectors()].into_iter().flatten().collect()
            }
        }
    };
}

calls! {
    kv_get "KvGet", kv_scan "KvScan", kv_prewrite "KvPrewrite", kv_commit "KvCommit",
    kv_check_txn_status "KvCheckTxnStatus", kv_batch_rollback "KvBatchRollback", kv_resolve_lock "KvResolveLock",
    kv_batch_get "KvBatchGet", kv_cleanup "KvCleanup", kv_scan_lock "KvScanLock", kv_txn_heart_beat "KvTxnHeartBeat",
    kv_check_secondary_locks "KvCheckSecondaryLocks",
    kv_pessimistic_lock "KvPessimisticLock", kv_pessimistic_rollback "KVPessimisticRollback",
    kv_gc "KvGC", kv_delete_range "KvDeleteRange", raw_delete_range "RawDeleteRange",
    unsafe_destroy_range "UnsafeDestroyRange",
    raw_get "RawGet", raw_put "RawPut", raw_delete "RawDelete", raw_scan "RawScan",
    raw_batch_get "RawBatchGet", raw_batch_put "RawBatchPut", raw_batch_delete "RawBatchDelete",
    raw_batch_scan "RawBatchScan", raw_compare_and_swap "RawCompareAndSwap", raw_get_key_ttl "RawGetKeyTTL",
    raw_checksum "RawChecksum", coprocessor "Coprocessor",
}

#[cfg(test)]
mod tests {
    use nokv_proto::kvrpcpb::RawGetResponse;

    use super::*;

    #[test]
    fn a_call_is_held_once_while_it_is_measured() {
        let calls = Calls::default();
        let held = [7u8; 1_000];
        let call = async move {
            tokio::task::yield_now().await;
            Ok(RawGetResponse { not_found: held.len() == 1_000, ..Default::default() })
        };
        let bytes = size_of_val(&call);
        assert!((1_000..2_000).contains(&bytes), "{bytes}");
        let measured = size_of_val(&calls.raw_get.measure(&RequestScope::unrestricted(), Summary::EMPTY, call));
        assert!(measured < bytes + 300, "{measured} bytes for a future of {bytes}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_is_given_up_is_logged_with_what_it_waited_for() {
        let slow = Arc::new(SlowLog::new(Duration::from_nanos(1), slog::Logger::root(slog::Discard, slog::o!())));
        let (calls, scope) = (Calls::with_slow_log(slow.clone()), RequestScope::unrestricted());
        let call = async { stages::latch(std::future::pending::<Result<RawGetResponse, Status>>()).await };
        let measured = calls.raw_get.measure(&scope, Summary::new(None, 7, [("k", 0)]), call);
        assert!(tokio::time::timeout(Duration::from_secs(2), measured).await.is_err());
        let [request] = &slow.recent(9)[..] else { panic!("one request") };
        assert_eq!([&request.call, &request.outcome, &request.key], ["RawGet", "given_up", "k"]);
        assert_eq!((request.start_ts, request.latch_us, request.quorum_us), (7, 2_000_000, 0));
    }

    #[tokio::test]
    async fn only_server_is_busy_counts_as_busy() {
        let (calls, scope) = (Calls::default(), RequestScope::unrestricted());
        for server_is_busy in [None, Some(Default::default()), None] {
            let error = Box::new(nokv_proto::errorpb::Error { server_is_busy, ..Default::default() });
            let call = std::future::ready(Ok(RawGetResponse::refused(error)));
            calls.raw_get.measure(&scope, Summary::EMPTY, call).await.unwrap();
        }
        assert_eq!((calls.shared.busy.get(), calls.raw_get.region_error.get()), (1, 3));
    }
}
