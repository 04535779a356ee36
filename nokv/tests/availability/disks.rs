//! Leaders leave a node whose disk is slow or full. The rules are tested in placement's simulation; this test shows
//! that a real node reports what they need.

use super::cluster::Cluster;
use crate::harness::until;

/// Gives the only region to store 3.
fn lead_on_third(cluster: &Cluster) {
    until("store 3 leads", || cluster.run(2, &["region", "transfer-leader", "1", "3"]).0 == 0);
}

#[test]
fn a_slow_or_full_store_loses_its_leaders() {
    let mut cluster = Cluster::new();
    (0..3).for_each(|_| cluster.add(&[]));
    cluster.until_healthy();
    lead_on_third(&cluster);
    cluster.delay_syncs(3, 200);
    for is_slow in [true, false] {
        cluster.until_status("store 3 is shown as slow, and then no longer", |status| {
            cluster.until_written();
            status["problems"].to_string().contains("store 3 is slow") == is_slow && status["stores"][2]["leaders"] == 0
        });
        cluster.delay_syncs(3, 0);
    }
    cluster.restart_with(3, "--disk-reserve-mib=4000000000");
    lead_on_third(&cluster);
    cluster.until_written();
}
