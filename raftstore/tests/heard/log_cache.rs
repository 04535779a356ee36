//! The entries that leaders keep in memory while a store is down: a bounded amount until it is missed, then none.
//! It catches up from their disks.

use std::time::Duration;

use nokv_engine::{Cf, Engine as _};
use nokv_raftstore::Config;

use crate::cluster::Cluster;

const REGIONS: u8 = 100;
const REGION_BYTES_MAX: usize = 2_000;

#[test]
fn entries_for_an_absent_follower_are_read_from_disk() {
    let bounds: Vec<u8> = (2..=REGIONS).collect();
    let splits: Vec<&[u8]> = bounds.chunks(1).collect();
    let mut cluster = Cluster::new(3, &splits, Config { cache_bytes_max: REGION_BYTES_MAX, ..Config::default() });
    let mut leaders: Vec<_> = (1..=REGIONS).map(|region| (region, cluster.elect(region.into()))).collect();
    let led = |store: &u64| leaders.iter().filter(|(_, leader)| leader == store).count();
    let absent = (1..=3).min_by_key(led).expect("there are stores");
    leaders.retain(|(_, leader)| *leader != absent);
    cluster.crash(absent, 0);

    for (region, leader) in &leaders {
        let mut write = cluster.node(*leader).put((*region).into(), &[*region], &[7; 1_500]);
        cluster.run(Duration::from_millis(5));
        assert_eq!(write.try_recv(), Ok(Some(Ok(()))));
    }
    cluster.run(Duration::from_millis(400));
    let cached = |cluster: &mut Cluster| cluster.up().map(|node| node.handle.log_cache_bytes()).max().unwrap_or(0);
    let bytes = cached(&mut cluster);
    assert!((1..=16 * REGION_BYTES_MAX).contains(&bytes), "{bytes} bytes before the store is missed");
    cluster.run(Duration::from_secs(8));
    assert_eq!(cached(&mut cluster), 0);

    cluster.start(absent);
    cluster.run(Duration::from_secs(2));
    for (region, _) in leaders {
        assert!(cluster.node(absent).engine.get(Cf::Raw, &[region]).expect("a sound disk").is_some(), "{region}");
    }
    assert!(cluster.up().all(|node| node.snapshots_begun == 0));
}
