//! A small S3 server on loopback, with one bucket in memory.
//! It checks no signature, and fails the requests that a test names.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use crate::harness::{ANY_PORT, Certificates, Node};

/// The status with which a request fails, by its first line.
type Fault = fn(&str) -> Option<u16>;
/// A response in place of the usual one, by all of the request's head.
type Rule = fn(&str) -> Option<(u16, String)>;
/// As a fault: a listing or a "not found" breaks off.
pub const CUT: u16 = 0;

pub struct S3 {
    pub endpoint: String,
    /// The first line of each request.
    pub requests: Mutex<Vec<String>>,
    rule: Mutex<Option<Rule>>,
    pub objects: Mutex<BTreeMap<String, Vec<u8>>>,
    fault: Mutex<Fault>,
}

impl S3 {
    pub fn start() -> Arc<Self> {
        let (listener, fault): (_, Fault) = (TcpListener::bind(ANY_PORT).unwrap(), |_| None);
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let s3 = Arc::new(Self {
            endpoint,
            requests: Mutex::default(),
            rule: Mutex::default(),
            objects: Mutex::default(),
            fault: Mutex::new(fault),
        });
        let server = s3.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let server = server.clone();
                std::thread::spawn(move || server.serve(&stream));
            }
        });
        s3
    }

    /// A further endpoint, behind TLS.
    pub fn with_tls(self: &Arc<Self>, certificates: &Certificates) -> String {
        let chain = vec![CertificateDer::from_pem_file(certificates.path().join("node.crt")).unwrap()];
        let key = PrivateKeyDer::from_pem_file(certificates.path().join("node.key")).unwrap();
        #[allow(deprecated, reason = "the build has only one provider")]
        let config = Arc::new(ServerConfig::builder().with_no_client_auth().with_single_cert(chain, key).unwrap());
        let (listener, server) = (TcpListener::bind(ANY_PORT).unwrap(), self.clone());
        let endpoint = format!("https://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let _ = server.serve(StreamOwned::new(ServerConnection::new(config.clone()).unwrap(), stream));
            }
        });
        endpoint
    }

    pub fn rule(&self, rule: Rule) {
        *self.rule.lock() = Some(rule);
    }

    pub fn fail(&self, fault: Fault) {
        *self.fault.lock() = fault;
    }

    /// A node with this server as its backup location.
    pub fn node(&self, folder: &Path) -> Node {
        let (file, keys) = (folder.join("s3.env"), "AWS_ACCESS_KEY_ID=testid\nAWS_SECRET_ACCESS_KEY=testsecret");
        std::fs::write(&file, format!("{keys}\nAWS_ENDPOINT_URL={}\n", self.endpoint)).unwrap();
        let flags = ["--backup-location", "s3://bucket/main", "--s3-credentials-file", file.to_str().unwrap()];
        Node::spawn(Node::command(&folder.join("data"), &flags).env("NO_PROXY", "127.0.0.1"))
    }

    fn serve(&self, mut stream: impl Read + Write) -> io::Result<()> {
        let mut reader = BufReader::new(&mut stream);
        let head = Vec::from_iter((&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()));
        let Some(request) = head.first() else { return Ok(()) };
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        reader.read_exact(&mut body)?;
        self.requests.lock().push(request.clone());
        let ruled = self.rule.lock().and_then(|rule| rule(&head.join("\n")));
        let fault = self.fault.lock()(request);
        let (status, body) = match fault {
            None | Some(CUT) => {
                ruled.map_or_else(|| self.answer(request, body), |(status, text)| (status, text.into()))
            }
            Some(status) => (status, Vec::new()),
        };
        let length = body.len() + usize::from(fault == Some(CUT) && (status == 404 || request.contains("prefix=")));
        write!(stream, "HTTP/1.1 {status} -\r\nConnection: close\r\nETag: 1\r\nContent-Length: {length}\r\n\r\n")?;
        stream.write_all(&body)
    }

    fn answer(&self, request: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        let (words, mut objects) = (Vec::from_iter(request.split(' ')), self.objects.lock());
        if let Some(prefix) = words[1].split(['?', '&']).find_map(|part| part.strip_prefix("prefix=")) {
            let prefix = prefix.replace("%2F", "/");
            let details = "<Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>";
            let entries = objects.keys().filter_map(|key| {
                Some(match key.strip_prefix(&prefix)?.split_once('/') {
                    Some((folder, _)) => format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>"),
                    None => format!("<Contents><Key>{key}</Key>{details}</Contents>"),
                })
            });
            let entries = String::from_iter(BTreeSet::from_iter(entries));
            return (200, format!("<ListBucketResult>{entries}</ListBucketResult>").into());
        }
        let key = words[1].trim_start_matches("/bucket/");
        match words[0] {
            "PUT" => objects.insert(key.to_owned(), body),
            "DELETE" => objects.remove(key),
            _ => return objects.get(key).map_or((404, Vec::new()), |content| (200, content.clone())),
        };
        (200, Vec::new())
    }
}
