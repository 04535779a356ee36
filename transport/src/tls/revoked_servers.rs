//! A client's connections to nodes whose certificates were revoked: they end within a minute. All other ends are the
//! nodes' to make, who do so gently.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::UnixTime;
use rustls::{CertificateError, Error};
use tokio::time::sleep;

use super::identity::{Shared, Tls};
use super::load::Loaded;
use super::peer::Peer;

/// How often it is looked whether there is a new list.
const LOOK: Duration = Duration::from_secs(20);

/// While it is there, somebody looks.
struct Watch(Weak<Shared>);

impl Drop for Watch {
    fn drop(&mut self) {
        self.0.upgrade().iter().for_each(|shared| shared.is_watched.store(false, Ordering::Release));
    }
}

impl Tls {
    /// Looks after the connections of this identity, if nobody does. To be called within a tokio runtime, with which it
    /// ends; the next connection of another begins anew.
    pub(super) fn watch_revocations(&self) {
        self.watch_revocations_every(LOOK);
    }

    /// Sets how often open connections are checked for revoked servers. For tests, before the first connection.
    #[doc(hidden)]
    pub fn watch_revocations_every(&self, interval: Duration) {
        if self.shared.is_watched.swap(true, Ordering::AcqRel) {
            return;
        }
        let watch = Watch(Arc::downgrade(&self.shared));
        let mut checked = self.now().clone();
        tokio::spawn(async move {
            loop {
                sleep(interval).await;
                let Some(tls) = watch.0.upgrade().map(Self::over) else { return };
                let now = tls.now().clone();
                if Arc::ptr_eq(&now, &checked) {
                    continue;
                }
                for peer in tls.open_connections().all().iter().filter(|peer| is_revoked(peer, &now)) {
                    peer.end("its certificate was revoked");
                }
                checked = now;
            }
        });
    }
}

fn is_revoked(peer: &Peer, loaded: &Loaded) -> bool {
    let Some(shown) = &peer.shown else { return false };
    let (Some((first, rest)), Some(name)) = (shown.certificates.split_first(), &shown.dialled) else { return false };
    let verified = loaded.servers.verify_server_cert(first, rest, name, &[], UnixTime::now());
    matches!(verified, Err(Error::InvalidCertificate(CertificateError::Revoked)))
}
