//! From files to configurations: everything is read and checked before anything of it is used.
//! What others would not accept is refused here, where somebody reads the reason.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{Error as PemError, PemObject};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, VerifierBuilderError, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, ClientConfig, Error, RootCertStore, ServerConfig};

use super::advice::{UNSUPPORTED_KEY, of_own, of_pem, of_version};
use super::all_lists::AllLists;
use super::allowed_clients::allowed;
use super::files::{CertFiles, TlsError};
use super::identity::TlsOptions;
use super::peer::{PeerName, Shown};
use super::revocations::{List, Listed, Revocations};

/// Names of the protocols, as both ends agree on them.
pub(super) const RAFT: &[u8] = b"nokv-raft";
pub(super) const HTTP_2: &[u8] = b"h2";
const HTTP_1: &[u8] = b"http/1.1";
/// HTTP, too, by a node for somebody else.
pub(super) const PROXIED: &[u8] = b"nokv-proxied";

/// Configurations of both ends.
#[derive(Debug)]
pub(super) struct Loaded {
    /// For HTTP/2, for HTTP/1.1, for either on behalf of others, and for raft's own protocol.
    pub(super) client: Arc<ClientConfig>,
    pub(super) http_1_client: Arc<ClientConfig>,
    pub(super) proxied_client: Arc<ClientConfig>,
    /// The same on behalf of who has shown no certificate: none is shown for it.
    pub(super) nobodys_client: Arc<ClientConfig>,
    #[cfg_attr(not(feature = "grpc"), allow(dead_code))]
    pub(super) raft_client: Arc<ClientConfig>,
    /// `None` for an identity that is no server's.
    pub(super) server: Option<Arc<ServerConfig>>,
    /// The same for a port with probes: a certificate is verified if there is one, and never demanded.
    pub(super) probed_server: Option<Arc<ServerConfig>>,
    /// What certificates of servers have to stand, and those of clients, if this is a server.
    pub(super) servers: Arc<AllLists<WebPkiServerVerifier>>,
    pub(super) clients: Option<Arc<dyn ClientCertVerifier>>,
    /// The own certificate, and the name in it.
    pub(super) own: Option<Arc<Shown>>,
    pub(super) own_name: PeerName,
    pub(super) revocations: Revocations,
    listed: Vec<Listed>,
}

impl Loaded {
    /// Whether `next` would accept revoked certificates again because its lists are older, or missing.
    pub(super) fn is_undone_by(&self, next: &Self) -> bool {
        self.listed.iter().any(|old| next.listed.iter().any(|new| old.is_undone_by(new)))
    }
}

/// The other provider that there is takes a C toolchain of its own to build; this one lacks key exchanges that
/// withstand quantum computers, which is why it is marked.
#[allow(deprecated)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Loads an identity.
///
/// # Errors
/// What is wrong with which file.
pub(super) fn load(files: &CertFiles, options: &TlsOptions) -> Result<Loaded, TlsError> {
    let mut roots = RootCertStore::empty();
    let authorities = blocks::<CertificateDer<'_>>(&files.ca)?;
    for certificate in &authorities {
        roots.add(certificate.clone()).map_err(|error| TlsError::unusable(&files.ca, error))?;
    }
    let roots = Arc::new(roots);
    let revoked = revoked(files)?;
    let own = files.has_certificate().then(|| own(files, &roots, &revoked)).transpose()?;
    let between = own.iter().flat_map(|own| own.chain.iter().skip(1));
    let lists: Vec<List> = revoked.iter().filter_map(List::parse).collect();
    let trusted: Vec<&CertificateDer<'static>> = authorities.iter().chain(between).collect();
    let listed: Vec<Listed> = trusted.iter().map(|authority| Listed::of(authority, &lists)).collect();
    let revocations = Revocations::of(&lists, trusted.into_iter());

    let bad_ca = |error: &dyn ToString| TlsError::unusable(&files.ca, error.to_string());
    let bad_trust = |error: VerifierBuilderError| bad_trust(files, &error);
    let verifier = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider())
        .with_crls(revoked.clone())
        .allow_unknown_revocation_status()
        .build()
        .map_err(bad_trust)?;
    let verifier = Arc::new(AllLists::new(verifier, &lists));
    let client = |protocol: &[u8], own: Option<&Own>| {
        let client = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| bad_ca(&error))?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone());
        let mut client = match own {
            Some(Own { chain, key, .. }) => client
                .with_client_auth_cert(chain.clone(), key.clone_key())
                .map_err(|error| TlsError::unusable(&files.cert, error))?,
            None => client.with_no_client_auth(),
        };
        client.alpn_protocols = vec![protocol.to_vec()];
        client.resumption = Resumption::disabled();
        Ok(Arc::new(client))
    };
    let server = |asks_clients: bool| {
        let own = own.as_ref().filter(|own| own.name.is_server);
        own.map(|own| server(files, own, (&roots, &revoked), &lists, &TlsOptions { asks_clients, ..options.clone() }))
            .transpose()
    };
    let (probed_server, _) = server(false)?.unzip();
    let (server, clients) = server(options.asks_clients)?.unzip();
    Ok(Loaded {
        client: client(HTTP_2, own.as_ref())?,
        http_1_client: client(HTTP_1, own.as_ref())?,
        proxied_client: client(PROXIED, own.as_ref())?,
        nobodys_client: client(PROXIED, None)?,
        raft_client: client(RAFT, own.as_ref())?,
        server,
        probed_server,
        servers: verifier,
        clients,
        own: own.as_ref().and_then(|own| Shown::new(&own.chain, None)).map(Arc::new),
        own_name: own.map_or_else(PeerName::default, |own| own.name),
        revocations,
        listed,
    })
}

/// The configuration of a server, and its verifier of clients.
fn server(
    files: &CertFiles,
    own: &Own,
    (roots, revoked): (&Arc<RootCertStore>, &Lists),
    lists: &[List],
    options: &TlsOptions,
) -> Result<(Arc<ServerConfig>, Arc<dyn ClientCertVerifier>), TlsError> {
    let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider())
        .with_crls(revoked.clone())
        .allow_unknown_revocation_status();
    let clients = if options.asks_clients { clients } else { clients.allow_unauthenticated() };
    let clients: Arc<dyn ClientCertVerifier> = clients.build().map_err(|error| bad_trust(files, &error))?;
    let clients: AllLists<dyn ClientCertVerifier> = AllLists::new(clients, lists);
    let clients = allowed(Arc::new(clients), options);
    let mut server = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| TlsError::unusable(&files.ca, error))?
        .with_client_cert_verifier(clients.clone())
        .with_single_cert(own.chain.clone(), own.key.clone_key())
        .map_err(|error| TlsError::unusable(&files.cert, error))?;
    server.alpn_protocols = [RAFT, HTTP_2, HTTP_1, PROXIED].map(<[u8]>::to_vec).into();
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    Ok((Arc::new(server), clients))
}

/// What this identity shows.
struct Own {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    name: PeerName,
}

fn own(files: &CertFiles, roots: &Arc<RootCertStore>, revoked: &Lists) -> Result<Own, TlsError> {
    let chain: Vec<CertificateDer<'static>> = blocks(&files.cert)?;
    check_private(&files.key)?;
    let text = read(&files.key)?;
    let key = PrivateKeyDer::from_pem_slice(&text).map_err(|error| of_pem(&files.key, &text, &error))?;
    let name = check_own(files, &chain, &key, (roots, revoked))?;
    Ok(Own { chain, key, name })
}

/// A file's text. Some editors begin it with a byte-order mark, behind which the first certificate would be overlooked.
fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let mut text = fs::read(path).map_err(|error| TlsError::unreadable(path, &error))?;
    if text.starts_with(b"\xef\xbb\xbf") {
        text.drain(..3);
    }
    Ok(text)
}

/// All blocks of one kind in a file; one at least.
fn blocks<T: PemObject>(path: &Path) -> Result<Vec<T>, TlsError> {
    let text = read(path)?;
    let all: Result<Vec<_>, _> = T::pem_slice_iter(&text).collect();
    match all.map_err(|error| of_pem(path, &text, &error))? {
        none if none.is_empty() => Err(of_pem(path, &text, &PemError::NoItemsFound)),
        some => Ok(some),
    }
}

/// Lists of revoked certificates.
type Lists = Vec<CertificateRevocationListDer<'static>>;

fn revoked(files: &CertFiles) -> Result<Lists, TlsError> {
    let Some(path) = &files.crl else { return Ok(Vec::new()) };
    if !path.try_exists().map_err(|error| TlsError::unreadable(path, &error))? {
        return Ok(Vec::new());
    }
    if fs::metadata(path).is_ok_and(|file| file.is_file() && file.len() == 0) {
        let text = "it is empty; copy it again, or remove it if no certificate of a trusted authority is revoked";
        return Err(TlsError::unusable(path, text));
    }
    // Whoever is on a list that is not understood would be let in: a file without one is an error, too.
    blocks(path)
}

/// Refuses a private key that others may read: whoever has it can pass as its owner.
///
/// # Errors
/// The text says what to do.
#[cfg(unix)]
pub fn check_private(path: &Path) -> Result<(), TlsError> {
    use std::os::unix::fs::MetadataExt as _;
    let state = fs::metadata(path).map_err(|error| TlsError::unreadable(path, &error))?;
    // Containers are given secrets that belong to root, and to a group that may read them.
    let (mode, others) = (state.mode(), if state.uid() == 0 { 0o037 } else { 0o077 });
    if mode & others == 0 {
        return Ok(());
    }
    let text = format!("this private key is readable by other users (mode {:o}); run `chmod 600` on it", mode & 0o777);
    Err(TlsError::unusable(path, text))
}

/// There are no modes to go by.
///
/// # Errors
/// None.
#[cfg(not(unix))]
pub fn check_private(_: &Path) -> Result<(), TlsError> {
    Ok(())
}

/// The certificate must be of the key, in its time, and of an authority that is trusted: others would not take it. With
/// the lists they would not either if the one of its authority is of no use; whether it is on it is for them to say.
fn check_own(
    files: &CertFiles,
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'static>,
    (roots, revoked): (&Arc<RootCertStore>, &Lists),
) -> Result<PeerName, TlsError> {
    let bad = |reason: String| TlsError::unusable(&files.cert, reason);
    let (first, rest) = chain.split_first().ok_or_else(|| bad("it is empty".to_owned()))?;
    if let Some(reason) = of_version(first) {
        return Err(bad(reason));
    }
    let signing = provider().key_provider.load_private_key(key.clone_key());
    let signing = signing.map_err(|_| TlsError::unusable(&files.key, UNSUPPORTED_KEY))?;
    CertifiedKey::new(chain.to_vec(), signing).keys_match().map_err(|error| match error {
        Error::InconsistentKeys(_) => bad(format!("it does not match the key {}", files.key.display())),
        error => bad(of_own(&error, &files.ca)),
    })?;
    let verify = |lists: Lists| {
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider()).with_crls(lists);
        let verifier = verifier.allow_unknown_revocation_status().build().map_err(|error| bad_trust(files, &error))?;
        Ok::<_, TlsError>(verifier.verify_client_cert(first, rest, UnixTime::now()))
    };
    verify(Vec::new())?.map_err(|error| bad(of_own(&error, &files.ca)))?;
    match (verify(revoked.clone())?, &files.crl) {
        (Err(error), Some(lists)) if error != CertificateError::Revoked.into() => {
            let text = format!(
                "this revocation list would reject every certificate of the authority that signed {} ({error}): revoke \
                 again with that authority's key, or copy the file again",
                files.cert.display()
            );
            return Err(TlsError::unusable(lists, text));
        }
        _ => {}
    }
    PeerName::of(first).ok_or_else(|| bad("its name cannot be read".to_owned()))
}

/// What is wrong with whom others are judged by.
fn bad_trust(files: &CertFiles, error: &VerifierBuilderError) -> TlsError {
    match (error, &files.crl) {
        (VerifierBuilderError::InvalidCrl(_), Some(lists)) => {
            let text = format!("{error}; a version 2 revocation list is required, as created by `nokv cert revoke`");
            TlsError::unusable(lists, text)
        }
        _ => TlsError::unusable(&files.ca, error),
    }
}
