//! The flags that name certificates: those of a node, which others have to show it, too, and those of whoever runs a
//! command.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use nokv_proto::values::{PathKind, path_variable};
use nokv_transport::tls::{CertFiles, Tls, TlsMode, TlsOptions, Token};

/// Client credentials.
#[derive(Clone, Debug, Default, Args)]
#[group(skip)]
pub(crate) struct TlsArgs {
    /// Certificate directory, as created by `nokv cert`: ca.crt, and client.NAME.crt, node.crt or tls.crt with its
    /// .key. Enables TLS [default: NOKV_CERTS_DIR, else none]
    #[arg(long, value_name = "DIR")]
    certs_dir: Option<PathBuf>,
    /// User whose certificate to use, if --certs-dir contains several [default: NOKV_USER]
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// File with a token (`nokv token create`) to authenticate with; requires TLS [default: NOKV_TOKEN_FILE, else none]
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// File with the trusted CA certificates, instead of --certs-dir. Enables TLS [default: NOKV_CA_PATH, else none]
    #[arg(long, value_name = "FILE", conflicts_with_all = ["certs_dir", "user"])]
    ca_path: Option<PathBuf>,
    /// Certificate file to present; requires --ca-path and --key-path [default: NOKV_CERT_PATH, else none]
    #[arg(long, value_name = "FILE", conflicts_with_all = ["certs_dir", "user"])]
    cert_path: Option<PathBuf>,
    /// Private key file of --cert-path [default: NOKV_KEY_PATH, else none]
    #[arg(long, value_name = "FILE", conflicts_with_all = ["certs_dir", "user"])]
    key_path: Option<PathBuf>,
    /// True for a gateway, which has a certificate of its own.
    #[arg(skip)]
    is_gateway: bool,
    /// True for a command that needs a node's certificate.
    #[arg(skip)]
    prefers_node: bool,
}

/// Files that are named one by one. Without a certificate and a key, a token has to identify the client.
pub(crate) fn separate_files(ca: PathBuf, pair: Option<(PathBuf, PathBuf)>) -> CertFiles {
    let (cert, key) = pair.unwrap_or_default();
    CertFiles { crl: Some(ca.with_file_name("ca.crl")), ca, cert, key }
}

/// The files of the user that `NOKV_USER` names, unless the variable is unset or empty.
fn user_of_variable(directory: &Path) -> Option<CertFiles> {
    let name = nokv_proto::values::variable("NOKV_USER")?;
    Some(CertFiles::of_user(directory, &name.to_string_lossy()))
}

impl TlsArgs {
    /// The identity, if there are certificates.
    ///
    /// # Errors
    /// The text names the flag or the file.
    pub(crate) fn load(&self) -> Result<Option<Tls>, String> {
        let token = self.token_file.as_deref().map_or_else(Token::of_environment, |file| Token::read(file).map(Some));
        let token = token.map_err(|error| error.to_string())?;
        match self.files(token.is_some())? {
            Some(files) => Ok(Some(Tls::load(files).map_err(|error| error.to_string())?.with_token(token))),
            None if token.is_some() => {
                Err("a token can only be sent over TLS; specify --certs-dir or --ca-path".to_owned())
            }
            None if self.user.is_some() => {
                Err("--user requires certificates; specify their directory with --certs-dir or NOKV_CERTS_DIR"
                    .to_owned())
            }
            None => Ok(None),
        }
    }

    /// Whether any of these flags is on the command line.
    pub(crate) fn is_given(&self) -> bool {
        let paths = [&self.certs_dir, &self.token_file, &self.ca_path, &self.cert_path, &self.key_path];
        self.user.is_some() || paths.iter().any(|path| path.is_some())
    }

    /// The flags that are on the command line, with their values.
    pub(crate) fn flags(&self) -> Vec<String> {
        let text = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let flags = [
            ("--certs-dir", text(&self.certs_dir)),
            ("--user", self.user.clone()),
            ("--token-file", text(&self.token_file)),
            ("--ca-path", text(&self.ca_path)),
            ("--cert-path", text(&self.cert_path)),
            ("--key-path", text(&self.key_path)),
        ];
        flags.into_iter().filter_map(|(flag, value)| Some([flag.to_owned(), value?])).flatten().collect()
    }

    /// The same with the directory's node certificate, if it has one and no user is named.
    pub(crate) fn preferring_node(self) -> Self {
        Self { prefers_node: true, ..self }
    }

    /// The same for a gateway: if its own certificate is there, it is used, towards the cluster as well.
    pub(crate) fn for_gateway(self) -> Self {
        Self { is_gateway: true, ..self }
    }

    /// What a gateway's ports are opened with; `None`: they speak no TLS.
    ///
    /// # Errors
    /// The text names the flag or the file.
    pub(crate) fn ports(&self, choice: Option<TlsChoice>) -> Result<Option<Tls>, String> {
        let mode = match choice {
            Some(TlsChoice::Off) => return Ok(None),
            Some(TlsChoice::Accept) => TlsMode::Accept,
            Some(TlsChoice::Require) | None => TlsMode::Require,
        };
        let in_directory = |directory: PathBuf| match CertFiles::of_whoever(&directory) {
            Ok(secret) if secret.cert.ends_with("tls.crt") => secret,
            _ => CertFiles::of_gateway(&directory),
        };
        let files = self.separate()?.or_else(|| self.directory().map(in_directory));
        let files = files.filter(|it| it.cert.exists() || (choice.is_some() && !it.cert.as_os_str().is_empty()));
        let Some(files) = files else {
            let text = "--tls requires a gateway certificate (`nokv cert create-gateway`); specify its directory with \
                        --certs-dir, or its file with --cert-path";
            return if choice.is_some() { Err(text.to_owned()) } else { Ok(None) };
        };
        let file = files.cert.display().to_string();
        let options = TlsOptions { mode, asks_clients: false, ..TlsOptions::default() };
        let tls = Tls::with(files, options).map_err(|error| error.to_string())?;
        if !tls.own_name().is_server {
            return Err(format!(
                "{file}: not a server certificate (extended key usage serverAuth); create one with `nokv cert \
                 create-gateway`, or serve plain text with --tls off"
            ));
        }
        Ok(Some(tls))
    }

    fn directory(&self) -> Option<PathBuf> {
        self.certs_dir.clone().or_else(CertFiles::environments_directory)
    }

    /// The files of `--ca-path` and the like, or of their variables, unless a flag asks for a directory.
    fn separate(&self) -> Result<Option<CertFiles>, String> {
        if self.certs_dir.is_some() || self.user.is_some() {
            return Ok(None);
        }
        let path =
            |flag: &Option<PathBuf>, variable: &str| flag.clone().or_else(|| path_variable(variable, PathKind::File));
        let (cert, key) = (path(&self.cert_path, "NOKV_CERT_PATH"), path(&self.key_path, "NOKV_KEY_PATH"));
        let missing = match (path(&self.ca_path, "NOKV_CA_PATH"), cert, key) {
            (None, None, None) => return Ok(None),
            (Some(_), ..) if self.ca_path.is_none() && self.cert_path.is_none() && self.directory().is_some() => {
                return Err("NOKV_CA_PATH and NOKV_CERTS_DIR are both set; unset one, or use --certs-dir".to_owned());
            }
            (None, ..) => "--ca-path or NOKV_CA_PATH",
            (_, None, Some(_)) => "--cert-path or NOKV_CERT_PATH",
            (_, Some(_), None) => "--key-path or NOKV_KEY_PATH",
            (Some(ca), cert, key) => return Ok(Some(separate_files(ca, cert.zip(key)))),
        };
        Err(format!("the TLS files are incomplete; specify {missing}"))
    }

    fn files(&self, has_token: bool) -> Result<Option<CertFiles>, String> {
        if let Some(files) = self.separate()? {
            return Ok(Some(files));
        }
        let files = self.directory().map(|directory| match &self.user {
            Some(name) => Ok(CertFiles::of_user(&directory, name)),
            None if self.is_gateway && CertFiles::of_gateway(&directory).cert.exists() => {
                Ok(CertFiles::of_gateway(&directory))
            }
            None if self.prefers_node && CertFiles::of_node(&directory).key.exists() => {
                Ok(CertFiles::of_node(&directory))
            }
            // A token needs no certificate, so its directory may have none for this user.
            None if let Some(files) = user_of_variable(&directory).filter(|it| !has_token || it.cert.exists()) => {
                Ok(files)
            }
            None if has_token => CertFiles::of_whoever_with_token(&directory),
            None => CertFiles::of_whoever(&directory),
        });
        files.transpose().map_err(|error| error.to_string())
    }
}

/// TLS settings of a node.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct ServerTlsArgs {
    /// Directory with ca.crt, node.crt and node.key, as created by `nokv cert`, or with ca.crt, tls.crt and tls.key.
    /// Enables TLS and requires client certificates. The --redis and --http ports also accept plain text while access
    /// control is disabled
    #[arg(long, value_name = "DIR")]
    certs_dir: Option<PathBuf>,
    /// File with the trusted CA certificates, instead of --certs-dir; requires --cert-path and --key-path. Revocations
    /// are read from ca.crl in the same directory, if it exists
    #[arg(long, value_name = "FILE", requires = "cert_path", requires = "key_path", conflicts_with = "certs_dir")]
    ca_path: Option<PathBuf>,
    /// Certificate file of this node
    #[arg(long, value_name = "FILE", requires = "ca_path")]
    cert_path: Option<PathBuf>,
    /// Private key file of this node
    #[arg(long, value_name = "FILE", requires = "ca_path")]
    key_path: Option<PathBuf>,
    /// TLS mode [default: require if certificates are given, else off]
    #[arg(long, value_enum, value_name = "MODE")]
    tls: Option<TlsChoice>,
    /// Whether clients must present a certificate
    #[arg(long, value_enum, value_name = "CHOICE", default_value = "require")]
    tls_client_auth: ClientAuth,
    /// Certificate common names that identify nodes
    #[arg(long, value_name = "NAME", value_delimiter = ',', default_value = "node")]
    node_cn: Vec<String>,
    /// Certificate common names allowed to connect, in addition to nodes [default: all]
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    cert_allowed_cn: Vec<String>,
}

/// What `--tls-client-auth` takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum ClientAuth {
    /// Reject clients without a certificate
    #[default]
    Require,
    /// Clients without a certificate may authenticate with a token
    Optional,
}

/// What `--tls` takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum TlsChoice {
    /// Accept only plaintext connections
    Off,
    /// Accept both TLS and plaintext connections, while a cluster migrates
    Accept,
    /// Accept only TLS connections
    Require,
}

impl ServerTlsArgs {
    /// The identity, if the node is to speak TLS.
    ///
    /// # Errors
    /// The text names the flag or the file.
    pub(crate) fn load(&self) -> Result<Option<Tls>, String> {
        let files = match (&self.certs_dir, &self.ca_path, &self.cert_path, &self.key_path) {
            (Some(directory), ..) => Some(CertFiles::of_node(directory)),
            (None, Some(ca), Some(cert), Some(key)) => {
                Some(separate_files(ca.clone(), Some((cert.clone(), key.clone()))))
            }
            _ => None,
        };
        let mode = match (self.tls, &files) {
            (Some(TlsChoice::Off), _) | (None, None) => return Ok(None),
            (Some(TlsChoice::Accept), _) => TlsMode::Accept,
            (Some(TlsChoice::Require) | None, _) => TlsMode::Require,
        };
        let files = files.ok_or("--tls requires certificates; specify their directory with --certs-dir")?;
        let options = TlsOptions {
            mode,
            asks_clients: self.tls_client_auth == ClientAuth::Require,
            node_names: self.node_cn.clone(),
            allowed_names: self.cert_allowed_cn.clone(),
            ..TlsOptions::default()
        };
        let tls = Tls::with(files, options).map_err(|error| error.to_string())?;
        let name = tls.own_name();
        if !name.is_server {
            return Err(format!(
                "the certificate of {:?} is not a node certificate: it lacks the extended key usage serverAuth; create \
                 one with `nokv cert create-node`",
                name.common_name
            ));
        }
        if !tls.is_node(&name) {
            return Err(format!(
                "the certificate of {:?} is not a node certificate: its common name is not in --node-cn ({}); add it \
                 there on all nodes, or create a certificate with `nokv cert create-node`",
                name.common_name,
                self.node_cn.join(",")
            ));
        }
        Ok(Some(tls))
    }
}
