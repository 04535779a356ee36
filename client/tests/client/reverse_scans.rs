//! Scans from the last key to the first.
//! They have the same rows as forwards, whatever regions, pages and locks there are.

use nokv_client::{Error, InvalidInput, Options, ScanRange};

use crate::cluster::Cluster;
use crate::faults::{Effect, Fault};
use crate::scans::{fill, shown};

#[tokio::test(start_paused = true)]
async fn a_reverse_scan_has_the_same_rows_the_last_one_first() {
    let cluster = Cluster::new();
    let client = cluster.client_with(Options { scan_page_rows: 3, ..Options::default() });
    let mut all = fill(&client).await;
    // Bounds that no user key has, and a region without keys.
    for (id, at) in [(4, "\0"), (5, "a15 is a raw key"), (6, "x"), (7, "k")] {
        cluster.state.lock().split_at_bytes(at.into(), id);
    }
    let client = cluster.client_with(Options { scan_page_rows: 3, ..Options::default() });
    all.reverse();
    for limit in [0, 1, 3, 7, 8, 9, 40, 41] {
        let rows = client.scan_reverse(.., limit).await.unwrap();
        assert_eq!(shown(&rows), all[..limit.min(40)], "limit {limit}");
    }
    let inside: Vec<_> = all.iter().filter(|row| "h" <= row.as_str() && row.as_str() < "p").cloned().collect();
    assert_eq!(shown(&client.scan_reverse("h".."p", 1_000).await.unwrap()), inside);
    assert_eq!(shown(&client.scan_reverse(.."p", 2).await.unwrap()), inside[..2]);
    assert_eq!(shown(&client.scan_reverse(.."a", 2).await.unwrap()), [""; 0]);
    assert_eq!(client.scan_reverse("p".."h", 1).await, Err(InvalidInput::EmptyRange.into()));
}

#[tokio::test(start_paused = true)]
async fn a_reverse_scan_follows_splits_and_leaders_and_resolves_locks() {
    let cluster = Cluster::new();
    let client = cluster.client_with(Options {
        scan_page_rows: 4,
        one_phase_commit: false,
        async_commit: false,
        ..Options::default()
    });
    let all = fill(&client).await;
    cluster.fail(Fault::always("KvCommit", Effect::Swallow).in_region(1));
    cluster.fail(Fault::always("KvCommit", Effect::Swallow).in_region(3));
    let mutations = ["k02", "a05", "a15", "z04"].map(|key| nokv_client::Mutation::put(key, "new"));
    let start_ts = client.timestamp().await.unwrap();
    client.two_phase_commit("k02", mutations.to_vec(), start_ts).await.unwrap();
    client.drain().await;
    assert_eq!(cluster.locked(), ["a05", "a15", "z04"]);
    cluster.split("a20", 4);
    cluster.fail(Fault::before("KvScan", |state| state.split("k", 5)).times(1).in_region(2));
    cluster.lead(3, Some(1));
    let rows = client.scan_reverse(.., 1_000).await.unwrap();
    let changed = |row: &String| ["k02", "a05", "a15", "z04"].iter().any(|key| row.starts_with(key));
    let expected = all.iter().rev().map(|row| if changed(row) { row.replace("=v", "=new") } else { row.clone() });
    assert_eq!(shown(&rows), expected.collect::<Vec<_>>());
    assert_eq!(cluster.locked(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn own_writes_lie_over_the_snapshot_backwards_too() {
    let cluster = Cluster::new();
    let client = cluster.client_with(Options { scan_page_rows: 3, ..Options::default() });
    for key in ["a", "c", "e", "k", "m", "z"] {
        client.put(key, "v").await.unwrap();
    }
    let mut transaction = client.begin().await.unwrap();
    for key in ["a", "k", "nothing"] {
        transaction.delete(key).unwrap();
    }
    for key in ["b", "e", "zz"] {
        transaction.put(key, "own").unwrap();
    }
    transaction.lock_key("m").unwrap();
    let expected = ["zz=own", "z=v", "m=v", "e=own", "c=v", "b=own"];
    for limit in 0..8 {
        let rows = transaction.scan_reverse(.., limit).await.unwrap();
        assert_eq!(shown(&rows), expected[..limit.min(6)], "limit {limit}");
    }
    let rows = transaction.scan_reverse("c".."zz", 10).await.unwrap();
    assert_eq!(shown(&rows), ["z=v", "m=v", "e=own", "c=v"]);
    assert_eq!(transaction.scan(ScanRange::new("b", "b"), 10).await, Ok(Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn a_store_that_reads_forwards_only_is_no_store_without_rows() {
    let cluster = Cluster::new();
    let client = cluster.client();
    let unknown = nokv_client::RpcError::Unimplemented("KvScan of TiKV".to_owned());
    cluster.fail(Fault::always("KvScan", Effect::Fail(unknown)));
    let error = client.scan_reverse(.., 10).await.unwrap_err();
    assert!(matches!(error, Error::Refused { .. }), "{error}");
}
