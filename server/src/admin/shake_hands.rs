//! One handshake with whoever is at an address, over a connection of its own: this store says which directory it has,
//! and learns the same of the other.

use std::time::Duration;

use nokv_proto::nokvpb::admin_client::AdminClient;
use nokv_proto::nokvpb::{HandshakeRequest, HandshakeResponse};
use nokv_transport::tls::Tls;
use nokv_transport::{Dialer, Patience};
use tokio::time::timeout;

/// How long one store is waited for.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Says who this node is at an address; what is answered there.
pub async fn shake_hands(address: &str, request: HandshakeRequest, tls: Option<&Tls>) -> Option<HandshakeResponse> {
    meet(&Dialer { tls: tls.cloned(), carrier: None }, address, request).await
}

/// The same through `dialer`.
pub(crate) async fn meet(dialer: &Dialer, address: &str, request: HandshakeRequest) -> Option<HandshakeResponse> {
    let mut client = AdminClient::new(dialer.dial(address, Patience::STORE).ok()?);
    Some(timeout(ANSWER_MAX, client.meet(request)).await.ok()?.ok()?.into_inner())
}
