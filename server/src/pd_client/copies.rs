//! A directory of which there is a copy: two nodes would run as one store, and take back each other's promises.
//! Each node asks where placement knows its store to be, before it serves and whenever it registers.

use std::time::Duration;

use nokv_client::PlacementLeader;
use nokv_proto::nokvpb::HandshakeRequest;
use nokv_proto::pdpb::GetStoreRequest;
use nokv_raftstore::StoreIdent;
use nokv_transport::tls::Tls;
use nokv_transport::{Dialer, StoreId};
use tokio::time::timeout;

use crate::admin::meet;

/// Timeout of placement's answer.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// Where another node runs with this very directory, if one does where placement knows the store to be: one of the two
/// is a copy. `process` is this one's number, or 0 before it serves.
pub async fn runs_elsewhere(
    leader: &PlacementLeader,
    me: (&StoreIdent, u64),
    address: &str,
    tls: Option<&Tls>,
) -> Option<String> {
    find_copy(leader, me, address, &Dialer { tls: tls.cloned(), carrier: None }).await
}

/// The same through `dialer`.
pub(super) async fn find_copy(
    leader: &PlacementLeader,
    (me, process): (&StoreIdent, u64),
    address: &str,
    dialer: &Dialer,
) -> Option<String> {
    let known = former_address(leader, me, address).await?;
    let answer = meet(dialer, &known, hello(me)).await?;
    let is_this_store = answer.store_id == me.store.0 && answer.directory_id == me.directory && me.directory != 0;
    // One node may be known by several addresses.
    let is_this_node = process != 0 && answer.process_id == process;
    (is_this_store && !is_this_node).then_some(known)
}

/// The other store of this cluster that responds at `address`, if this store is moving to that address.
#[doc(hidden)]
pub async fn occupant(leader: &PlacementLeader, me: &StoreIdent, address: &str, tls: Option<&Tls>) -> Option<StoreId> {
    former_address(leader, me, address).await?;
    let answer = meet(&Dialer { tls: tls.cloned(), carrier: None }, address, hello(me)).await?;
    (answer.cluster_id == leader.cluster_id && answer.store_id != me.store.0).then_some(StoreId(answer.store_id))
}

/// The store's address in placement's records, if that differs from `address`.
async fn former_address(leader: &PlacementLeader, me: &StoreIdent, address: &str) -> Option<String> {
    let request = GetStoreRequest { header: Some(leader.header()), store_id: me.store.0 };
    let known = timeout(ANSWER_MAX, leader.client().get_store(request)).await.ok()?.ok()?.into_inner().store?.address;
    (known != address && !known.is_empty()).then_some(known)
}

fn hello(me: &StoreIdent) -> HandshakeRequest {
    HandshakeRequest { store_id: me.store.0, cluster_id: me.cluster, ..HandshakeRequest::default() }
}

/// The error for the operator of a node with a copied directory.
pub fn is_a_copy(store: StoreId, elsewhere: &str) -> String {
    format!(
        "the node at {elsewhere} runs store {store} with the same directory identity: one of the two directories is a \
         copy; stop the node with the copy, move the copy aside, and start that node with an empty directory"
    )
}
