//! The Redis protocol without a listener, for the simulator.
//! Everything from the bytes of a connection on is the code that serves sockets.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use tokio::io::DuplexStream;
use tokio::sync::watch;

use super::Connection;
use super::serve::Shared;
use crate::Gateway;

/// The Redis port of one gateway.
#[derive(Clone)]
pub struct InMemoryRedis(Arc<Shared>);

impl InMemoryRedis {
    /// A port without connections.
    pub fn new(gateway: Gateway) -> Self {
        Self(Arc::new(Shared::new(gateway)))
    }

    /// Serves one connection until it closes.
    pub async fn serve(self, stream: DuplexStream) {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let session = self.0.sessions.begin(address, address);
        let (_stopping, mut stopped) = watch::channel(false);
        Connection::new(self.0, session, None).run(Box::new(stream), &mut stopped).await;
    }
}

impl std::fmt::Debug for InMemoryRedis {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("InMemoryRedis").finish_non_exhaustive()
    }
}
