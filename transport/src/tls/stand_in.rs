//! Plain connections that stand in for encrypted ones while a cluster moves to TLS: where they lead is remembered for a
//! while, and TLS is tried there again and again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::dial::Protocol;
use super::identity::{HANDSHAKE_MAX, Tls};
use super::peer::Peer;

/// Addresses that gave an answer other than TLS, and when.
#[derive(Debug)]
pub(super) struct PlainAddresses {
    known: Mutex<BTreeMap<String, Instant>>,
    /// How long an answer counts, and how often a connection without TLS tries it.
    pub(super) retry_interval: Duration,
}

impl PlainAddresses {
    pub(super) fn new(retry_interval: Duration) -> Self {
        Self { known: Mutex::default(), retry_interval }
    }
}

/// Of a plain connection: its end makes the next one try TLS first. The server may have been replaced.
#[derive(Debug)]
pub(super) struct StandIn {
    tls: Tls,
    address: String,
}

impl Drop for StandIn {
    fn drop(&mut self) {
        self.tls.plain_addresses().known.lock().remove(&self.address);
    }
}

impl Tls {
    /// Whether `address` was found not to speak TLS just now.
    pub(super) fn is_known_as_plain(&self, address: &str) -> bool {
        let plain = self.plain_addresses();
        self.may_fall_back() && plain.known.lock().get(address).is_some_and(|at| at.elapsed() < plain.retry_interval)
    }

    pub(super) fn remember_as_plain(&self, address: &str) {
        self.plain_addresses().known.lock().insert(address.to_owned(), Instant::now());
    }

    /// The other end of a plain connection to `address`; it ends once TLS is spoken there.
    pub(super) fn stand_in(&self, address: &str, protocol: Protocol) -> Arc<Peer> {
        let _stand_in = Some(StandIn { tls: self.clone(), address: address.to_owned() });
        let peer = Arc::new(Peer { _stand_in, ..Peer::default() });
        let (tls, address, weak) = (self.clone(), address.to_owned(), Arc::downgrade(&peer));
        tokio::spawn(async move {
            loop {
                sleep(tls.plain_addresses().retry_interval).await;
                if weak.strong_count() == 0 {
                    return;
                }
                let Ok(Ok(stream)) = timeout(HANDSHAKE_MAX, TcpStream::connect(&address)).await else { continue };
                if tls.shake_hands(stream, &address, protocol).await.is_ok() {
                    tls.plain_addresses().known.lock().remove(&address);
                    return weak.upgrade().iter().for_each(|peer| peer.end("the server now accepts TLS"));
                }
            }
        });
        peer
    }
}
