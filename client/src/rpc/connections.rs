//! Connections to stores, by runtime and address. If the wrong server responds, the connection is retired: its
//! requests complete, and the next request resolves the host name again and opens a new connection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nokv_transport::Recipient;
use tokio::time::Instant;

use super::RpcError;
use crate::per_runtime::PerRuntime;

/// The minimum age at which a connection is retired. It limits reconnects, because many requests fail together and a
/// wrong DNS entry persists for a while.
const AGE_MIN: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(super) struct Connections<T>(PerRuntime<BTreeMap<String, Entry<T>>>);

#[derive(Debug)]
struct Entry<T> {
    connection: Arc<T>,
    /// The expected server. It changes at most once, if the client learns the cluster id after connecting.
    recipient: Recipient,
    opened: Instant,
}

impl<T> Default for Connections<T> {
    fn default() -> Self {
        Self(PerRuntime::default())
    }
}

impl<T> Connections<T> {
    pub(super) fn get(
        &self,
        address: &str,
        recipient: Recipient,
        open: impl FnOnce() -> Result<T, RpcError>,
    ) -> Result<Arc<T>, RpcError> {
        let mut all = self.0.lock();
        if let Some(known) = all.get(address).filter(|known| known.recipient == recipient) {
            return Ok(known.connection.clone());
        }
        let connection = Arc::new(open()?);
        all.insert(address.to_owned(), Entry { connection: connection.clone(), recipient, opened: Instant::now() });
        Ok(connection)
    }

    pub(super) fn retire(&self, address: &str) {
        let mut all = self.0.lock();
        if all.get(address).is_some_and(|known| known.opened.elapsed() >= AGE_MIN) {
            all.remove(address);
        }
    }
}
