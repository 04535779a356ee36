//! The logs of a store do not grow with the number of its regions: at rest, under writes, or while a store is down.
//! No region here reaches its own bounds.

use std::time::Duration;

use nokv_raftstore::Config;

use crate::cluster::Cluster;

const VALUE_BYTES: usize = 4_000;
const LOG_BYTES_MAX: u64 = 16_000;
const STORE_BYTES_MAX: u64 = 64 * LOG_BYTES_MAX;

/// Store 1 leads all regions.
fn start(regions: u8, hibernate_after_ticks: usize) -> Cluster {
    let bounds: Vec<u8> = (2..=regions).collect();
    let (log_bytes_slack, log_bytes_max) = (LOG_BYTES_MAX, LOG_BYTES_MAX);
    let config = Config { log_bytes_slack, log_bytes_max, hibernate_after_ticks, ..Config::default() };
    let mut cluster = Cluster::new(3, &bounds.chunks(1).collect::<Vec<_>>(), config);
    for region in 1..=regions {
        cluster.node(1).parts.store.campaign_first(nokv_transport::RegionId(region.into())).expect("raft campaigns");
    }
    cluster.run(Duration::from_millis(300));
    cluster
}

fn write_to_each(cluster: &mut Cluster, regions: u8) {
    let put = |region: u8| cluster.node(1).put(region.into(), &[region], &vec![7; VALUE_BYTES + usize::from(region)]);
    let writes: Vec<_> = (1..=regions).map(put).collect();
    cluster.run(Duration::from_secs(1));
    writes.into_iter().for_each(|mut write| assert_eq!(write.try_recv(), Ok(Some(Ok(())))));
}

fn bytes_on_disk(cluster: &mut Cluster, store: u64) -> u64 {
    let log = &cluster.node(store).log;
    let bounds = (1..=255).filter_map(|region| Some((region, log.bounds(region).expect("a sound disk")?)));
    let sizes = bounds.flat_map(|(region, (first, last))| log.sizes(region, first, last + 1).expect("a sound disk"));
    sizes.sum::<usize>() as u64
}

#[test]
fn a_region_compacts_its_log_before_it_hibernates_also_after_a_restart() {
    let mut cluster = start(5, 20);
    write_to_each(&mut cluster, 5);
    for store in 1..=3 {
        assert!(bytes_on_disk(&mut cluster, store) > 5 * VALUE_BYTES as u64);
        cluster.crash(store, 0);
        cluster.start(store);
    }
    cluster.run(Duration::from_secs(15));
    for store in 1..=3 {
        assert!(cluster.node(store).handle.regions().iter().all(|status| status.is_hibernated));
        assert!(bytes_on_disk(&mut cluster, store) < 500);
    }
}

#[test]
fn active_regions_share_the_stores_slack() {
    for regions in [10, 100] {
        let mut cluster = start(regions, 0);
        for _ in 0..3 {
            write_to_each(&mut cluster, regions);
            assert!((1..=3).all(|store| bytes_on_disk(&mut cluster, store) <= STORE_BYTES_MAX / 16), "{regions}");
        }
        assert!(cluster.up().all(|node| node.snapshots_begun == 0));
    }
}

#[test]
fn leaders_compact_for_a_store_that_only_follows() {
    let mut cluster = start(10, 1_000);
    write_to_each(&mut cluster, 10);
    assert!(bytes_on_disk(&mut cluster, 2) > 40_000);
    cluster.node(2).handle.limit_logs(16 * 20_000);
    cluster.run(Duration::from_secs(1));
    assert!(bytes_on_disk(&mut cluster, 2) <= 20_000);
}

#[test]
fn an_absent_store_gets_snapshots_only_for_the_logs_beyond_the_limit() {
    let mut cluster = start(100, 0);
    cluster.crash(3, 0);
    for _ in 0..3 {
        write_to_each(&mut cluster, 100);
        assert!((1..=2).all(|store| bytes_on_disk(&mut cluster, store) <= STORE_BYTES_MAX));
    }
    cluster.start(3);
    cluster.run(Duration::from_secs(5));
    for region in 1..=100 {
        assert_eq!(cluster.node(3).digest(region), cluster.node(1).digest(region), "region {region}");
    }
    let snapshots = cluster.node(1).snapshots_begun;
    assert!((1..50).contains(&snapshots), "{snapshots} snapshots");
}
