//! A directory with certificates for nodes on loopback and for the user `ann`, made by the program's own commands, and
//! the key that signs beside it. What those commands would not make, the tests sign themselves.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::SystemTime;

use nokv_transport::tls::CertFiles;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair};
use tempfile::TempDir;

use super::run;

pub struct Certificates {
    root: TempDir,
}

impl Certificates {
    pub fn new() -> Self {
        let made = Self { root: TempDir::new().unwrap() };
        made.cert(&["create-ca"]);
        made.cert(&["create-node", "127.0.0.1"]);
        made.cert(&["create-client", "ann"]);
        made
    }

    /// A command that signs with the first key.
    pub fn cert(&self, args: &[&str]) {
        self.cert_by("ca.key", args);
    }

    pub fn cert_by(&self, key: &str, args: &[&str]) {
        let key = self.root.path().join(key);
        self.run(&[args, &["--ca-key", key.to_str().unwrap()]].concat());
    }

    pub fn run(&self, args: &[&str]) {
        let (code, _, err) = run(&[&["cert"], args, &["--certs-dir", &self.directory()]].concat());
        assert_eq!(code, 0, "{args:?}: {err}");
    }

    pub fn path(&self) -> PathBuf {
        self.root.path().join("certs")
    }

    pub fn directory(&self) -> String {
        self.path().to_str().unwrap().to_owned()
    }

    pub fn of_user(&self, name: &str) -> CertFiles {
        CertFiles::of_user(&self.path(), name)
    }

    /// A user's certificate for just this time.
    pub fn issue(&self, name: &str, from: SystemTime, until: SystemTime) -> CertFiles {
        let signs = KeyPair::from_pem(&fs::read_to_string(self.root.path().join("ca.key")).unwrap()).unwrap();
        let ca = fs::read_to_string(self.path().join("ca.crt")).unwrap();
        let issuer = Issuer::from_ca_cert_pem(&ca, signs).unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        (params.not_before, params.not_after) = (from.into(), until.into());
        let key = KeyPair::generate().unwrap();
        let files = self.of_user(name);
        fs::write(&files.cert, params.signed_by(&key, &issuer).unwrap().pem()).unwrap();
        fs::write(&files.key, key.serialize_pem()).unwrap();
        fs::set_permissions(&files.key, fs::Permissions::from_mode(0o600)).unwrap();
        files
    }
}
