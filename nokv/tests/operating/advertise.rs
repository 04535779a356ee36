//! Where a node says that it is: clients and other stores get what `--advertise-addr` says, and never an address that
//! nobody can dial.

use nokv_proto::etcdserverpb::MemberListRequest;
use nokv_proto::etcdserverpb::cluster_client::ClusterClient;
use nokv_proto::pdpb::{GetMembersRequest, GetStoreRequest};
use tempfile::TempDir;

use crate::harness::{Node, serve, until};

#[test]
fn an_address_that_nobody_can_dial_is_refused() {
    let folder = TempDir::new().unwrap();
    // It is refused before it listens, and leaves nothing behind.
    for everywhere in ["0.0.0.0:20160", "[::]:20160"] {
        let refused = serve(folder.path(), &["--addr", everywhere]).output().unwrap();
        let said = String::from_utf8(refused.stderr).unwrap();
        assert_eq!(refused.status.code(), Some(2), "{said}");
        assert!(said.contains("--advertise-addr HOST:PORT"), "{said}");
    }
    let refused = serve(folder.path(), &["--advertise-addr", "0.0.0.0:20160"]).output().unwrap();
    assert_eq!(refused.status.code(), Some(2));
    assert!(String::from_utf8(refused.stderr).unwrap().contains("wildcard address cannot be advertised"));
}

#[tokio::test]
async fn everybody_gets_the_advertised_address() {
    let folders = [TempDir::new().unwrap(), TempDir::new().unwrap()];
    let first = Node::start(folders[0].path(), &["--status-addr", "127.0.0.1:0", "--advertise-addr", "localhost:0"]);
    first.json(&["store", "list"]);
    let port = first.address.rsplit_once(':').unwrap().1;
    let advertised = format!("localhost:{port}");
    let second = Node::start(folders[1].path(), &["--status-addr", "off", "--join", &advertised]);
    until("the second to be known", || {
        let stores = first.json(&["store", "list"]);
        if stores.as_array().unwrap().len() == 2 { Ok(()) } else { Err(stores) }
    });
    let url = format!("http://{advertised}");
    for node in [&first, &second] {
        let members = node.pd().await.get_members(GetMembersRequest::default()).await.unwrap().into_inner();
        assert_eq!(members.leader.unwrap().client_urls, [&*url]);
        let mut etcd = ClusterClient::connect(format!("http://{}", node.address)).await.unwrap();
        let listed = etcd.member_list(MemberListRequest::default()).await.unwrap().into_inner().members;
        assert_eq!(listed[0].client_urls, [&*url]);
    }
    let request = GetStoreRequest { store_id: 1, ..Default::default() };
    let store = first.pd().await.get_store(request).await.unwrap().into_inner().store.unwrap();
    assert_eq!(store.address, advertised);
    let (host, _) = store.status_address.rsplit_once(':').unwrap();
    assert_eq!(host, "localhost");
}
