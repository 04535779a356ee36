//! What a node knows of users and roles, and from where: from placement, or in a static cluster from a file. Without
//! either, everybody who can connect may do everything.

use nokv_access::Rules;
use nokv_client::{Client, Options, PlacementLink};
use nokv_engine::Engine;
use nokv_server::access::Access;
use nokv_server::audit::Audit;
use nokv_server::service::GrpcServer;
use nokv_transport::tls::TlsMode;
use slog::Logger;
use tokio::task::AbortHandle;

use super::placement_role::bootstraps_alone;
use super::{NodeError, NodeOptions, auth_file};

/// Why a node does not start that would serve everybody.
const WITHOUT_TLS: &str = "access control is enabled in this cluster, and clients cannot be authenticated without \
                           certificates; start this node with --certs-dir (and --tls accept, if other nodes have no \
                           certificates), or run `nokv auth disable` before removing the certificates";

/// Why a node without certificates does not start if it cannot read its table.
const DAMAGED_TABLE: &str = "the file \"access\" is damaged, and so is \"access.copy\" if it exists; start the node \
                             with --certs-dir, or remove both files if access control is disabled in this cluster";

/// The rules as they are now, as long as this lives.
#[derive(Debug)]
pub(super) struct Permissions {
    pub(super) access: Access,
    pub(super) audit: Audit,
    /// This node as a client of its cluster, for the gateway, and for what users may not do themselves; none where the
    /// cluster has no placement.
    pub(super) client: Option<Client>,
    /// What keeps them current.
    task: Option<AbortHandle>,
}

impl Permissions {
    /// What the directory and the flags say, and from now on the cluster or the file. To be called once the node has
    /// its store id.
    ///
    /// # Errors
    /// [`NodeError::Flags`] for a file that is of no use; [`NodeError::Workdir`].
    pub(super) fn open(
        options: &NodeOptions,
        is_new: bool,
        link: Option<&PlacementLink>,
        log: &Logger,
    ) -> Result<Self, NodeError> {
        let requires_tls = options.tls.as_ref().is_some_and(|tls| tls.mode() == TlsMode::Require);
        let (access, task) = match (link, &options.auth_file) {
            (Some(_), Some(_)) => {
                let text = "--auth-file is only for clusters without placement; this cluster stores users and roles \
                            itself: see `nokv user --help`";
                return Err(NodeError::Flags(text.to_owned()));
            }
            (None, Some(_)) if !requires_tls => {
                let text = "--auth-file requires certificates (--certs-dir) to authenticate users, and cannot be used \
                            with --tls accept";
                return Err(NodeError::Flags(text.to_owned()));
            }
            (None, Some(file)) => {
                let read = auth_file::read(file).map_err(NodeError::Flags)?;
                read.warn_of_blank_bounds(log);
                let table = read.table;
                let access = Access::default();
                access.take(&table).map_err(|error| NodeError::Flags(error.to_string()))?;
                let current = auth_file::keep_current(access.clone(), file.clone(), table, log.clone());
                (access, Some(tokio::spawn(current)))
            }
            (Some(link), None) => {
                let if_none =
                    if may_have_some(options, is_new, requires_tls) { Rules::unknown() } else { Rules::default() };
                let access = Access::open(&options.workdir, if_none).map_err(|error| NodeError::Workdir {
                    path: options.workdir.display().to_string(),
                    reason: error.to_string(),
                })?;
                if options.tls.is_none() && !access.rules().is_known() {
                    let path = options.workdir.display().to_string();
                    return Err(NodeError::Workdir { path, reason: DAMAGED_TABLE.to_owned() });
                }
                if options.tls.is_none() && access.rules().is_enabled() {
                    return Err(NodeError::Flags(WITHOUT_TLS.to_owned()));
                }
                let following = access.clone().follow(link.clone(), options.store, requires_tls, log.clone());
                (access, Some(tokio::spawn(following)))
            }
            (None, None) => (Access::default(), None),
        };
        let audit = match &options.audit_log {
            Some(file) => Audit::open(file, options.store.0, log.clone())
                .map_err(|error| NodeError::Flags(format!("--audit-log {}: {error}", file.display())))?,
            None => Audit::default(),
        };
        if let Some(tls) = options.tls.as_ref().filter(|_| options.audit_log.is_some()) {
            let audit = audit.clone();
            tls.on_turned_away(move |from, why| audit.note_handshake(from, why));
        }
        let client = link.map(|link| Client::connect_to_placement(link.clone(), Options::default()));
        Ok(Self { access, audit, client, task: task.map(|task| task.abort_handle()) })
    }

    /// Has them count for what a server serves.
    pub(super) fn guard<E: Engine>(&self, server: GrpcServer<E>) -> GrpcServer<E> {
        server.with_access(self.access.clone(), self.client.clone(), self.audit.clone())
    }
}

/// Whether the cluster may have permissions although the directory has no table: the node then serves no client until
/// placement has answered. A node without certificates cannot wait for that, since it would refuse the other nodes.
fn may_have_some(options: &NodeOptions, is_new: bool, requires_tls: bool) -> bool {
    // With `--tls accept`, the others with which it begins a cluster may have no certificates.
    let begins_cluster = is_new && (bootstraps_alone(options) || (!requires_tls && options.join.is_empty()));
    options.tls.is_some() && !begins_cluster
}

impl Drop for Permissions {
    fn drop(&mut self) {
        self.task.iter().for_each(AbortHandle::abort);
    }
}
