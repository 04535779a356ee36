//! Makes a CA, and certificates for nodes and users.
//! Everything is written and synced before the first file gets its name, so a full disk leaves all as it was.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use time::{Duration, OffsetDateTime};

use super::authority::{Authority, issued_file};
use super::pem_file::{self, PRIVATE, PUBLIC, Prepared, encode, folder_of};
use super::revocations::Update;
use super::{CertError, Certificate, CertsDir, GATEWAY, Host, NODE, UserName};

/// How long certificates count.
const CA_DAYS: i64 = 3650;
const DAYS: i64 = 365;
/// Clocks differ: what is new here must not be from the future there.
pub(super) const BACK: Duration = Duration::days(1);

/// A certificate that was made.
#[derive(Debug)]
pub(crate) struct Created {
    pub(crate) certificate: Certificate,
    /// Its file, and that of its private key.
    pub(crate) files: [PathBuf; 2],
    /// What is worth knowing.
    pub(crate) notes: Vec<String>,
    /// CAs that were there before, the newest first.
    pub(crate) older: Vec<String>,
}

impl CertsDir {
    /// Makes a CA whose key is `key_file`. Those that are there stay valid.
    pub(crate) fn create_ca(&self, key_file: &Path, overwrite: bool) -> Result<Created, CertError> {
        if key_file.exists() && !overwrite {
            let reason = "file already contains the key of a CA; specify another file for the new key, or use \
                          --overwrite if that CA will never sign or revoke again";
            return Err(CertError::file(key_file, reason));
        }
        fs::create_dir_all(&self.path).map_err(|error| CertError::file(&self.path, error))?;
        let key_folder = folder_of(key_file);
        let made = DirBuilder::new().recursive(true).mode(0o700).create(key_folder);
        made.map_err(|error| CertError::file(key_folder, error))?;
        self.check_outside(key_file)?;
        let _lock = self.lock()?;
        let older = self.authorities()?;
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let now = OffsetDateTime::now_utc();
        // Lists of revoked certificates are found by this name, so no two CAs may have the same.
        let date = now.date().to_string().replace('-', "");
        let mut params = params(&format!("nokv-ca-{date}-{:08x}", rand::random::<u32>()), now, CA_DAYS);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let new = params.self_signed(&key)?.der().to_vec();

        let all = [new.as_slice()].into_iter().chain(older.iter().map(|ca| ca.der.as_slice()));
        let ca_file = self.authorities_file();
        let ca = Prepared::write(&ca_file, &encode("CERTIFICATE", all), PUBLIC)?;
        let prepared_key = Prepared::write(key_file, &key.serialize_pem(), PRIVATE)?;
        let certificate = Certificate::parse(new).map_err(|reason| CertError::file(&ca_file, reason))?;
        let (issuer, others) = (Issuer::new(params, key), Vec::new());
        let authority = Authority { certificate, issuer, is_newest: true, others, key_file: key_file.to_owned() };
        let record = self.first_record(&authority, &older)?;
        prepared_key.place(overwrite)?;
        record.place(true)?;
        // It is about another key's certificates.
        let issued = issued_file(key_file);
        if issued.exists() {
            fs::remove_file(&issued).map_err(|error| CertError::file(&issued, error))?;
        }
        ca.place(true)?;
        let Authority { certificate, .. } = authority;
        let older = older.into_iter().map(|ca| ca.common_name).collect();
        Ok(Created { certificate, files: [ca_file, key_file.to_owned()], notes: Vec::new(), older })
    }

    /// Makes the certificate of a node that is dialled by these names, and on its own machine.
    pub(crate) fn create_node(&self, hosts: &[Host], key_file: &Path, overwrite: bool) -> Result<Created, CertError> {
        self.create_server((NODE, NODE), hosts, key_file, overwrite)
    }

    /// Makes the certificate of a gateway that is dialled by these names, and is `user` to the cluster.
    pub(crate) fn create_gateway(
        &self,
        user: &UserName,
        hosts: &[Host],
        key_file: &Path,
        overwrite: bool,
    ) -> Result<Created, CertError> {
        self.create_server((GATEWAY, user.as_str()), hosts, key_file, overwrite)
    }

    fn create_server(
        &self,
        (stem, common_name): (&str, &str),
        hosts: &[Host],
        key_file: &Path,
        overwrite: bool,
    ) -> Result<Created, CertError> {
        let mut params = params(common_name, OffsetDateTime::now_utc(), DAYS);
        for host in hosts.iter().chain(&Host::of_any_machine()) {
            let name = host.to_alternative_name()?;
            if !params.subject_alt_names.contains(&name) {
                params.subject_alt_names.push(name);
            }
        }
        // Nodes dial each other, and gateways dial nodes.
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(stem, params, key_file, overwrite)
    }

    /// Makes the certificate of a user.
    pub(crate) fn create_client(
        &self,
        user: &UserName,
        key_file: &Path,
        overwrite: bool,
    ) -> Result<Created, CertError> {
        let mut params = params(user.as_str(), OffsetDateTime::now_utc(), DAYS);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(&format!("client.{}", user.as_str()), params, key_file, overwrite)
    }

    fn issue(
        &self,
        stem: &str,
        mut params: CertificateParams,
        ca_key: &Path,
        overwrite: bool,
    ) -> Result<Created, CertError> {
        let authority = Authority::open(self, ca_key)?;
        let files = ["crt", "key"].map(|kind| self.path.join(format!("{stem}.{kind}")));
        let [cert_file, key_file] = &files;
        if let Some(there) = files.iter().find(|file| file.exists() && !overwrite) {
            return Err(pem_file::exists(there));
        }
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.not_after = params.not_after.min(authority.certificate.not_after);
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let signed = params.signed_by(&key, &authority.issuer)?.der().to_vec();
        let certificate = Certificate::parse(signed).map_err(|reason| CertError::file(cert_file, reason))?;
        authority.check_issuer(&certificate.issuer_der)?;

        let prepared = [
            Prepared::write(key_file, &key.serialize_pem(), PRIVATE)?,
            Prepared::write(cert_file, &encode("CERTIFICATE", [certificate.der.as_slice()]), PUBLIC)?,
        ];
        let mut notes = authority.notes();
        if !authority.is_newest {
            let name = &authority.certificate.common_name;
            notes.push(format!(
                "{name} is not the newest CA; certificates that it signs become invalid after `drop-ca`"
            ));
        }
        // Before the certificate: a directory that a node can start with has the revocations.
        let updated = self.update_revocations(&authority, Update::Merge)?;
        if updated.is_changed && updated.revoked > 0 {
            notes.push(format!("{} was updated; copy it along with the certificate", self.revoked_file().display()));
        }
        notes.extend(updated.notes);
        if let Err(error) = authority.remember(&certificate) {
            // A CA's key may lie on a medium that is only read.
            notes.push(format!("{error}; to revoke the certificate without its file, keep its serial number"));
        }
        prepared.into_iter().try_for_each(|file| file.place(overwrite))?;
        Ok(Created { certificate, files, notes, older: Vec::new() })
    }

    /// The directory is copied to nodes, and whoever has the CA's key can be anybody.
    fn check_outside(&self, key_file: &Path) -> Result<(), CertError> {
        let whole = |path: &Path| path.canonicalize().map_err(|error| CertError::file(path, error));
        if whole(folder_of(key_file))?.starts_with(whole(&self.path)?) {
            let dir = self.path.display();
            let reason =
                format!("the CA key must not be stored in {dir}, which is copied to nodes; specify a file outside it");
            return Err(CertError::file(key_file, reason));
        }
        Ok(())
    }
}

fn params(common_name: &str, now: OffsetDateTime, days: i64) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.not_before = now - BACK;
    params.not_after = now + Duration::days(days);
    params
}
