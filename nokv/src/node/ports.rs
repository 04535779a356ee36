//! The ports of a node. They answer probes from the moment they are bound, and are closed if the start fails.
//! The directory is taken first, so that a second node on it gets an error about the directory whatever its ports are.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::pin::pin;
use std::time::Duration;

use slog::Logger;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::timeout;

use super::disk::OpenDirectory;
use super::interim::Interim;
use super::status::StatusPort;
use super::{NodeError, NodeOptions, advertise};

/// If the directory takes longer to open, the ports are bound meanwhile.
const QUICK_OPEN: Duration = Duration::from_secs(2);

/// Where a node listens.
pub(super) struct Ports {
    pub(super) listener: TcpListener,
    pub(super) address: SocketAddr,
    pub(super) status: Option<StatusPort>,
    pub(super) status_address: Option<SocketAddr>,
    pub(super) interim: Interim,
    /// Dropping it ends the interim server.
    pub(super) starting: watch::Sender<()>,
}

impl Ports {
    /// Opens the directory and listens. Notes in `options` where the directory is, and where others reach this node.
    pub(super) async fn open(options: &mut NodeOptions, log: &Logger) -> Result<(OpenDirectory, Self), NodeError> {
        let mut own = options.clone();
        let mut opening = pin!(off_runtime(move || OpenDirectory::open(&mut own).map(|it| (it, own.workdir))));
        let ((directory, workdir), ports) = match timeout(QUICK_OPEN, &mut opening).await {
            Ok(opened) => (opened?, Self::bind(options, log).await?),
            Err(_) => {
                let ports = Self::bind(options, log).await;
                ports.iter().for_each(|ports| ports.interim.waits_for("the node is opening its data"));
                (opening.await?, ports?)
            }
        };
        options.workdir = workdir;
        Ok((directory, ports))
    }

    async fn bind(options: &mut NodeOptions, log: &Logger) -> Result<Self, NodeError> {
        advertise::check(options)?;
        let failed = |source| NodeError::Listen { what: "gRPC", address: options.listen.clone(), source };
        let (listener, address) = listen(&options.listen).await.map_err(failed)?;
        let copy =
            listener.as_fd().try_clone_to_owned().and_then(|it| TcpListener::from_std(it.into())).map_err(failed)?;
        let (interim, (starting, is_starting)) = (Interim::default(), watch::channel(()));
        let (mut status, mut status_address) = (None, None);
        if let Some(wanted) = &options.status {
            let failed = |source| NodeError::Listen { what: "status pages", address: wanted.clone(), source };
            let (listener, bound) = listen(wanted).await.map_err(failed)?;
            let port = StatusPort::open(listener, interim.clone(), options.tls.as_ref(), log).map_err(failed)?;
            (status, status_address) = (Some(port), Some(bound));
        }
        tokio::spawn(interim.clone().serve(copy, options.tls.clone(), is_starting, log.clone()));
        let advertised = advertise::addresses(options, address, status_address);
        (options.advertise, options.advertise_status) = (Some(advertised.address), advertised.status);
        Ok(Self { listener, address, status, status_address, interim, starting })
    }
}

async fn listen(address: &str) -> io::Result<(TcpListener, SocketAddr)> {
    let listener = TcpListener::bind(address).await?;
    let bound = listener.local_addr()?;
    Ok((listener, bound))
}

/// Runs a step of the start that may wait long for the disk. The runtime may have only one thread for the probes.
pub(super) async fn off_runtime<T: Send + 'static>(step: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(step).await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}
