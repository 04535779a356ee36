//! A scan of a whole region in one response, as TiKV's clients ask for it, with the default flags.
//! NoKV's own client is refused such a response, and asks for less.

use nokv_client::{Client, Options};
use nokv_proto::kvrpcpb::{Context, ScanRequest};
use nokv_proto::pdpb::GetRegionRequest;
use nokv_proto::tikvpb::batch_commands_request::{Request, request};
use nokv_proto::tikvpb::batch_commands_response::response;
use nokv_proto::tikvpb::{BatchCommandsRequest, tikv_client::TikvClient};
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};

use crate::harness::Node;

/// Values of 1 MiB: nearly the 144 MiB at which a region is split.
const VALUES: usize = 136;

async fn go_client(node: &Node) -> TikvClient<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{}", node.address)).unwrap().user_agent("grpc-go/1").unwrap();
    TikvClient::new(endpoint.connect().await.unwrap()).max_decoding_message_size(usize::MAX)
}

async fn scan_of_all(node: &Node) -> ScanRequest {
    // Waits until the node serves.
    let version = node.json(&["put", "z", "1"])["commit_ts"].as_u64().unwrap();
    let region = node.pd().await.get_region(GetRegionRequest::default()).await.unwrap().into_inner();
    let region = region.region.unwrap();
    let (region_epoch, peer) = (region.region_epoch, region.peers.first().copied());
    let context = Some(Context { region_id: region.id, region_epoch, peer, ..Context::default() });
    ScanRequest { context, end_key: "z".into(), version, limit: 10_240, ..Default::default() }
}

#[tokio::test]
async fn a_whole_region_fits_one_response_unless_the_node_has_less_memory() {
    let folder = TempDir::new().unwrap();
    let flags = ["--status-addr", "off", "--region-max-mib", "0"];
    let node = Node::start(folder.path(), &flags);
    let options = Options { deadline: std::time::Duration::from_secs(300), ..Options::default() };
    let client = Client::connect_to_cluster([node.address.clone()], options);
    for number in 0..VALUES {
        client.put(format!("a{number:03}"), vec![7; 1 << 20]).await.unwrap();
    }
    let scan = scan_of_all(&node).await;
    let mut go = go_client(&node).await;
    assert_eq!(go.kv_scan(scan.clone()).await.unwrap().into_inner().pairs.len(), VALUES);
    let requests = vec![Request { cmd: Some(request::Cmd::Scan(scan)) }];
    let frame = BatchCommandsRequest { requests, request_ids: vec![1], ..Default::default() };
    let mut frames = go.batch_commands(tokio_stream::iter([frame.clone()])).await.unwrap().into_inner();
    let response = frames.message().await.unwrap().unwrap().responses.remove(0);
    assert!(matches!(response.cmd, Some(response::Cmd::Scan(found)) if found.pairs.len() == VALUES));

    // A stream of NoKV's own client would break at a frame above 64 MiB.
    let own = TikvClient::connect(format!("http://{}", node.address)).await.unwrap();
    let frames = own.max_decoding_message_size(64 << 20).batch_commands(tokio_stream::iter([frame])).await;
    let refused = frames.unwrap().into_inner().message().await.unwrap().unwrap();
    assert!(format!("{refused:?}").contains("request less data at a time"));
    assert_eq!(client.scan(("a".."b").into(), 1_000).await.unwrap().len(), VALUES);

    drop((node, client));
    let node = Node::start(folder.path(), &[&flags[..], &["--response-memory-mib", "16"]].concat());
    let refused = go_client(&node).await.kv_scan(scan_of_all(&node).await).await.unwrap_err();
    assert!(refused.message().contains(&format!("the limit of {} bytes", 32 << 20)), "{refused:?}");
}
