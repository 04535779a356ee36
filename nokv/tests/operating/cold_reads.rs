//! Every kind of read has its cache misses loaded off the request thread.
//! The node has no caches. Its disk may be fast, so each read is repeated until some of them must have been sampled.

use nokv_client::Options;
use nokv_client::blocking::Client;

use crate::harness::{Node, get};

#[test]
fn cache_misses_are_prefetched_and_change_no_response() {
    let (folder, flags) = (tempfile::tempdir().unwrap(), ["--block-cache-mib", "0", "--rpc-threads", "1"]);
    let node = Node::start(folder.path(), &flags);
    let connect = |node: &Node| Client::connect_to_cluster([node.address.clone()], Options::default()).unwrap();
    let client = connect(&node);
    client.put("key", "value").unwrap();
    client.block_on(client.client().raw_put("key", "raw")).unwrap();
    node.stop();
    let node = Node::start(folder.path(), &flags);
    let client = connect(&node);
    let prefetches = || {
        let metrics = get(&node.status, "/metrics").1;
        metrics.lines().find_map(|line| line.strip_prefix("nokv_prefetches_total ")).unwrap().to_owned()
    };
    let reads: [(&str, &dyn Fn()); 4] = [
        ("get", &|| assert_eq!(client.get("key").unwrap().unwrap(), "value")),
        ("scan", &|| assert_eq!(client.scan("k".."l", 10).unwrap().len(), 1)),
        ("raw get", &|| assert_eq!(client.block_on(client.client().raw_get("key")).unwrap().unwrap(), "raw")),
        ("raw scan", &|| {
            assert_eq!(client.block_on(client.client().raw_scan(("k".."l").into(), 10)).unwrap().len(), 1)
        }),
    ];
    for (name, read) in reads {
        let before = prefetches();
        (0..200).for_each(|_| read());
        assert_ne!(prefetches(), before, "{name}");
    }
}
