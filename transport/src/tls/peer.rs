//! Who is at the other end of a connection, by its certificate: a name, and whether it is a node. That the certificate
//! is genuine was checked before, and is checked again while the connection lasts.
//!
//! A server's requests carry an `Arc<Peer>` in their extensions, the same for all of a connection: [`Peer::of`]. There
//! is none where the server does not speak TLS; everybody may do everything then.

use std::net::IpAddr;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::sync::watch;
use tonic::codegen::http::Extensions;
use tonic::{Code, Status};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::stand_in::StandIn;

/// Name in a verified certificate, and whether it may speak as a server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerName {
    /// The common name; empty if there is none.
    pub common_name: String,
    /// True if the certificate is one for servers, as those of nodes are. A user's is not.
    pub is_server: bool,
}

impl PeerName {
    /// The name in a certificate that was verified before; `None` if it cannot be read.
    pub(super) fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
        let mut names = certificate.subject().iter_common_name();
        let common_name = names.next().and_then(|name| name.as_str().ok()).unwrap_or_default().to_owned();
        let usage = certificate.extended_key_usage().ok()?;
        Some(Self { common_name, is_server: usage.is_some_and(|usage| usage.value.server_auth) })
    }
}

/// The other end of a connection to or from an identity.
#[derive(Debug, Default)]
pub struct Peer {
    pub(super) name: Option<PeerName>,
    pub(super) is_node: bool,
    pub(super) is_encrypted: bool,
    pub(super) is_proxied: bool,
    pub(super) may_only_probe: bool,
    /// Where it is.
    pub(super) address: Option<IpAddr>,
    /// The port that it has dialled; `None` if it was dialled itself.
    pub(super) port: Option<&'static str>,
    pub(super) shown: Option<Shown>,
    /// What it was shown here, if it has dialled. It would not take that any more either, once it is not valid.
    pub(super) own: Option<Arc<Shown>>,
    /// What it stands in for, if it was to be encrypted.
    pub(super) _stand_in: Option<StandIn>,
    /// Why the connection has to end.
    pub(super) ended: watch::Sender<Option<String>>,
}

/// What was verified when the connection was made.
#[derive(Debug)]
pub(super) struct Shown {
    pub(super) certificates: Vec<CertificateDer<'static>>,
    pub(super) expires: UnixTime,
    /// The name by which it was dialled; `None` if it has dialled itself.
    pub(super) dialled: Option<ServerName<'static>>,
}

impl Shown {
    pub(super) fn new(certificates: &[CertificateDer<'_>], dialled: Option<ServerName<'static>>) -> Option<Self> {
        let (_, first) = X509Certificate::from_der(certificates.first()?).ok()?;
        let expires = u64::try_from(first.validity().not_after.timestamp()).unwrap_or_default();
        let certificates = certificates.iter().map(|one| one.clone().into_owned()).collect();
        Some(Self {
            certificates,
            expires: UnixTime::since_unix_epoch(std::time::Duration::from_secs(expires)),
            dialled,
        })
    }
}

impl Peer {
    /// Who has sent a request, by its extensions; `None` if this server does not speak TLS.
    #[must_use]
    pub fn of(extensions: &Extensions) -> Option<&Arc<Self>> {
        extensions.get()
    }

    /// The common name in its certificate, which is a user's name or a node's; `None` if it has shown none.
    #[must_use]
    pub fn common_name(&self) -> Option<&str> {
        self.name.as_ref().map(|name| name.common_name.as_str())
    }

    /// Its address, if the connection is encrypted and was not broken from the beginning.
    #[must_use]
    pub fn address(&self) -> Option<IpAddr> {
        self.address
    }

    /// Whether it has shown the certificate of a node.
    #[must_use]
    pub fn is_node(&self) -> bool {
        self.is_node
    }

    /// Whether the connection is encrypted. If it is not, anybody may be there.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.is_encrypted
    }

    /// Whether it is known who it is. Behind TLS, who has shown no certificate is nobody.
    #[must_use]
    pub fn is_identified(&self) -> bool {
        self.name.is_some() || !self.is_encrypted
    }

    /// Whether it lacks a certificate that the server requires. No token makes up for that.
    #[doc(hidden)]
    #[must_use]
    pub fn may_only_probe(&self) -> bool {
        self.may_only_probe
    }

    /// Whether a node passes on what others ask it, as timestamp servers of a cluster do. The name is that node's then,
    /// and not of who asks.
    #[must_use]
    pub fn is_proxied(&self) -> bool {
        self.is_proxied
    }

    /// Whether it may do what only nodes do. While a cluster moves to TLS, nodes without it are served as well.
    #[must_use]
    pub fn may_act_as_node(&self) -> bool {
        self.is_node || !self.is_encrypted
    }

    /// Refuses a request that only nodes make, by its extensions, if it is somebody else's.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`, with what to do.
    pub fn check_node(extensions: &Extensions) -> Result<(), Status> {
        match Self::of(extensions) {
            Some(peer) if !peer.may_act_as_node() => Err(Status::new(
                Code::PermissionDenied,
                format!(
                    "this call requires a node certificate, but the certificate belongs to {:?} (`nokv cert \
                     create-node` creates node certificates)",
                    peer.common_name().unwrap_or_default()
                ),
            )),
            _ => Ok(()),
        }
    }

    /// Waits until the connection has to end, which its owner then does: its certificate is not valid any more, or TLS
    /// is spoken where it was not. `None` once the connection is gone; holds nothing of it.
    pub fn ended(&self) -> impl Future<Output = Option<String>> + Send + Sync + use<> {
        let mut ended = self.ended.subscribe();
        async move { ended.wait_for(Option::is_some).await.ok().and_then(|why| why.clone()) }
    }

    /// Whether the connection has to end, as [`Peer::ended`] says.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.ended.borrow().is_some()
    }

    pub(super) fn end(&self, why: &str) {
        self.ended.send_replace(Some(why.to_owned()));
    }
}
