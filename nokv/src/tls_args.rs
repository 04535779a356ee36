//! The flags that name certificates: those of a node, which others have to show it, too, and those of whoever runs a
//! command.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use nokv_transport::tls::{CertFiles, Tls, TlsError, TlsMode, TlsOptions, Token};

/// Certificates of whoever runs the command.
#[derive(Clone, Debug, Default, Args)]
#[group(skip)]
pub(crate) struct TlsArgs {
    /// Directory with certificates, as `nokv cert` makes them: ca.crt, and client.NAME.crt and .key or node.crt and
    /// .key. Connections are encrypted then [default: the environment's NOKV_CERTS_DIR, else none]
    #[arg(long, value_name = "DIR")]
    certs_dir: Option<PathBuf>,
    /// Which of the users in --certs-dir this is, where there are several
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// File with a token (`nokv token create`), which then says who asks; goes with certificates [default: the
    /// environment's NOKV_TOKEN_FILE, else none]
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// True for a gateway, which has a certificate of its own.
    #[arg(skip)]
    is_gateway: bool,
}

impl TlsArgs {
    /// The identity, if there are certificates.
    ///
    /// # Errors
    /// The text names the flag or the file.
    pub(crate) fn load(&self) -> Result<Option<Tls>, String> {
        let token = self.token_file.as_deref().map_or_else(Token::of_environment, |file| Token::read(file).map(Some));
        let token = token.map_err(|error| error.to_string())?;
        match self.certificates(token.is_some()).map_err(|error| error.to_string())? {
            Some(tls) => Ok(Some(tls.with_token(token))),
            None if token.is_some() => {
                Err("a token is sent over TLS only: name the directory with certificates by --certs-dir".to_owned())
            }
            None if self.user.is_some() => {
                Err("--user goes with certificates: name their directory by --certs-dir or NOKV_CERTS_DIR".to_owned())
            }
            None => Ok(None),
        }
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
        let files = self.directory().map(|directory| CertFiles::of_gateway(&directory));
        let files = files.filter(|files| choice.is_some() || files.cert.exists());
        let mode = match choice {
            Some(TlsChoice::Off) => return Ok(None),
            Some(TlsChoice::Accept) => TlsMode::Accept,
            Some(TlsChoice::Require) | None => TlsMode::Require,
        };
        let Some(files) = files else {
            let text = "--tls needs a gateway's certificate (`nokv cert create-gateway`): name its directory by \
                        --certs-dir";
            return if choice.is_some() { Err(text.to_owned()) } else { Ok(None) };
        };
        let file = files.cert.display().to_string();
        let options = TlsOptions { mode, asks_clients: false, ..TlsOptions::default() };
        let tls = Tls::with(files, options).map_err(|error| error.to_string())?;
        if !tls.own_name().is_server {
            return Err(format!(
                "{file}: it is not made for servers (extended key usage serverAuth); `nokv cert create-gateway` makes \
                 those"
            ));
        }
        Ok(Some(tls))
    }

    fn directory(&self) -> Option<PathBuf> {
        self.certs_dir.clone().or_else(CertFiles::environments_directory)
    }

    fn certificates(&self, has_token: bool) -> Result<Option<Tls>, TlsError> {
        let files = self.directory().map(|directory| match &self.user {
            Some(name) => Ok(CertFiles::of_user(&directory, name)),
            None if self.is_gateway && CertFiles::of_gateway(&directory).cert.exists() => {
                Ok(CertFiles::of_gateway(&directory))
            }
            None if has_token => CertFiles::of_whoever_with_token(&directory),
            None => CertFiles::of_whoever(&directory),
        });
        let files = files.transpose()?;
        files.map(Tls::load).transpose()
    }
}

/// Certificates of a node, and whom it serves.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct ServerTlsArgs {
    /// Directory with ca.crt, node.crt and node.key, as `nokv cert` makes them. All ports speak TLS then, and clients
    /// need a certificate, too
    #[arg(long, value_name = "DIR")]
    certs_dir: Option<PathBuf>,
    /// The certificates of trusted authorities, where they are not in --certs-dir; goes with the next two. Revoked ones
    /// are in ca.crl beside it, if there are any
    #[arg(long, value_name = "FILE", requires = "cert_path", requires = "key_path", conflicts_with = "certs_dir")]
    ca_path: Option<PathBuf>,
    /// This node's certificate
    #[arg(long, value_name = "FILE", requires = "ca_path")]
    cert_path: Option<PathBuf>,
    /// Its private key
    #[arg(long, value_name = "FILE", requires = "ca_path")]
    key_path: Option<PathBuf>,
    /// Whether connections without TLS are served [default: require with certificates, else off]
    #[arg(long, value_enum, value_name = "MODE")]
    tls: Option<TlsChoice>,
    /// Whether clients need a certificate
    #[arg(long, value_enum, value_name = "CHOICE", default_value = "require")]
    tls_client_auth: ClientAuth,
    /// Common names in the certificates of nodes
    #[arg(long, value_name = "NAME", value_delimiter = ',', default_value = "node")]
    node_cn: Vec<String>,
    /// Common names in the certificates of those who are served, beside nodes [default: all]
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    cert_allowed_cn: Vec<String>,
}

/// What `--tls-client-auth` takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum ClientAuth {
    /// Who shows none is turned away
    #[default]
    Require,
    /// Who shows none may say by a token who it is
    Optional,
}

/// What `--tls` takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum TlsChoice {
    /// Plain connections
    Off,
    /// Both are served, while a cluster moves from one to the other
    Accept,
    /// TLS alone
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
                let crl = Some(ca.with_file_name("ca.crl"));
                Some(CertFiles { ca: ca.clone(), cert: cert.clone(), key: key.clone(), crl })
            }
            _ => None,
        };
        let mode = match (self.tls, &files) {
            (Some(TlsChoice::Off), _) | (None, None) => return Ok(None),
            (Some(TlsChoice::Accept), _) => TlsMode::Accept,
            (Some(TlsChoice::Require) | None, _) => TlsMode::Require,
        };
        let files = files.ok_or("--tls needs certificates; name their directory by --certs-dir")?;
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
                "the certificate is of {:?}, and not one of a node: it is not made for servers (extended key usage \
                 serverAuth); `nokv cert create-node` makes those",
                name.common_name
            ));
        }
        if !tls.is_node(&name) {
            return Err(format!(
                "the certificate is of {:?}, and not one of a node: its common name is not in --node-cn ({}); add it \
                 there on all nodes, or make a certificate with `nokv cert create-node`",
                name.common_name,
                self.node_cn.join(",")
            ));
        }
        Ok(Some(tls))
    }
}
