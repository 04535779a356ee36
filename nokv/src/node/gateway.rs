//! A gateway inside of a node: the small gRPC services on its ordinary port, and other protocols on ports of their own,
//! if that is asked for. It is a client of the cluster like any other, so it answers for every key.

use nokv_client::{BadToken, Client, Token};
use nokv_engine::RocksEngine;
use nokv_gateway::{Gateway, ListenError, grpc};
use nokv_server::access::token_in;
use nokv_server::service::GrpcServer;
use nokv_transport::tls::{Peer, TlsMode};
use slog::Logger;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinHandle};
use tonic::Status;
use tonic::codegen::http::{Extensions, HeaderMap};

use super::certificates::follow_files;
use super::{Node, NodeError, NodeOptions};
use crate::protocols::ProtocolArgs;

/// Bounds the memory for responses, and adds the gateway's gRPC services, where there is a `client` that they can use.
///
/// Where certificates say who connects, the services ask in the name of their callers: this node may do everything.
pub(super) fn with_services(
    server: GrpcServer<RocksEngine>,
    client: Option<&Client>,
    options: &NodeOptions,
) -> GrpcServer<RocksEngine> {
    let server = server.with_response_memory(options.response_memory.clone());
    match (client, &options.tls) {
        (None, _) => server,
        (Some(client), None) => server.with_services(grpc::services(client.clone())),
        (Some(client), Some(_)) => server.with_services(grpc::services_by_caller(client.clone(), token_of)),
    }
}

/// What shows the cluster who has sent a request: the token of that, or the name in the sender's certificate.
fn token_of(headers: &HeaderMap, extensions: &Extensions) -> Result<Option<Token>, Status> {
    if let Some(token) = token_in(headers) {
        return token.parse().map(Some).map_err(|error: BadToken| Status::unauthenticated(error.to_string()));
    }
    // While a cluster moves to TLS there are no permissions, and some come without it.
    let peer = Peer::of(extensions).filter(|peer| !peer.is_node());
    Ok(peer.and_then(|peer| peer.common_name()).map(Token::for_user))
}

/// Protocols that are served beside a store.
#[derive(Debug)]
pub(super) struct Beside {
    /// What is served where.
    pub(super) lines: Vec<String>,
    stopping: watch::Sender<bool>,
    serving: JoinHandle<()>,
    /// Looks after the certificates.
    following: Option<AbortHandle>,
}

impl Beside {
    /// Serves the protocols that are asked for, and deletes expired entries. `None` if there is neither to do.
    pub(super) async fn start(
        node: &Node,
        protocols: Option<ProtocolArgs>,
        log: &Logger,
    ) -> Result<Option<Self>, NodeError> {
        let protocols = match protocols {
            Some(protocols) if !protocols.is_empty() => protocols,
            flags => return Ok(Self::expiry_only(node, flags.as_ref(), log)),
        };
        let Some(client) = node.permissions.client.clone() else {
            let text = "--redis and --http require a cluster with placement; run `nokv gateway --config` as a separate \
                        process instead";
            return Err(NodeError::Flags(text.to_owned()));
        };
        let (address, store) = node.near.clone();
        let client = client.with_near_store(address, store).map_err(|error| NodeError::Flags(error.to_string()))?;
        let listeners = protocols.listen(false).await.map_err(refused)?;
        let lines = listeners.lines().map_err(|source| NodeError::Listen {
            what: "other protocols",
            address: String::new(),
            source,
        })?;
        let (stopping, stopped) = watch::channel(false);
        let audit = node.permissions.audit.clone();
        let mut gateway = Gateway::new(client, log.clone())
            .on_denial(move |denial| audit.note_denial(denial.user, denial.address, denial.call, denial.reason));
        let mut following = None;
        if let Some(tls) = &node.tls {
            // Programs without TLS are served as long as everybody may do everything.
            let tls = tls.for_ports(TlsMode::Accept).map_err(|error| NodeError::Flags(error.to_string()))?;
            let audit = node.permissions.audit.clone();
            tls.on_turned_away(move |from, why| audit.note_handshake(from, why));
            following = Some(tokio::spawn(follow_files(tls.clone(), log.clone())).abort_handle());
            let access = node.permissions.access.clone();
            gateway = gateway.with_tls(tls, move || access.rules().is_enabled());
        }
        Ok(Some(Self { lines, stopping, serving: tokio::spawn(listeners.serve(gateway, stopped)), following }))
    }

    /// Entries with a time to live are written over the node's own port too, so expiry runs without a listener.
    fn expiry_only(node: &Node, flags: Option<&ProtocolArgs>, log: &Logger) -> Option<Self> {
        let mut gateway = Gateway::new(node.permissions.client.clone()?, log.clone());
        if let Some(flags) = flags {
            gateway = gateway.with_expiry_interval(flags.expiry_interval());
        }
        let (expiry, (stopping, mut stopped)) = (gateway.start_expiry(), watch::channel(false));
        let serving = tokio::spawn(async move {
            drop(stopped.wait_for(|stopped| *stopped).await);
            expiry.stop().await;
        });
        Some(Self { lines: Vec::new(), stopping, serving, following: None })
    }

    /// Ends what was begun, while the store still serves it.
    pub(super) async fn stop(self) {
        self.stopping.send_replace(true);
        // If it has panicked there is nothing left to end.
        let _ = self.serving.await;
        self.following.inspect(AbortHandle::abort);
    }
}

fn refused(error: ListenError) -> NodeError {
    match error {
        ListenError::Open { .. } => NodeError::Flags(error.to_string()),
        ListenError::System { address, source } => NodeError::Listen { what: "other protocols", address, source },
    }
}
