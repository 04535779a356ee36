//! Keeps the logs of a raft loop within its share of the store's limit. Only leaders compact, so each loop tells the
//! other stores what it needs (`liveness.rs`).

use std::sync::atomic::Ordering;

use super::Store;
use crate::log_sizes::LogPressure;
use crate::peer::Peer;

impl Store {
    /// Compacts the logs that are led here and are too large for the store of any member.
    pub(super) fn limit_logs(&mut self) {
        let (config, delegates) = (&self.context.config, &self.context.delegates);
        let limit = config.store_log_bytes_max().min(delegates.log_limit().load(Ordering::Relaxed));
        // Every active peer has just been ticked, and hibernated ones have small logs.
        let active = self.dirty.iter().filter_map(|region| self.peers.get(region));
        let sizes = active.map(Peer::log_bytes).filter(|bytes| *bytes >= config.log_bytes_min());
        self.log_pressure = LogPressure::of(sizes.collect(), limit / config.raft_loops as u64);
        let all = self.log_pressures_of_others().chain([(delegates.store(), self.log_pressure)]);
        let mut pressures: Vec<_> = all.filter(|(_, pressure)| *pressure != LogPressure::default()).collect();
        if pressures.is_empty() {
            return;
        }
        pressures.sort_by_key(|(store, _)| *store);
        let of_store = |id: u64| {
            let first = pressures.partition_point(|(store, _)| store.0 < id);
            pressures.iter().skip(first).take_while(move |(store, _)| store.0 == id).map(|(_, pressure)| *pressure)
        };
        for peer in self.peers.values_mut().filter(|peer| !peer.is_hibernated() && peer.leads()) {
            let bytes = peer.log_bytes();
            let of_members = || peer.region().peers.iter().flat_map(|member| of_store(member.store_id));
            if of_members().any(|pressure| pressure.compacts(bytes)) {
                let is_forced = of_members().any(|pressure| pressure.forces(bytes));
                if peer.compact_early(is_forced) {
                    peer.wake();
                    self.dirty.insert(peer.region_id());
                }
            }
        }
    }
}
