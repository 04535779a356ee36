//! Sends Raft messages and reports send failures to the local peers. A leader then probes an unreachable follower until
//! the follower responds, and sends less to a follower whose send queue is full.

use std::collections::BTreeSet;

use nokv_proto::raft_serverpb::RaftMessage;
use nokv_transport::{Network, RegionId, SendRefused, StoreId};

use super::Store;

impl Store {
    /// Sends `messages` in order. Returns the number of messages that the network rejected.
    pub fn send(&mut self, network: &dyn Network, messages: &mut Vec<(StoreId, RaftMessage)>) -> u64 {
        if messages.is_empty() {
            return 0;
        }
        let (mut refused, mut unreachable, mut full) = (0, BTreeSet::new(), BTreeSet::new());
        let disk_usage = self.context.delegates.disks().usage(self.context.delegates.store());
        let pressure = self.context.delegates.pressures.of(self.context.delegates.store());
        for (to, mut message) in messages.drain(..) {
            message.nokv_write_pressure = pressure.into();
            message.set_disk_usage(disk_usage);
            let region = RegionId(message.region_id);
            let Err(why) = network.send(to, message) else { continue };
            refused += 1;
            if why == SendRefused::QueueFull {
                full.insert((region, to));
            } else {
                unreachable.insert(to);
            }
        }
        network.flush();
        // Report each store only once, because a report iterates over all regions.
        unreachable.into_iter().for_each(|store| self.unreachable(store));
        for (region, store) in full {
            self.peers.get_mut(&region).into_iter().for_each(|peer| peer.link_full(store));
        }
        refused
    }
}
