//! What is in the directory, and whether a node or a client could use it as it is.
//! A file that cannot be read is an entry like the others, with the reason.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use nokv_transport::tls::{CertFiles, Tls, TlsError, check_private};
use rcgen::{KeyPair, PublicKeyData as _};
use time::OffsetDateTime;

use super::revocation_list::RevocationList;
use super::{CertError, Certificate, CertsDir, GATEWAY, NODE, certificates, pem_file};

/// A certificate, or a file that has none.
#[derive(Debug)]
pub(crate) struct Entry {
    /// Name of the file.
    pub(crate) file: String,
    pub(crate) certificate: Option<Certificate>,
    /// Why it cannot be used, and what to do.
    pub(crate) problem: Option<String>,
}

/// What certificates are judged by.
struct Judge<'a> {
    dir: &'a CertsDir,
    authorities: Vec<Certificate>,
    lists: Vec<RevocationList>,
    now: OffsetDateTime,
}

impl CertsDir {
    /// All certificates here: those of CAs, the node's, the gateway's, those of users.
    ///
    /// # Errors
    /// If the directory cannot be read, or has none.
    pub(crate) fn list(&self) -> Result<Vec<Entry>, CertError> {
        let none = || CertError::file(&self.path, "no certificates found; start with `nokv cert create-ca`");
        let files = fs::read_dir(&self.path).map_err(|error| match error.kind() {
            ErrorKind::NotFound => none(),
            _ => CertError::file(&self.path, error),
        })?;
        let names = files.filter_map(|file| file.ok()?.file_name().into_string().ok());
        let mut names: Vec<String> = names.filter(|name| is_leaf(name)).collect();
        // The node's before those of users.
        names.sort_by_key(|name| (name != "node.crt", name.clone()));

        let mut entries = Vec::new();
        let mut judge = Judge { dir: self, authorities: Vec::new(), lists: Vec::new(), now: OffsetDateTime::now_utc() };
        match self.authorities() {
            Ok(authorities) => judge.authorities = authorities,
            Err(error) => entries.push(Entry::broken("ca.crt", &error)),
        }
        match self.revocation_lists() {
            Ok(lists) => judge.lists = lists,
            Err(error) => entries.push(Entry::broken("ca.crl", &error)),
        }
        if judge.authorities.is_empty() && entries.is_empty() {
            if names.is_empty() && !self.revoked_file().exists() {
                return Err(none());
            }
            entries.push(Entry {
                file: "ca.crt".to_owned(),
                certificate: None,
                problem: Some("file not found".to_owned()),
            });
        }
        entries.extend(judge.authorities.iter().map(|ca| Entry {
            file: "ca.crt".to_owned(),
            certificate: Some(ca.clone()),
            problem: judge.problem_of_ca(ca),
        }));
        for name in names {
            match certificates(&self.path.join(&name)) {
                Ok(chain) => entries.extend(chain.first().map(|certificate| {
                    let problem = judge.problem_of_leaf(&name, certificate, &chain);
                    Entry { file: name, certificate: Some(certificate.clone()), problem }
                })),
                Err(error) => entries.push(Entry::broken(&name, &error)),
            }
        }
        Ok(entries)
    }

    /// Names of the files here whose certificate this CA has signed.
    pub(super) fn signed_by(&self, ca: &Certificate) -> Result<Vec<String>, CertError> {
        let entries = self.list()?.into_iter().filter(|entry| entry.file != "ca.crt");
        let signed = entries.filter(|entry| entry.certificate.as_ref().is_some_and(|it| it.is_signed_by(ca)));
        Ok(signed.map(|entry| entry.file).collect())
    }
}

impl Entry {
    fn broken(file: &str, error: &CertError) -> Self {
        let problem = match error {
            CertError::File { reason, .. } => reason.clone(),
            other => other.to_string(),
        };
        Self { file: file.to_owned(), certificate: None, problem: Some(problem) }
    }
}

impl Judge<'_> {
    fn problem_of_ca(&self, ca: &Certificate) -> Option<String> {
        if !ca.is_ca {
            return Some("not a CA certificate".to_owned());
        }
        if self.authorities.iter().any(|other| other.subject_der == ca.subject_der && other.der != ca.der) {
            return Some("another CA has the same name".to_owned());
        }
        let forged = |list: &RevocationList| list.names(ca) && !list.is_of(ca);
        if self.lists.iter().any(forged) {
            return Some(
                "its revocation list in ca.crl is damaged or signed by another key; revoke the certificates again"
                    .to_owned(),
            );
        }
        if self.lists.iter().filter(|list| list.names(ca)).count() > 1 {
            let text = "ca.crl contains several lists of this CA, and release 0.3 reads only the first; merge them \
                        with `nokv cert update-crl`";
            return Some(text.to_owned());
        }
        ca.problem_at(self.now).map(|problem| format!("{problem}; remove it with `nokv cert drop-ca`"))
    }

    fn problem_of_leaf(&self, file: &str, certificate: &Certificate, chain: &[Certificate]) -> Option<String> {
        let is_server = is_of_server(file);
        if let Some(problem) = certificate.problem_at(self.now) {
            return Some(format!("{problem}; create a new one with --overwrite"));
        }
        if self.lists.iter().any(|list| list.has(certificate)) {
            return Some("certificate is revoked".to_owned());
        }
        // Those of a company's own CA come with the ones between it and them, each signed by the next.
        let between = chain.iter().zip(chain.iter().skip(1)).take_while(|(one, next)| one.is_signed_by(next));
        let highest = between.last().map_or(certificate, |(_, next)| next);
        let Some(ca) = self.authorities.iter().find(|ca| certificate.is_signed_by(ca) || highest.is_signed_by(ca))
        else {
            // A CA of that name may have signed it with an algorithm that is not supported.
            let is_named = self.authorities.iter().any(|ca| ca.subject_der == highest.issuer_der);
            let unsigned = || "not signed by any CA in ca.crt; create a new one with --overwrite".to_owned();
            return Some(is_named.then(|| self.problem_at_load(file)).flatten().unwrap_or_else(unsigned));
        };
        if ca.problem_at(self.now).is_some() {
            return Some("its CA has expired".to_owned());
        }
        if !certificate.is_for_clients || is_server && !certificate.is_for_servers {
            let both = if is_server { "servers and clients" } else { "clients" };
            return Some(format!("certificate is not valid for {both}"));
        }
        let of_key = self.problem_of_key(&file.replace(".crt", ".key"), certificate);
        of_key.or_else(|| self.problem_at_load(file)).or_else(|| {
            let text = "certificate names no host (subject alternative name), so clients cannot verify it";
            (is_server && certificate.hosts.is_empty()).then(|| text.to_owned())
        })
    }

    /// Why a node, a gateway or a client would refuse to start with this certificate.
    fn problem_at_load(&self, file: &str) -> Option<String> {
        let cert = self.dir.path.join(file);
        let (ca, key, crl) = (self.dir.authorities_file(), cert.with_extension("key"), Some(self.dir.revoked_file()));
        match Tls::load(CertFiles { ca, cert: cert.clone(), key, crl }) {
            Ok(tls) if is_of_server(file) && !tls.own_name().is_server => Some(
                "not a server certificate: the extended key usages serverAuth and clientAuth are required".to_owned(),
            ),
            Ok(_) => None,
            Err(TlsError::Unusable { path, reason }) if path == cert => Some(reason),
            Err(error) => Some(error.to_string()),
        }
    }

    fn problem_of_key(&self, file: &str, certificate: &Certificate) -> Option<String> {
        let path = self.dir.path.join(file);
        let key = match pem_file::read(&path, pem_file::ANY_PRIVATE_KEY) {
            Ok(Some(keys)) => keys.into_iter().next()?,
            Ok(None) => return Some(format!("its key {file} is missing")),
            Err(error) => return Some(error.to_string()),
        };
        if let Err(error) = check_private(&path) {
            return Some(error.to_string());
        }
        // Other kinds of keys than those that are made here are for those who use them to judge.
        let key = KeyPair::try_from(key.as_slice()).ok()?;
        (key.subject_public_key_info() != certificate.public_key)
            .then(|| format!("{file} does not match the certificate"))
    }
}

fn is_of_server(file: &str) -> bool {
    [NODE, GATEWAY].iter().any(|name| file.strip_suffix(".crt") == Some(name))
}

fn is_leaf(name: &str) -> bool {
    is_of_server(name) || name.starts_with("client.") && Path::new(name).extension().is_some_and(|kind| kind == "crt")
}
