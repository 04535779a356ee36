//! What a node keeps in memory for the dashboards of all nodes, and the service `nokvpb.Dashboard`, which returns it.
//! Nothing here is on the path of a request: counters and heartbeats are read every five seconds.
//!
//! * `samples.rs`: a store's requests in the last hour; rates and percentiles of several stores together.
//! * `service.rs`: the gRPC calls.

mod samples;
mod service;

use std::sync::Arc;
use std::time::Duration;

use nokv_engine::Engine;
use nokv_placement::key_map::{KeyMap, STEP_MS};
use nokv_proto::nokvpb::StoreStatistics;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use self::samples::Samples;
pub use self::samples::{Point, SAMPLE_MS, points};
use crate::access::now_ms;
use crate::placement::Placement;

/// The recent history of a store, and of the key space while its node leads placement. Clones share it.
#[derive(Debug)]
pub struct History<E: Engine> {
    placement: Option<Placement<E>>,
    samples: Arc<Mutex<Samples>>,
    /// Locked only on threads that may block.
    key_map: Arc<Mutex<KeyMap>>,
}

impl<E: Engine> Clone for History<E> {
    fn clone(&self) -> Self {
        Self { placement: self.placement.clone(), samples: self.samples.clone(), key_map: self.key_map.clone() }
    }
}

impl<E: Engine> History<E> {
    /// An empty history. `placement` is `None` on a node that cannot host it.
    pub fn new(placement: Option<Placement<E>>) -> Self {
        Self { placement, samples: Arc::default(), key_map: Arc::default() }
    }

    /// Records until it is dropped. `statistics` returns this store's counters, and may block.
    pub async fn record(self, statistics: impl Fn() -> StoreStatistics + Clone + Send + 'static) {
        let samples = async {
            loop {
                let (time_ms, statistics) = (now_ms(), statistics.clone());
                let Ok(counters) = spawn_blocking(statistics).await else { return };
                self.samples.lock().add(time_ms, counters);
                sleep(until_next(now_ms(), SAMPLE_MS)).await;
            }
        };
        let key_map = async {
            let Some(placement) = &self.placement else { return };
            let mut last = None;
            loop {
                sleep(until_next(placement.key_map_time_ms(), STEP_MS)).await;
                let (placement, key_map) = (placement.clone(), self.key_map.clone());
                // It fails on a node that is not the leader, which has nothing to record.
                let recorded = spawn_blocking(move || {
                    let (time_ms, loads) = (placement.key_map_time_ms(), placement.key_map_loads(last).ok()?);
                    key_map.lock().record(time_ms, &loads.starts, &loads.flows);
                    Some(loads)
                });
                last = recorded.await.ok().flatten();
            }
        };
        tokio::join!(samples, key_map);
    }
}

/// The time until just after the next multiple of `step_ms`, so that all nodes record the same intervals.
fn until_next(now_ms: u64, step_ms: u64) -> Duration {
    Duration::from_millis(step_ms - now_ms % step_ms + 10)
}
