//! The identity of a process, as it is now: what it shows when it dials and when it is dialled.
//! A change of the files is taken over as a whole, or not at all.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncWriteExt as _, Interest};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsStream};

use super::failures::Failures;
use super::files::{CertFiles, TlsError};
use super::handshake_threads;
use super::load::{Loaded, PROXIED, load};
use super::open_connections::OpenConnections;
use super::peer::{Peer, PeerName, Shown};
use super::refuse_plain::refuse_plain;
use super::stand_in::PlainAddresses;
use super::stream::Stream;
use super::token::Token;

/// Longest time that a handshake may take, and handshakes of accepted connections that run at once.
pub(crate) const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
const HANDSHAKES_MAX: usize = 256;
/// Rejected connections that stay open until their clients close them. Further ones are closed at once.
const LINGERING_MAX: usize = 64;
/// First byte of every connection that speaks TLS.
const HANDSHAKE_BYTE: u8 = 22;

/// Whether connections without TLS are served.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsMode {
    /// They are, for the time of a move from one to the other; and made, to those who do not speak TLS yet.
    Accept,
    /// They are closed.
    #[default]
    Require,
}

/// How an identity is used.
#[derive(Clone, Debug)]
pub struct TlsOptions {
    /// Whether connections without TLS are served. Default [`TlsMode::Require`].
    pub mode: TlsMode,
    /// Whether clients must show a certificate. One that shows none is nobody, and never a node. Default true.
    pub asks_clients: bool,
    /// Common names of nodes. Default `node`.
    pub node_names: Vec<String>,
    /// Common names that are served beside those of nodes; empty: all. Default empty.
    pub allowed_names: Vec<String>,
    /// Interval at which plain connections of [`TlsMode::Accept`] try TLS. Default one minute.
    pub retry_interval: Duration,
}

impl Default for TlsOptions {
    fn default() -> Self {
        Self {
            mode: TlsMode::Require,
            asks_clients: true,
            node_names: vec!["node".to_owned()],
            allowed_names: Vec::new(),
            retry_interval: Duration::from_secs(60),
        }
    }
}

/// An identity and how it is used. Clones are the same: they see the same certificates once those are replaced.
#[derive(Clone, Debug)]
pub struct Tls {
    pub(super) shared: Arc<Shared>,
    /// True if nothing is sent in plain text, whatever the mode.
    never_plain: bool,
    /// True if handshakes succeed without a client certificate, whatever the options.
    admits_probes: bool,
    /// What requests show beside the certificate.
    token: Option<Token>,
}

/// What all clones have.
#[derive(Debug)]
pub(super) struct Shared {
    files: CertFiles,
    options: TlsOptions,
    current: ArcSwap<Loaded>,
    /// True if nobody looks at the files from time to time: then whoever dials does.
    looks_when_dialling: bool,
    last_look: Mutex<Look>,
    reload_failures: AtomicU64,
    handshakes: Semaphore,
    lingering: Arc<Semaphore>,
    /// Failed handshakes of those who have dialled, and how many were not even begun for that.
    failures: Failures,
    held_off: AtomicU64,
    /// Who hears of connections that were turned away.
    listener: OnceLock<TurnedAway>,
    /// The address that others dial, if it is known.
    advertised: OnceLock<String>,
    plain_addresses: PlainAddresses,
    open: OpenConnections,
    /// Whether a task looks after them: see `revoked_servers.rs`.
    pub(super) is_watched: AtomicBool,
}

/// Called with the address of who was turned away, and the reason.
struct TurnedAway(Box<Hears>);

type Hears = dyn Fn(SocketAddr, &str) + Send + Sync;

impl fmt::Debug for TurnedAway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TurnedAway")
    }
}

/// The files as they were when they were read last, and why they were of no use, if so.
#[derive(Debug, Default)]
struct Look {
    seen: Seen,
    refusal: Option<TlsError>,
}

/// By path, what changes with a file: times, inode, size.
type Seen = BTreeMap<PathBuf, Option<[i64; 6]>>;

impl Tls {
    /// Loads an identity that requires TLS of everybody. Files that change are read again by the next connection.
    ///
    /// # Errors
    /// What is wrong with which file.
    pub fn load(files: CertFiles) -> Result<Self, TlsError> {
        Self::open(files, TlsOptions::default(), true)
    }

    /// Loads an identity. The caller has files that change read again, by [`Tls::reload`], and connections ended that
    /// are not valid any more, by [`Tls::end_invalid`].
    ///
    /// # Errors
    /// What is wrong with which file.
    pub fn with(files: CertFiles, options: TlsOptions) -> Result<Self, TlsError> {
        Self::open(files, options, false)
    }

    fn open(files: CertFiles, options: TlsOptions, looks_when_dialling: bool) -> Result<Self, TlsError> {
        let seen = seen(&files);
        let shared = Shared {
            current: ArcSwap::from_pointee(load(&files, &options)?),
            plain_addresses: PlainAddresses::new(options.retry_interval),
            files,
            options,
            looks_when_dialling,
            last_look: Mutex::new(Look { seen, refusal: None }),
            reload_failures: AtomicU64::new(0),
            handshakes: Semaphore::new(HANDSHAKES_MAX),
            lingering: Arc::new(Semaphore::new(LINGERING_MAX)),
            failures: Failures::default(),
            held_off: AtomicU64::new(0),
            listener: OnceLock::new(),
            advertised: OnceLock::new(),
            open: OpenConnections::default(),
            is_watched: AtomicBool::new(false),
        };
        Ok(Self::over(Arc::new(shared)))
    }

    pub(super) fn over(shared: Arc<Shared>) -> Self {
        Self { shared, never_plain: false, admits_probes: false, token: None }
    }

    /// The same certificates for other ports of a server: who connects there need not have one.
    ///
    /// # Errors
    /// What is wrong with which file.
    pub fn for_ports(&self, mode: TlsMode) -> Result<Self, TlsError> {
        let options = TlsOptions { mode, asks_clients: false, ..self.shared.options.clone() };
        Self::with(self.shared.files.clone(), options)
    }

    /// The same identity for a port with probes. The port must serve nothing else where [`Peer::may_only_probe`].
    #[doc(hidden)]
    #[must_use]
    pub fn for_probes(&self) -> Self {
        Self { admits_probes: true, ..self.clone() }
    }

    /// The same identity, whose requests also show a token, if there is one: who it stands for is who asks. Nothing is
    /// sent in plain text then.
    #[must_use]
    pub fn with_token(self, token: Option<Token>) -> Self {
        Self { never_plain: self.never_plain || token.is_some(), token, ..self }
    }

    /// What its requests show.
    pub fn token(&self) -> Option<&Token> {
        self.token.as_ref()
    }

    /// The same identity, for an address that was given with `https://`: nothing is sent there in plain text.
    #[must_use]
    pub fn never_plain(&self) -> Self {
        Self { never_plain: true, ..self.clone() }
    }

    /// Whether connections without TLS are served.
    #[must_use]
    pub fn mode(&self) -> TlsMode {
        self.shared.options.mode
    }

    /// Name in the own certificate.
    #[must_use]
    pub fn own_name(&self) -> PeerName {
        self.shared.current.load().own_name.clone()
    }

    /// Whether a certificate with this name is one of a node.
    #[must_use]
    pub fn is_node(&self, name: &PeerName) -> bool {
        name.is_server && self.shared.options.node_names.contains(&name.common_name)
    }

    /// A connection whose handshake is done: to whom it was `dialled`, or from one that came to a port, where this was
    /// its `own` certificate.
    pub(super) fn known(
        &self,
        stream: TlsStream<TcpStream>,
        dialled: Option<ServerName<'static>>,
        (port, own): (Option<&'static str>, Option<Arc<Shown>>),
    ) -> Stream {
        let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let name = certificates.first().and_then(PeerName::of);
        let is_proxied = stream.get_ref().1.alpn_protocol() == Some(PROXIED);
        let is_node = !is_proxied && name.as_ref().is_some_and(|name| self.is_node(name));
        let address = stream.get_ref().0.peer_addr().ok().map(|address| address.ip());
        let shown = Shown::new(certificates, dialled);
        let may_only_probe = self.shared.options.asks_clients && certificates.is_empty();
        let encrypted = Peer { is_encrypted: true, may_only_probe, ..Peer::default() };
        let peer = Arc::new(Peer { name, is_node, is_proxied, address, port, shown, own, ..encrypted });
        self.shared.open.add(&peer);
        Stream::new_encrypted(stream, peer)
    }

    /// Makes [`Tls::reload`] keep a certificate that is valid for `address` rather than take one that is not.
    #[doc(hidden)]
    pub fn advertise(&self, address: &str) {
        self.shared.advertised.get_or_init(|| address.to_owned());
    }

    /// Reads the files again if one has changed since, or if `anyway`; true if there are new certificates now. Files
    /// that are of no use are tried again each time; the reason is returned when it is a new one.
    ///
    /// # Errors
    /// What is wrong with which file; the certificates from before stay.
    pub fn reload(&self, anyway: bool) -> Result<bool, TlsError> {
        let mut last = self.shared.last_look.lock();
        let seen = seen(&self.shared.files);
        if !anyway && last.refusal.is_none() && last.seen == seen {
            return Ok(false);
        }
        last.seen = seen;
        let refusal = match load(&self.shared.files, &self.shared.options) {
            Ok(loaded) if self.is_node(&self.own_name()) && !self.is_node(&loaded.own_name) => {
                TlsError::unusable(&self.shared.files.cert, "it is not a node certificate, but the previous one was")
            }
            Ok(loaded)
                if let Some(address) = self.shared.advertised.get()
                    && self.shared.current.load().is_for(address)
                    && !loaded.is_for(address) =>
            {
                let text = format!("it does not include the advertised address {address}, but the previous one did");
                TlsError::unusable(&self.shared.files.cert, text)
            }
            // Only in servers: a client does not report a refusal, and would keep an expiring certificate unnoticed.
            Ok(loaded) if self.looks_after_connections() && self.shared.current.load().is_undone_by(&loaded) => {
                let text = "it is missing or outdated, so revoked certificates would be valid again; copy the current \
                            file, or restart this process to accept them";
                TlsError::unusable(self.shared.files.crl.as_ref().unwrap_or(&self.shared.files.ca), text)
            }
            Ok(loaded) => {
                self.shared.current.store(Arc::new(loaded));
                last.refusal = None;
                return Ok(true);
            }
            Err(error) => error,
        };
        self.shared.reload_failures.fetch_add(1, Ordering::Relaxed);
        let is_new = anyway || last.refusal.as_ref() != Some(&refusal);
        last.refusal = Some(refusal.clone());
        if is_new { Err(refusal) } else { Ok(false) }
    }

    /// Why the last reload rejected the files, if it did.
    #[must_use]
    pub fn reload_error(&self) -> Option<String> {
        self.shared.last_look.lock().refusal.as_ref().map(ToString::to_string)
    }

    /// How often changed files were of no use, and the certificates from before stayed.
    #[must_use]
    pub fn reload_failures(&self) -> u64 {
        self.shared.reload_failures.load(Ordering::Relaxed)
    }

    pub(super) fn now(&self) -> arc_swap::Guard<Arc<Loaded>> {
        if self.shared.looks_when_dialling {
            // If the new ones are of no use, the server will say so of the old ones.
            let _ = self.reload(false);
        }
        self.shared.current.load()
    }

    pub(super) fn plain_addresses(&self) -> &PlainAddresses {
        &self.shared.plain_addresses
    }

    pub(super) fn open_connections(&self) -> &OpenConnections {
        &self.shared.open
    }

    /// Whether a connection may be a plain one if the other end speaks no TLS.
    pub(crate) fn may_fall_back(&self) -> bool {
        self.mode() == TlsMode::Accept && !self.never_plain
    }

    /// Whether somebody calls [`Tls::end_invalid`].
    pub(super) fn looks_after_connections(&self) -> bool {
        !self.shared.looks_when_dialling
    }

    /// How many connections were closed unheard, for too many others of their address had failed.
    #[must_use]
    pub fn held_off(&self) -> u64 {
        self.shared.held_off.load(Ordering::Relaxed)
    }

    fn check_source(&self, from: IpAddr) -> io::Result<()> {
        if !self.shared.failures.are_many(from) {
            return Ok(());
        }
        self.shared.held_off.fetch_add(1, Ordering::Relaxed);
        Err(io::Error::other(HeldOff))
    }

    /// Has `listener` hear of everybody who does not get past [`Tls::receive`] from now on, with the reason. The first
    /// one stays.
    pub fn on_turned_away(&self, listener: impl Fn(SocketAddr, &str) + Send + Sync + 'static) {
        let _ = self.shared.listener.set(TurnedAway(Box::new(listener)));
    }

    /// A connection that was accepted at `port`, its handshake done if it speaks TLS. Who does not, and has to, learns
    /// it.
    ///
    /// # Errors
    /// As [`Tls::accept`]; it does not speak TLS where that is required.
    pub async fn receive(&self, stream: TcpStream, port: &'static str) -> io::Result<Stream> {
        let from = stream.peer_addr();
        let received = self.begin(stream, port).await;
        if let (Err(error), Ok(from), Some(TurnedAway(listener))) = (&received, from, self.shared.listener.get())
            && !is_lost(error)
        {
            listener(from, &error.to_string());
        }
        received
    }

    async fn begin(&self, stream: TcpStream, port: &'static str) -> io::Result<Stream> {
        let mut first = [0];
        match self.mode() {
            TlsMode::Accept => stream.peek(&mut first).await?,
            // Whoever speaks TLS begins at once.
            TlsMode::Require => timeout(HANDSHAKE_MAX, stream.peek(&mut first)).await??,
        };
        match self.mode() {
            _ if first == [HANDSHAKE_BYTE] => self.accept(stream, port).await,
            TlsMode::Accept => {
                let peer = Arc::new(Peer { port: Some(port), ..Peer::default() });
                self.shared.open.add(&peer);
                Ok(Stream::new_plain(stream, peer))
            }
            TlsMode::Require => {
                refuse_plain(stream).await;
                Err(io::Error::other("it does not speak TLS, which this node requires"))
            }
        }
    }

    /// Shakes hands with whoever has dialled `port`.
    ///
    /// # Errors
    /// The handshake failed, or took too long, or too many with its address have failed; or this identity is no
    /// server's.
    pub async fn accept(&self, stream: TcpStream, port: &'static str) -> io::Result<Stream> {
        let loaded = self.shared.current.load_full();
        let config = if self.admits_probes { &loaded.probed_server } else { &loaded.server };
        let Some(config) = config.clone() else {
            return Err(io::Error::other("a client certificate cannot be used as a server certificate"));
        };
        let from = stream.peer_addr()?.ip();
        self.check_source(from)?;
        let (tls, caller) = (self.clone(), Handle::current());
        let handshake = handshake_threads::run(async move {
            let _one_of_few = tls.shared.handshakes.acquire().await.map_err(io::Error::other)?;
            // Many may have come at once, and this one may have given up while it waited.
            tls.check_source(from)?;
            if stream.ready(Interest::READABLE).await?.is_read_closed() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            match TlsAcceptor::from(config).accept(stream).into_fallible().await {
                Ok(stream) => Ok(tls.known(stream.into(), None, (Some(port), loaded.own.clone()))),
                Err((error, stream)) => {
                    if let Ok(permit) = tls.shared.lingering.clone().try_acquire_owned() {
                        caller.spawn(async move { timeout(HANDSHAKE_MAX, linger(stream, permit)).await });
                    }
                    Err(error)
                }
            }
        });
        let shaken = timeout(HANDSHAKE_MAX, handshake).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        if shaken.as_ref().is_err_and(is_failed_authentication) {
            self.shared.failures.add(from);
        }
        shaken
    }

    /// Whether an accepted connection is one for raft messages, by the protocol that was agreed.
    #[cfg(feature = "grpc")]
    pub(crate) fn is_raft(stream: &Stream) -> bool {
        stream.protocol() == Some(super::load::RAFT)
    }
}

/// Reads until a rejected client closes. In TLS 1.3 it writes before it reads the alert, and a closed socket would fail
/// that write with an error that names no cause.
async fn linger(mut stream: TcpStream, _permit: OwnedSemaphorePermit) -> io::Result<u64> {
    stream.shutdown().await?;
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
}

/// True if the rate limit counts this error. A client that rejects the server's certificate has not tried to
/// authenticate, and a closed connection would hide the cause from the client's user.
fn is_failed_authentication(error: &io::Error) -> bool {
    let is_alert = |cause: Option<&rustls::Error>| matches!(cause, Some(rustls::Error::AlertReceived(_)));
    !is_lost(error) && !error.get_ref().is_some_and(|it| it.is::<HeldOff>() || is_alert(it.downcast_ref()))
}

/// Too many handshakes with this address have failed just now.
#[derive(Debug)]
struct HeldOff;

impl fmt::Display for HeldOff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("too many failed handshakes from this address; temporarily rejecting its connections")
    }
}

impl std::error::Error for HeldOff {}

/// Whether [`Tls::receive`] failed because the other end has given up, or is gone, before anything was decided.
#[must_use]
pub fn is_lost(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, NotConnected, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset | NotConnected | UnexpectedEof)
}

#[cfg(unix)]
fn seen(files: &CertFiles) -> Seen {
    use std::os::unix::fs::MetadataExt as _;
    let state = |path: &Path| {
        let state = fs::metadata(path).ok()?;
        let (inode, size) = (state.ino().cast_signed(), state.size().cast_signed());
        Some([state.mtime(), state.mtime_nsec(), state.ctime(), state.ctime_nsec(), inode, size])
    };
    files.all().map(|path| (path.to_owned(), state(path))).collect()
}

#[cfg(not(unix))]
fn seen(files: &CertFiles) -> Seen {
    let state = |path: &Path| {
        let state = fs::metadata(path).ok()?;
        let modified = state.modified().ok()?.duration_since(std::time::UNIX_EPOCH).ok()?;
        let seconds = i64::try_from(modified.as_secs()).ok()?;
        Some([seconds, modified.subsec_nanos().into(), 0, 0, 0, i64::try_from(state.len()).ok()?])
    };
    files.all().map(|path| (path.to_owned(), state(path))).collect()
}
