//! The flags that locate a second cluster, which has its own addresses, certificates and user.
//! None is taken from the first cluster's flags or the environment, so a token never goes to the wrong cluster.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use nokv_client::{CertFiles, Client, Options, PlacementLink, Tls, Token};
use nokv_replication::{Link, Site};

use crate::cli::exit::Failure;
use crate::cli::region::args::ClusterArgs;
use crate::tls_args::separate_files;

/// The second cluster.
#[derive(Clone, Debug, Args)]
pub(crate) struct PeerArgs {
    /// Address of a node of the other cluster; may be repeated
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', required = true)]
    pub(crate) peer_addr: Vec<String>,
    /// The --cluster-name that the other cluster's nodes must have
    #[arg(long, value_name = "NAME", value_parser = crate::node::formation::parse_name)]
    peer_cluster_name: Option<String>,
    /// Certificate directory for the other cluster, like --certs-dir. Enables TLS [default: none]
    #[arg(long, value_name = "DIR", group = "peer_tls")]
    peer_certs_dir: Option<PathBuf>,
    /// User whose certificate to use, if --peer-certs-dir contains several
    #[arg(long, value_name = "NAME", requires = "peer_certs_dir")]
    peer_user: Option<String>,
    /// File with a token for the other cluster
    #[arg(long, value_name = "FILE", requires = "peer_tls")]
    peer_token_file: Option<PathBuf>,
    /// File with the other cluster's CA certificates, instead of --peer-certs-dir. Enables TLS
    #[arg(long, value_name = "FILE", group = "peer_tls", conflicts_with = "peer_user")]
    peer_ca_path: Option<PathBuf>,
    /// Certificate file to present to the other cluster
    #[arg(long, value_name = "FILE", requires_all = ["peer_ca_path", "peer_key_path"])]
    #[arg(conflicts_with = "peer_certs_dir")]
    peer_cert_path: Option<PathBuf>,
    /// Private key file of --peer-cert-path
    #[arg(long, value_name = "FILE", requires = "peer_cert_path", conflicts_with = "peer_certs_dir")]
    peer_key_path: Option<PathBuf>,
}

/// Both clusters.
#[derive(Clone, Debug, Args)]
pub(crate) struct LinkArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    #[command(flatten)]
    pub(crate) peer: PeerArgs,
}

impl PeerArgs {
    /// A client of the other cluster, whose operations time out after `timeout`.
    pub(crate) fn connect(&self, timeout: Duration) -> Result<Client, Failure> {
        let tls = self.tls().map_err(|error| Failure::usage(format!("the other cluster's credentials: {error}")))?;
        let link = PlacementLink::new(self.peer_addr.iter().cloned()).with_tls(tls);
        Ok(client(link.with_cluster_name(self.peer_cluster_name.as_deref()), timeout))
    }

    fn tls(&self) -> Result<Option<Tls>, Box<dyn std::error::Error>> {
        let token = self.peer_token_file.as_deref().map(Token::read).transpose()?;
        let files = match (&self.peer_ca_path, &self.peer_certs_dir, &self.peer_user) {
            (Some(ca), ..) => separate_files(ca.clone(), self.peer_cert_path.clone().zip(self.peer_key_path.clone())),
            (None, None, _) => return Ok(None),
            (None, Some(directory), Some(name)) => CertFiles::of_user(directory, name),
            (None, Some(directory), None) if token.is_some() => CertFiles::of_whoever_with_token(directory)?,
            (None, Some(directory), None) => CertFiles::of_whoever(directory)?,
        };
        Ok(Some(Tls::load(files)?.with_token(token)))
    }
}

impl LinkArgs {
    /// The clusters of `--addr` and of `--peer-addr`.
    pub(crate) fn sites(&self) -> Result<(Site, Site), Failure> {
        let peer = self.peer.connect(self.cluster.stores.timeout)?;
        Ok((self.cluster.site()?, Site::connect(&self.peer.peer_addr.join(","), peer)))
    }

    pub(super) fn link(&self) -> Result<Link, Failure> {
        self.sites().map(|(first, second)| Link::new(first, second))
    }
}

impl ClusterArgs {
    /// The cluster of `--addr`, named after its addresses.
    pub(crate) fn site(&self) -> Result<Site, Failure> {
        let link = self.find.link(self.stores.scope.into())?;
        let name = Vec::from_iter(link.addresses()).join(",");
        Ok(Site::connect(&name, client(link, self.stores.timeout)))
    }
}

fn client(link: PlacementLink, timeout: Duration) -> Client {
    Client::connect_to_placement(link, Options { deadline: timeout, ..Options::default() })
}
