//! A store's leadership continues through splits, and through nothing else: whatever another store may have written
//! in between must not be overlooked.

use std::time::Duration;

use nokv_raftstore::message::StoreMessage;
use nokv_raftstore::{Config, Leadership, RegionId, StoreId};

use crate::cluster::Cluster;

/// The leadership of `region` by `store`, and the origin of that leadership.
fn leadership(cluster: &mut Cluster, store: u64, region: u64) -> (Leadership, Leadership) {
    cluster.run(Duration::from_millis(500));
    let handle = &cluster.node(store).handle;
    let leadership = Leadership::here(handle, RegionId(region)).expect("the store leads");
    (leadership, leadership.origin(handle))
}

#[test]
fn a_split_continues_a_leadership_and_a_transfer_ends_it() {
    let mut cluster = Cluster::new(3, &[], Config::default());
    let home = cluster.elect(1);
    let (first, _) = leadership(&mut cluster, home, 1);
    for (parent, child, key) in [(1, 2, b"g"), (2, 3, b"p")] {
        let _split = cluster.node(home).split(parent, child, key);
        for region in [parent, child] {
            let (now, origin) = leadership(&mut cluster, home, region);
            assert!(now != first && origin == first, "region {region}");
        }
    }
    let other = home % 3 + 1;
    for (region, from, to) in [(1, home, other), (1, other, home), (3, home, other), (3, other, home)] {
        let (done, _begun) = futures_channel::oneshot::channel();
        cluster.node(from).send(StoreMessage::TransferLeader { region: RegionId(region), to: Some(StoreId(to)), done });
        let (now, origin) = leadership(&mut cluster, to, region);
        assert_eq!(origin, now, "region {region} on store {to}");
    }
}
