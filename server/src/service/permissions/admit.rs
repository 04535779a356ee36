//! Decides whether a caller may make a call on the gRPC port. `call_rights.rs` lists the permission that each call
//! requires. Permissions on the request's keys are checked later, by the service.

use std::net::SocketAddr;
use std::sync::Arc;

use nokv_access::{Right, Rights};
use nokv_client::Client;
use nokv_engine::{ShownKey, as_key};
use nokv_proto::errors::released::LACKS_RIGHT;
use nokv_transport::tls::Peer;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Method, Request};

use super::call_rights::{Needs, needs_of, page_needs};
use super::principal::Principal;
use super::scope::RequestScope;
use super::usage::Usages;
use crate::access::{Access, is_guessing};
use crate::audit::{Audit, AuditedChange, NO_ROOM, Record};
use crate::response_memory::Connection;

/// Streaming calls that access keys, and stay open for as long as the client wants.
pub(super) const STREAMS: [&str; 3] =
    ["/nokvpb.ChangeFeed/Subscribe", "/nokvpb.StoreFeed/Follow", "/tikvpb.Tikv/BatchCommands"];

/// The call that lists the keys for which transactions wait.
pub(super) const LOCK_WAITS: &str = "/tikvpb.Tikv/GetLockWaitInfo";

/// The path prefix of etcd's KV calls. Some etcd keys hold PD's global configuration, which needs a higher permission
/// than other keys. So these calls get a [`RequestScope`], with which their service checks the requested key.
const ETCD: &str = "/etcdserverpb.KV/";

/// Calls whose required permission depends on the request's contents. Their service checks and audits them.
const DECIDED_LATER: [&str; 3] = [DESTROY_RANGE, HOLD_SAFE_POINT, "/nokvpb.FeedState/GetFeed"];
pub(super) const DESTROY_RANGE: &str = "/tikvpb.Tikv/UnsafeDestroyRange";
pub(super) const HOLD_SAFE_POINT: &str = "/pdpb.PD/UpdateServiceGCSafePoint";

/// The call with which the replicator reads and writes a region. It gets a [`RequestScope`], so that its service can
/// deny a request with `needs_all_keys` unless the caller may read and write all transactional keys.
const STANDBY_STEP: &str = "/nokvpb.Standby/Step";
/// Calls that a replicator makes many times a second. Only their denials are written to the audit log.
const REPLICATING: [&str; 3] =
    ["/nokvpb.MetadataCopy/ReadMetadata", STANDBY_STEP, "/nokvpb.Replication/AdvanceReplication"];

/// The call that changes users and roles, and the call that lists them.
const CHANGE: &str = "/nokvpb.Placement/ChangeAccess";
const LOOK: &str = "/nokvpb.Placement/GetAccess";

/// Checks a caller's permission for a gRPC call, and writes the outcome to the audit log.
#[derive(Debug, Default)]
pub(in crate::service) struct Authorizer {
    pub(in crate::service) access: Access,
    /// This node's client of its own cluster.
    pub(super) node: Option<Client>,
    audit: Audit,
    pub(super) usages: Usages,
}

impl Authorizer {
    pub(in crate::service) fn new(access: Access, node: Option<Client>, audit: Audit) -> Self {
        Self { access, node, audit, usages: Usages::default() }
    }

    /// Checks that the caller may make this call. Returns the caller's [`RequestScope`], with which the handler checks
    /// permissions on keys. May return `None` if the call needs no such check; [`RequestScope::of`] then fails.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, `PERMISSION_DENIED` or `RESOURCE_EXHAUSTED`, with advice in the message. `UNIMPLEMENTED` for
    /// an unknown call. `UNAVAILABLE` if the node has not loaded the users yet, or cannot audit an administrator's
    /// call.
    pub(in crate::service) fn admit(
        self: &Arc<Self>,
        request: &Request<Body>,
        connection: &Connection,
    ) -> Result<Option<RequestScope>, Status> {
        // A node without TLS has no access control.
        let Some(peer) = connection.peer() else { return Ok(Some(RequestScope::unrestricted())) };
        let path = request.uri().path();
        let principal = || Principal::new(self, request.headers(), peer.clone(), connection.address());
        let revision = {
            let rules = self.access.rules();
            if !rules.is_enabled() {
                // A stream keeps its caller's identity, because access control may be enabled while it is open.
                let is_stream = STREAMS.contains(&path);
                return Ok(Some(if is_stream {
                    RequestScope::user(principal())
                } else {
                    RequestScope::unrestricted()
                }));
            }
            // Admit calls between nodes even before the table of users is loaded. The table comes from placement, which
            // cannot elect a leader without these calls. With `--tls accept`, a node may have no certificate yet, so a
            // caller without TLS also counts as a node.
            if !rules.is_known() && peer.may_act_as_node() && super::is_of_nodes(path) {
                return Ok(None);
            }
            rules.revision()
        };
        let note = |user: &str, outcome: &str| {
            let record = Record { call: call_of(request), outcome: outcome.to_owned(), ..Record::default() };
            self.note(user, connection.address(), record)
        };
        let rights = self.access.rights_of(request.headers(), request.extensions()).inspect_err(|status| {
            // Do not audit an address that has sent too many unknown tokens, because it could fill the audit log.
            if !is_guessing(status) {
                note(peer.common_name().unwrap_or_default(), status.message());
            }
        })?;
        let needs = self.check(request, connection, &rights).inspect_err(|status| {
            note(rights.user(), status.message());
        })?;
        let is_decided_later = DECIDED_LATER.contains(&path);
        let is_routine = is_decided_later || REPLICATING.contains(&path);
        let changes = matches!(needs, Needs::Right(Right::Operate | Right::Admin)) && !is_routine;
        // Audit the calls that change the cluster. Skip those that a node makes for itself; they have no user name.
        let is_noted = !changes || rights.user().is_empty() || path == CHANGE || note(rights.user(), "allowed");
        if !is_noted && needs == Needs::Right(Right::Admin) && path != LOOK {
            return Err(Status::unavailable(NO_ROOM));
        }
        let is_about_keys = needs == Needs::Keys
            || path.starts_with(ETCD)
            || [LOCK_WAITS, STANDBY_STEP].contains(&path)
            || is_decided_later;
        Ok(is_about_keys.then(|| RequestScope::user(principal().with(revision, rights))))
    }

    /// Records in the audit log that a request was denied before its permissions were checked.
    pub(in crate::service) fn note_denial(&self, request: &Request<Body>, connection: &Connection, why: &Status) {
        if !is_guessing(why) {
            let user = connection.peer().and_then(|peer| peer.common_name()).unwrap_or_default();
            self.audit.note_denial(user, connection.address(), &call_of(request), why.message());
        }
    }

    /// Checks the user's connection limit and permission for the call. Returns what the call requires.
    fn check(&self, request: &Request<Body>, connection: &Connection, rights: &Rights) -> Result<Needs, Status> {
        if let Some(usage) = self.usages.of(rights) {
            connection.hold(|| usage.connect(rights))?;
        }
        let path = request.uri().path();
        let needs = needs_at(path, request.method());
        match needs {
            Some(Needs::Keys | Needs::User) => {}
            Some(Needs::Right(right)) => check_right(rights, right)?,
            Some(Needs::Node) => Peer::check_node(request.extensions())?,
            None => {}
        }
        needs.ok_or_else(|| {
            // The call is unknown. Return `UNIMPLEMENTED`, on which clients fall back to older calls.
            Status::unimplemented(format!("{:?} is not supported", ShownKey::new(path)))
        })
    }

    /// Records the outcome of a call in the audit log. Returns false if the log cannot accept the record.
    pub(super) fn note(&self, user: &str, address: Option<SocketAddr>, record: Record) -> bool {
        // Most nodes have no audit log.
        if !self.audit.is_on() {
            return true;
        }
        let address = address.map(|address| address.to_string()).unwrap_or_default();
        self.audit.note(Record { user: user.to_owned(), address, ..record })
    }

    /// For a call that changes users or roles, returns a handle with which the service writes the audit record. Only
    /// the service knows what has changed.
    pub(in crate::service) fn audited(&self, path: &str, connection: &Connection) -> Option<AuditedChange> {
        (path == CHANGE && self.audit.is_on()).then(|| AuditedChange::new(&self.audit, connection.address()))
    }
}

/// The name of a request's call in the audit log.
fn call_of(request: &Request<Body>) -> String {
    let path = request.uri().path();
    let call = path.trim_start_matches('/').to_owned();
    // An unknown path may contain a key, so it is redacted like a key.
    if needs_at(path, request.method()).is_some() { call } else { as_key(call) }
}

/// True if the permission `monitor`, without access to any key, allows the call at `path`. The simulator uses this.
#[doc(hidden)]
pub fn monitor_may_call(path: &str) -> bool {
    matches!(needs_of(path), Some(Needs::User | Needs::Right(Right::Monitor)))
}

fn needs_at(path: &str, method: &Method) -> Option<Needs> {
    needs_of(path).or_else(|| page_needs(path, matches!(*method, Method::GET | Method::HEAD)))
}

/// # Errors
/// `PERMISSION_DENIED` if the user has neither this permission nor a higher permission.
pub(super) fn check_right(rights: &Rights, right: Right) -> Result<(), Status> {
    if rights.has(right) {
        return Ok(());
    }
    let (user, right) = (rights.user(), right.name());
    Err(Status::permission_denied(format!(
        "user {user:?}{LACKS_RIGHT}{right}; an administrator can grant a role with it (`nokv role`)"
    )))
}
