//! Raft's connections behind TLS: the whole contract, and who is turned away.
//! Certificates are made for each test.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;

use nokv_transport::tls::{CertFiles, Protocol, Stream, Tls, TlsError, TlsMode, TlsOptions, dial};
use nokv_transport::unary::{ConnectionTimes, UnaryChannel};
use nokv_transport::{Network, StoreId};
use tokio::runtime::Runtime;
use tonic::ConnectError;
use tonic::body::Body;
use tonic::codegen::Service as _;
use tonic::codegen::http::Request;

use crate::certificates::Authority;
use crate::contract::{ONE, Rig, TWO, contract};
use crate::grpc_rig::GrpcRig;
use crate::recorder::{Recorder, message};

/// The rig of plain connections, encrypted. On the way to that, every other node knows no TLS yet.
pub struct EncryptedRig<const ON_THE_WAY: bool>(GrpcRig, Tls);

impl<const ON_THE_WAY: bool> Rig for EncryptedRig<ON_THE_WAY> {
    fn new() -> Self {
        let mode = if ON_THE_WAY { TlsMode::Accept } else { TlsMode::Require };
        let options = TlsOptions { mode, ..TlsOptions::default() };
        Self(GrpcRig::new(), Tls::with(Authority::new().node("127.0.0.1"), options).unwrap())
    }

    fn start(&mut self, store: StoreId) {
        self.0.tls = (!ON_THE_WAY || store.0.is_multiple_of(2)).then(|| self.1.clone());
        self.0.start(store);
    }

    fn kill(&mut self, store: StoreId) {
        self.0.kill(store);
    }

    fn black_hole(&mut self, store: StoreId) {
        self.0.black_hole(store);
    }

    fn network(&self, store: StoreId) -> Arc<dyn Network> {
        self.0.network(store)
    }

    fn inbox(&self, store: StoreId) -> Arc<Recorder> {
        self.0.inbox(store)
    }

    fn queued(&self, from: StoreId, to: StoreId) -> usize {
        self.0.queued(from, to)
    }

    fn tick(&mut self) {
        self.0.tick();
    }
}

contract!(EncryptedRig<false>);

/// Starts store 1 with `one`, and store 2 with `two`; a message is sent from 1 to 2, and nothing may arrive. Returns
/// the rig, to look for why.
fn nothing_arrives(one: Option<CertFiles>, two: Option<CertFiles>) -> GrpcRig {
    let mut rig = GrpcRig::new();
    rig.tls = two.map(|files| Tls::load(files).unwrap());
    rig.start(TWO);
    rig.tls = one.map(|files| Tls::load(files).unwrap());
    rig.start(ONE);
    rig.network(ONE).send(TWO, message(ONE, TWO, 1)).unwrap();
    let (at_one, at_two) = (rig.inbox(ONE), rig.inbox(TWO));
    rig.wait_until(|| at_one.unreachable_reports(TWO) > 0);
    assert_eq!(at_two.count(), 0);
    rig
}

/// Waits until store 2 has counted a connection that it closed.
fn is_counted(mut rig: GrpcRig) {
    while rig.counter(TWO, "transport_refused_streams_total", Some("insecure")) == 0 {
        rig.tick();
    }
}

#[test]
fn who_is_no_node_of_the_cluster_sends_nothing() {
    let authority = Authority::new();
    let node = || Some(authority.node("127.0.0.1"));
    is_counted(nothing_arrives(None, node()));
    is_counted(nothing_arrives(Some(Authority::new().node("127.0.0.1")), node()));
    nothing_arrives(Some(authority.user("ann")), node());
    let named_node = authority.issue("client.node", "node", &["127.0.0.1"], |params| {
        params.extended_key_usages.remove(0);
    });
    nothing_arrives(Some(named_node), node());
    let other_host = authority.issue("other", "node", &["10.0.0.1"], |_| ());
    nothing_arrives(node(), Some(other_host));
    nothing_arrives(node(), None);
}

#[test]
fn while_nodes_move_to_encryption_both_are_served() {
    let options = TlsOptions { mode: TlsMode::Accept, ..TlsOptions::default() };
    let tls = Tls::with(Authority::new().node("127.0.0.1"), options).unwrap();
    let mut rig = GrpcRig::new();
    rig.start(ONE);
    rig.tls = Some(tls);
    rig.start(TWO);
    rig.network(ONE).send(TWO, message(ONE, TWO, 1)).unwrap();
    let at_two = rig.inbox(TWO);
    rig.wait_until(|| at_two.count() == 1);
}

#[test]
fn a_connection_that_says_nothing_more_holds_up_nobody() {
    let mut rig = EncryptedRig::<false>::new();
    rig.start(ONE);
    rig.start(TWO);
    let mut unfinished: Vec<TcpStream> = (0..20).map(|_| TcpStream::connect(rig.0.address(TWO)).unwrap()).collect();
    for stream in &mut unfinished {
        stream.write_all(&[22]).unwrap();
    }
    rig.network(ONE).send(TWO, message(ONE, TWO, 1)).unwrap();
    let at_two = rig.inbox(TWO);
    rig.wait_until(|| at_two.count() == 1);
}

#[test]
fn who_speaks_without_encryption_learns_it_in_its_own_words() {
    let mut rig = EncryptedRig::<false>::new();
    rig.start(ONE);
    for (said, answered) in [
        (&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &b"\0\0\0\x04\0\0\0\0\0"[..]),
        (b"GET / HTTP/1.1\r\n\r\n", b"HTTP/1.1 400 "),
        (b"\0NoKV\0r1", b"\x15this port requires TLS"),
    ] {
        let mut plain = TcpStream::connect(rig.0.address(ONE)).unwrap();
        plain.write_all(said).unwrap();
        plain.shutdown(std::net::Shutdown::Write).unwrap();
        let mut answer = Vec::new();
        plain.read_to_end(&mut answer).unwrap();
        assert!(answer.starts_with(answered), "{}", answer.escape_ascii());
        assert!(answer.escape_ascii().to_string().contains("requires TLS"));
    }
}

#[test]
fn new_certificates_are_taken_when_they_are_whole() {
    let authority = Authority::new();
    let tls = Tls::load(authority.node("127.0.0.1")).unwrap();
    assert_eq!(tls.reload(false), Ok(false), "nothing has changed");
    let (crt, key) = (authority.directory.path().join("node.crt"), authority.directory.path().join("node.key"));
    let (old_crt, old_key) = (fs::read(&crt).unwrap(), fs::read(&key).unwrap());
    authority.node("127.0.0.1");
    fs::write(&key, &old_key).unwrap();
    let error = tls.reload(false).unwrap_err();
    assert!(error.to_string().contains("node.crt: it does not match the key"), "{error}");
    assert_eq!(tls.reload(false), Ok(false), "said once");
    fs::write(&crt, &old_crt[..100]).unwrap();
    assert!(matches!(tls.reload(false), Err(TlsError::Unusable { .. })));
    authority.node("127.0.0.1");
    assert_eq!(tls.reload(false), Ok(true));

    let (dialled, accepted) = shake_hands(&tls, &tls);
    assert!([dialled, accepted].iter().all(|end| end.as_ref().unwrap().peer().unwrap().is_node()));
}

/// A connection of `client` to `server`.
fn shake_hands(client: &Tls, server: &Tls) -> (io::Result<Stream>, io::Result<Stream>) {
    Runtime::new().unwrap().block_on(async {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let connect = || tokio::net::TcpStream::connect(&address);
        let dial = dial(Some(client), &address, Protocol::Http2, connect);
        let accept = async { server.accept(listener.accept().await.unwrap().0, "grpc").await };
        tokio::join!(dial, accept)
    })
}

#[test]
fn who_is_refused_learns_it_before_anything_is_sent() {
    let (authority, strangers) = (Authority::new(), Authority::new());
    let server = Tls::load(authority.node("127.0.0.1")).unwrap();
    // It trusts the server, which does not trust it.
    let files = CertFiles { ca: authority.directory.path().join("both.crt"), ..strangers.user("eve") };
    let both = [&authority, &strangers].map(|one| fs::read_to_string(one.directory.path().join("ca.crt")).unwrap());
    fs::write(&files.ca, both.concat()).unwrap();
    let eve = Tls::load(files).unwrap();
    Runtime::new().unwrap().block_on(async {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mut channel = UnaryChannel::by(&address, ConnectionTimes::default(), Some(&eve)).unwrap();
        let asked = channel.call(Request::post("/service/call").body(Body::empty()).unwrap());
        let (asked, accepted) =
            tokio::join!(asked, async { server.accept(listener.accept().await.unwrap().0, "grpc").await });
        assert!(asked.err().unwrap().is::<ConnectError>() && accepted.is_err());
    });
}

#[test]
fn what_cannot_be_used_is_tried_again_and_a_user_never_replaces_a_node() {
    let authority = Authority::new();
    let files = authority.node("127.0.0.1");
    let tls = Tls::load(files.clone()).unwrap();
    authority.issue("node", "node", &["127.0.0.1"], |params| {
        params.extended_key_usages.remove(0);
    });
    let error = tls.reload(false).unwrap_err().to_string();
    assert!(error.contains("not a node certificate"), "{error}");
    authority.node("127.0.0.1");
    fs::set_permissions(&files.key, fs::Permissions::from_mode(0o644)).unwrap();
    assert!(tls.reload(false).unwrap_err().to_string().contains("chmod 600"));
    fs::set_permissions(&files.key, fs::Permissions::from_mode(0o600)).unwrap();
    assert_eq!(tls.reload(false), Ok(true), "the advice was followed");
}

#[test]
fn a_list_of_revoked_certificates_that_is_not_understood_is_no_empty_one() {
    let authority = Authority::new();
    let crl = authority.directory.path().join("ca.crl");
    let files = CertFiles { crl: Some(crl.clone()), ..authority.node("127.0.0.1") };
    Tls::load(files.clone()).unwrap();
    for (text, reason) in [(&b""[..], "ca.crl: it is empty"), (b"\x30\x82\x01\x02", "ca.crl: it contains no PEM data")]
    {
        fs::write(&crl, text).unwrap();
        assert!(Tls::load(files.clone()).unwrap_err().to_string().contains(reason));
    }
}

#[test]
fn files_saved_by_an_editor_are_read_whole() {
    let authority = Authority::new();
    let files = authority.node("127.0.0.1");
    for file in [&files.ca, &files.cert, &files.key] {
        let text = fs::read_to_string(file).unwrap();
        fs::write(file, format!("\u{feff}{}\r\n\r\n", text.replace('\n', "\r\n"))).unwrap();
    }
    assert_eq!(Tls::load(files).unwrap().own_name().common_name, "node");
}

#[test]
fn what_is_wrong_with_files_is_said_with_their_names() {
    let authority = Authority::new();
    let good = authority.node("127.0.0.1");
    let says = |files: CertFiles, words: &str| {
        let error = Tls::load(files).unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    };
    says(CertFiles { ca: "/nowhere/ca.crt".into(), ..good.clone() }, "/nowhere/ca.crt");
    says(CertFiles { cert: good.key.clone(), ..good.clone() }, "of type PRIVATE KEY; it is the wrong file");
    let changed = |name: &str, text: &[u8]| {
        let path = authority.directory.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        path
    };
    let text = fs::read_to_string(&good.cert).unwrap();
    let cut = changed("cut.crt", text.split_once("-----END").unwrap().0.as_bytes());
    says(CertFiles { cert: cut, ..good.clone() }, "it is truncated");
    let der = changed("der.key", b"\x30\x81\x87\x02\x01\x00");
    says(CertFiles { key: der, ..good.clone() }, "`openssl pkey -inform DER -in ");
    let block = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMA==\n-----END ENCRYPTED PRIVATE KEY-----\n";
    let encrypted = changed("encrypted.key", block.as_bytes());
    says(CertFiles { key: encrypted, ..good.clone() }, "the key is encrypted with a password");
    fs::set_permissions(&good.key, fs::Permissions::from_mode(0o644)).unwrap();
    says(good.clone(), "chmod 600");
    fs::set_permissions(&good.key, fs::Permissions::from_mode(0o600)).unwrap();
    says(CertFiles { ca: Authority::new().node("x").ca, ..good.clone() }, "ca.crt");
    let expired = authority.issue("old", "node", &["127.0.0.1"], |params| {
        params.not_before = rcgen::date_time_ymd(2001, 1, 1);
        params.not_after = rcgen::date_time_ymd(2002, 1, 1);
    });
    says(expired, "old.crt: it expired on Jan  1 ");
    let later = authority.issue("later", "node", &["127.0.0.1"], |params| {
        params.not_before = rcgen::date_time_ymd(2101, 1, 1);
        params.not_after = rcgen::date_time_ymd(2102, 1, 1);
    });
    says(later, "the system clock reads");
}

#[test]
fn a_list_that_would_end_all_connections_is_not_taken_over() {
    let (authority, other) = (Authority::new(), Authority::new());
    let crl = authority.directory.path().join("ca.crl");
    let files = CertFiles { crl: Some(crl.clone()), ..authority.node("127.0.0.1") };
    let tls = Tls::load(files).unwrap();
    // Both authorities have the same name, as one has that got a new key.
    fs::write(&crl, other.revoked(&[7])).unwrap();
    let error = tls.reload(false).unwrap_err().to_string();
    assert!(error.contains("ca.crl: this revocation list would reject every certificate"), "{error}");
    fs::write(&crl, authority.revoked(&[7])).unwrap();
    assert_eq!(tls.reload(false), Ok(true));
}

#[test]
fn only_a_newer_list_or_another_authority_ends_a_revocation() {
    let authority = Authority::new();
    let crl = authority.directory.path().join("ca.crl");
    let files = CertFiles { crl: Some(crl.clone()), ..authority.node("127.0.0.1") };
    fs::write(&crl, authority.revoked_in(2021, &[7, 8])).unwrap();
    let tls = Tls::with(files.clone(), TlsOptions::default()).unwrap();
    for year in [2020, 2021] {
        fs::write(&crl, authority.revoked_in(year, &[7])).unwrap();
        assert!(tls.reload(true).unwrap_err().to_string().contains("ca.crl: it is missing or outdated"));
    }
    fs::write(&crl, authority.revoked_in(2022, &[8])).unwrap();
    assert_eq!(tls.reload(true), Ok(true));
    fs::remove_file(&crl).unwrap();
    assert!(tls.reload(true).is_err() && tls.revocations().count == 1);

    // It has the same name, and another key.
    let next = Authority::new();
    let own = next.node("127.0.0.1");
    for (from, to) in [(&own.ca, &files.ca), (&own.cert, &files.cert), (&own.key, &files.key)] {
        fs::copy(from, to).unwrap();
    }
    assert_eq!(tls.reload(true), Ok(true));
}

#[test]
fn a_node_knows_by_which_names_it_can_be_dialled() {
    let authority = Authority::new();
    let tls = Tls::load(authority.issue("node", "node", &["db-1", "10.0.0.1"], |_| ())).unwrap();
    assert!(tls.is_for("db-1:20160") && tls.is_for("10.0.0.1:20160"));
    assert!(!tls.is_for("db-2:20160") && !tls.is_for("10.0.0.2:20160") && !tls.is_for("[::1]:20160"));
    assert!(tls.expires().is_some());
}
