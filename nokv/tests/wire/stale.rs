//! Stale reads, on three real nodes with a timestamp server: up to the resolved timestamp one replica serves them
//! alone, though no other store is there.

use std::time::Duration;

use nokv_client::{Client, Options, ReadFrom, Timestamp};
use nokv_proto::kvrpcpb::{Context, GetRequest};

use super::cluster::{Cluster, STORES, context};
use super::rig::{connect, key, text};
use crate::harness::Tso;

/// The value of the key `a` as of `version`, read at one store; `None` = the store does not know.
async fn read(cluster: &Cluster, store: u64, version: Timestamp) -> Option<String> {
    let mut client = connect(cluster.node(store).address()).await;
    let context = Some(Context { stale_read: true, ..context(1, store) });
    let get = GetRequest { context, key: key("a"), version: version.0, ..Default::default() };
    let answer = client.kv_get(get).await.unwrap().into_inner();
    if answer.region_error.is_some() {
        return None;
    }
    assert_eq!(answer.error, None);
    Some(text(&answer.value))
}

fn resolved_ts_reads(cluster: &Cluster, store: u64) -> u64 {
    cluster.node(store).raftstore().metrics().resolved_ts_reads()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_replica_alone_serves_reads_up_to_the_resolved_timestamp() {
    let directory = tempfile::tempdir().unwrap();
    let tso = Tso::start(directory.path(), &[]);
    let url = format!("http://{}", tso.address);
    let mut cluster = Cluster::start_with_tso(&url).await;
    let options = Options { read_from: ReadFrom::ResolvedTs, ..Options::default() };
    let client = Client::connect_to(cluster.addresses(), &url, options).unwrap();
    let then = client.put("a", "1").await.unwrap();
    client.put("a", "2").await.unwrap();
    let remains = loop {
        if let Some(leader) = cluster.leader_of(1) {
            break STORES.into_iter().find(|store| *store != leader).unwrap();
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    };
    // The leader is asked until it has resolved the timestamp.
    while resolved_ts_reads(&cluster, remains) == 0 {
        if let Some(value) = read(&cluster, remains, then).await {
            assert_eq!(value, "1");
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    // The client does the same, and what it reads now is new all the same.
    assert_eq!(client.get_at("a", then).await.unwrap().as_deref(), Some(&b"1"[..]));
    assert_eq!(client.get("a").await.unwrap().as_deref(), Some(&b"2"[..]));
    for store in STORES.into_iter().filter(|store| *store != remains) {
        cluster.stop_node(store).await;
    }
    assert_eq!(read(&cluster, remains, then).await.as_deref(), Some("1"));
    // Of what came after that, nobody can say that it is all.
    let later = client.timestamp().await.unwrap();
    assert_eq!(read(&cluster, remains, later).await, None);
    drop(client);
    cluster.stop().await;
}
