//! Connections to others. With an identity they are encrypted; while a cluster moves to TLS, those to nodes that do not
//! speak it yet are not, for as long as that is so.

use std::fmt;
use std::io;

use futures_util::TryFutureExt as _;
use rustls::pki_types::ServerName;
use rustls::{Error, InvalidMessage};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::handshake_threads;
use super::identity::{HANDSHAKE_MAX, Tls};
use super::stream::Stream;
use crate::unsent::limit_unsent;

/// What is spoken behind TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// HTTP/2, for gRPC.
    Http2,
    /// HTTP/1.1.
    Http1,
    /// HTTP of any version, passed on for somebody else: whatever certificate is shown, it is no node's.
    Proxied,
    /// The same for somebody who has shown no certificate, so that none is shown. A token may say who it is.
    ProxiedForNobody,
    /// Raft's own, between nodes.
    #[cfg(feature = "grpc")]
    Raft,
}

/// The answer to a handshake is not one: nothing was verified, and nothing was sent.
#[derive(Debug)]
struct SpeaksNoTls;

impl fmt::Display for SpeaksNoTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("that port does not speak TLS")
    }
}

impl std::error::Error for SpeaksNoTls {}

/// A connection to `address` (`host:port`), each of whose attempts `connect` makes; encrypted if there is an identity.
/// Whether the own certificate is accepted shows later: with the server's first words.
///
/// An identity of [`TlsMode::Accept`](super::TlsMode::Accept) falls back to plain text if the answer to its handshake
/// is not one of TLS; never after a timeout, a broken connection or a certificate that is not accepted. The connection
/// ends as soon as TLS is spoken there.
///
/// # Errors
/// The connection failed, or the certificate there is not accepted: it must name `address`.
pub async fn dial<F>(
    tls: Option<&Tls>,
    address: &str,
    protocol: Protocol,
    connect: impl Fn() -> F,
) -> io::Result<Stream>
where
    F: Future<Output = io::Result<TcpStream>>,
{
    let connect = move || {
        connect().inspect_ok(move |socket| {
            if protocol == Protocol::Http2 {
                limit_unsent(socket)
            }
        })
    };
    let Some(tls) = tls else { return Ok(Stream::plain(connect().await?)) };
    if !tls.is_known_as_plain(address) {
        match tls.shake_hands(connect().await?, address, protocol).await {
            Err(error) if tls.may_fall_back() && error.get_ref().is_some_and(|it| it.is::<SpeaksNoTls>()) => {
                tls.remember_as_plain(address);
            }
            done => return done,
        }
    }
    let stream = connect().await?;
    Ok(Stream::new_plain(stream, tls.stand_in(address, protocol)).until_ended())
}

impl Tls {
    /// Shakes hands over a connection that was made to `address`, which the certificate there must name.
    pub(super) async fn shake_hands(&self, stream: TcpStream, address: &str, protocol: Protocol) -> io::Result<Stream> {
        let loaded = self.now();
        let config = match protocol {
            Protocol::Http2 => &loaded.client,
            Protocol::Http1 => &loaded.http_1_client,
            Protocol::Proxied => &loaded.proxied_client,
            Protocol::ProxiedForNobody => &loaded.nobodys_client,
            #[cfg(feature = "grpc")]
            Protocol::Raft => &loaded.raft_client,
        };
        let connector = TlsConnector::from(config.clone());
        drop(loaded);
        let stream = connect(self.clone(), connector, stream, server_name(address)?).await?;
        #[cfg(feature = "grpc")]
        if protocol == Protocol::Raft && (!Self::is_raft(&stream) || !stream.peer().is_some_and(|peer| peer.is_node()))
        {
            return Err(io::Error::other("the remote end's certificate is not a node certificate of this cluster"));
        }
        if !self.looks_after_connections() {
            self.watch_revocations();
        }
        Ok(stream.until_ended())
    }
}

/// The name that a certificate at `address` (`host:port`) must have.
pub(super) fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    ServerName::try_from(host.to_owned()).map_err(io::Error::other)
}

/// Whether [`dial`] failed because the certificate there is not accepted.
#[cfg(feature = "grpc")]
pub(crate) fn is_bad_certificate(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    matches!(cause, Some(Error::InvalidCertificate(_)))
}

async fn connect(
    tls: Tls,
    connector: TlsConnector,
    stream: TcpStream,
    name: ServerName<'static>,
) -> io::Result<Stream> {
    let handshake = handshake_threads::run(async move {
        let stream = connector.connect(name.clone(), stream).await?;
        Ok(tls.known(stream.into(), Some(name), (None, None)))
    });
    let shaken = timeout(HANDSHAKE_MAX, handshake).await;
    let shaken =
        shaken.map_err(|_| io::Error::other("TLS handshake timed out after 5 s; does that port speak TLS?"))?;
    shaken.map_err(|error| {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
        match cause {
            Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => io::Error::other(SpeaksNoTls),
            _ => error,
        }
    })
}
