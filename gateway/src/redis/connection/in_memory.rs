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

#[cfg(test)]
mod tests {
    use nokv_client::{Client, Options, Timestamp};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// If only the first command failed, the others would be committed without it once the cluster responds.
    #[tokio::test(start_paused = true)]
    async fn a_transaction_fails_as_a_whole_if_its_database_cannot_be_opened() {
        let client = Client::connect_to_cluster([], Options::default());
        let redis = InMemoryRedis::new(Gateway::new(client, slog::Logger::root(slog::Discard, slog::o!())));
        // With the time known, a transaction without commands needs no cluster, and would succeed.
        redis.0.clock.note(Timestamp(1));
        let (mut near, far) = tokio::io::duplex(4 << 10);
        near.write_all(b"MULTI\r\nSET a 1\r\nSET b 1\r\nEXEC\r\nQUIT\r\n").await.unwrap();
        redis.serve(far).await;
        let mut replies = String::new();
        near.read_to_string(&mut replies).await.unwrap();
        let codes: Vec<_> = replies.lines().filter_map(|line| line.split(' ').next()).collect();
        assert_eq!(codes, ["+OK", "+QUEUED", "+QUEUED", "-ERR", "+OK"], "{replies}");
    }
}
