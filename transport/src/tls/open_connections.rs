//! The connections of a process that knows TLS: how many there are at which port, with it and without; and the end of
//! those whose certificates are not valid any more.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::UnixTime;
use rustls::{CertificateError, Error};

use super::dial::server_name;
use super::identity::Tls;
use super::load::Loaded;
use super::peer::{Peer, Shown};

/// Smallest number of connections at which the list is looked through for those that are gone.
const TIDIED_FROM: usize = 64;

/// The other ends of open connections.
#[derive(Debug, Default)]
pub(super) struct OpenConnections(Mutex<List>);

#[derive(Debug, Default)]
struct List {
    peers: Vec<Weak<Peer>>,
    /// Number of entries at which it is tidied next: twice as many as there were connections the last time.
    tidied_at: usize,
}

impl OpenConnections {
    pub(super) fn add(&self, peer: &Arc<Peer>) {
        let mut list = self.0.lock();
        list.peers.push(Arc::downgrade(peer));
        if list.peers.len() > list.tidied_at.max(TIDIED_FROM) {
            list.peers.retain(|peer| peer.strong_count() > 0);
            list.tidied_at = 2 * list.peers.len();
        }
    }

    pub(super) fn all(&self) -> Vec<Arc<Peer>> {
        // Not dropped while the list is locked.
        self.0.lock().peers.iter().filter_map(Weak::upgrade).collect()
    }
}

impl Loaded {
    /// See [`Tls::is_for`].
    pub(super) fn is_for(&self, address: &str) -> bool {
        let Some((name, own)) = server_name(address).ok().zip(self.own.as_deref()) else { return false };
        let dialled = Shown { certificates: own.certificates.clone(), expires: own.expires, dialled: Some(name) };
        let verified = verify(&dialled, self, UnixTime::now());
        !matches!(
            verified,
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }
            ))
        )
    }
}

impl Tls {
    /// Open connections that others have made, by port and by whether they are encrypted.
    #[must_use]
    pub fn accepted_connections(&self) -> BTreeMap<(&'static str, bool), usize> {
        let mut counts = BTreeMap::new();
        for peer in self.open_connections().all() {
            if let Some(port) = peer.port {
                *counts.entry((port, peer.is_encrypted)).or_default() += 1;
            }
        }
        counts
    }

    /// When the own certificate expires, in seconds since 1970; `None` if there is none.
    #[must_use]
    pub fn expires(&self) -> Option<u64> {
        self.now().own.as_ref().map(|own| own.expires.as_secs())
    }

    /// Whether the own certificate names `address` (`host:port`): those who dial it accept no other.
    #[must_use]
    pub fn is_for(&self, address: &str) -> bool {
        self.now().is_for(address)
    }

    /// Ends the connections of which a certificate, of either end, would not be accepted now. Those that have not
    /// expired are only looked at if `all`: after the files have changed. Returns whose connections they were. It takes
    /// some time for each, and should not be called where others wait.
    #[must_use]
    pub fn end_invalid(&self, all: bool) -> Vec<String> {
        let (now, loaded) = (UnixTime::now(), self.now());
        let mut ended = Vec::new();
        for peer in self.open_connections().all() {
            let both = [peer.shown.as_ref(), peer.own.as_deref()].into_iter().flatten();
            let refused = both
                .filter(|shown| all || shown.expires < now)
                .find_map(|shown| verify(shown, &loaded, now).err())
                .filter(|_| !peer.has_ended());
            if let Some(why) = refused {
                peer.end(&format!("its certificate is no longer valid: {why}"));
                ended.push(format!("{}: {why}", peer.common_name().unwrap_or_default()));
            }
        }
        ended
    }
}

fn verify(shown: &Shown, loaded: &Loaded, now: UnixTime) -> Result<(), Error> {
    let Some((first, rest)) = shown.certificates.split_first() else { return Ok(()) };
    match (&shown.dialled, &loaded.clients) {
        (Some(name), _) => loaded.servers.verify_server_cert(first, rest, name, &[], now).map(drop),
        (None, Some(clients)) => clients.verify_client_cert(first, rest, now).map(drop),
        (None, None) => Ok(()),
    }
}
