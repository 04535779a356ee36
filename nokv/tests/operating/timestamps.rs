//! `nokv tso --addr` gives a cluster's own timestamps to programs that know a timestamp server, over HTTP and on a
//! stream, wherever placement leads.

use nokv_client::{NetworkOracle, TimestampOracle as _};
use nokv_proto::pdpb::{TsoRequest, WatchGlobalConfigRequest};
use tempfile::TempDir;
use tokio_stream::StreamExt as _;

use crate::harness::{Node, Tso};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_timestamps_of_placement_are_served_at_an_address_of_their_own() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &["--status-addr", "off"]);
    let committed = |value| node.json(&["put", "apple", value])["commit_ts"].as_u64().unwrap();
    let before = committed("1");
    let tso = Tso::serving(&["--addr", &node.address]);
    let over_http = tso.timestamps(10);
    let url = format!("http://{}", tso.address);
    let on_a_stream = NetworkOracle::new(&url).unwrap().timestamps(1).await.unwrap().0;
    assert!(before < over_http && over_http + 9 < on_a_stream && on_a_stream < committed("2"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_graceful_shutdown_ends_an_open_stream_instead_of_waiting_for_it() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &["--status-addr", "off"]);
    node.json(&["put", "apple", "1"]);
    let requests = tokio_stream::once(TsoRequest { count: 1, ..Default::default() }).chain(tokio_stream::pending());
    let mut responses = node.pd().await.tso(requests).await.unwrap().into_inner();
    responses.message().await.unwrap().unwrap();
    let mut watch =
        node.pd().await.watch_global_config(WatchGlobalConfigRequest::default()).await.unwrap().into_inner();
    watch.message().await.unwrap().unwrap();
    let mut heartbeats = node.pd().await.region_heartbeat(tokio_stream::pending()).await.unwrap().into_inner();
    node.signal("TERM");
    for end in [responses.message().await.err(), watch.message().await.err(), heartbeats.message().await.err()] {
        let end = end.unwrap();
        assert!(end.code() == tonic::Code::Unavailable && std::error::Error::source(&end).is_none(), "{end:?}");
    }
}
