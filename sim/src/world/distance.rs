//! The way to a cluster from another site. Clients whose numbers are in [`FAR_CLIENTS`] take it to stores, feeds and
//! placement, in addition to the links that all clients have.

use std::ops::Range;
use std::time::Duration;

use super::World;

/// The numbers of clients at the other site.
pub const FAR_CLIENTS: Range<u64> = 1_000_000..2_000_000;

/// The state of the way between two sites.
#[derive(Clone, Copy, Debug, Default)]
pub struct Distance {
    /// Delay of each request and response.
    pub delay: Duration,
    /// Nothing gets through.
    pub is_cut: bool,
}

impl World {
    /// What lies between this cluster and a client.
    pub fn distance_of(&self, client: u64) -> Distance {
        if FAR_CLIENTS.contains(&client) { *self.distance.lock() } else { Distance::default() }
    }
}
