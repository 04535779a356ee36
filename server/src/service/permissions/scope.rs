//! A [`RequestScope`] identifies the caller of a request: either a user, or explicitly an unrestricted caller. The
//! router creates the scope. It is passed as an argument, so permission checks work on any task or thread.

use std::ops::Range;
use std::sync::Arc;

use nokv_access::{Action, KeySpace, Right};
use tonic::codegen::http::Extensions;
use tonic::{Request, Status};

use super::foreign_client::client_kind;
use super::looked_at::LookedAt;
use super::principal::{Known, Principal};
use super::requests::check_range;
use crate::executor::{Caller, ClientKind, WritableKeys};

/// The error message for a request that has no scope.
pub(in crate::service) const NOT_ADMITTED: &str = "permission denied: the request was not admitted with a caller";

/// The caller of a request, or of all requests on a stream. Cheap to clone.
///
/// A scope holds the caller's credentials, not a copy of the permissions. Each check uses the node's current table of
/// users and roles, and detects an expired token within a second. A stream keeps its scope, and repeats the checks.
///
/// There is no default scope:
///
/// ```compile_fail,E0599
/// let scope = nokv_server::service::RequestScope::default();
/// ```
///
/// ```
/// let scope = nokv_server::service::RequestScope::unrestricted();
/// ```
#[derive(Clone, Debug)]
pub struct RequestScope {
    sender: Sender,
    client: ClientKind,
}

#[derive(Clone, Debug)]
enum Sender {
    Unrestricted,
    User(Arc<Principal>),
}

/// The request extension for an unrestricted caller. The type is zero-sized, so attaching it allocates nothing.
#[derive(Clone, Copy)]
struct AdmittedUnrestricted;

impl RequestScope {
    /// The scope of a caller that may do everything: the node itself, or any client while access control is disabled.
    pub const fn unrestricted() -> Self {
        Self::sent_by(Sender::Unrestricted)
    }

    pub(super) fn user(principal: Principal) -> Self {
        Self::sent_by(Sender::User(Arc::new(principal)))
    }

    const fn sent_by(sender: Sender) -> Self {
        Self { sender, client: ClientKind::Own }
    }

    /// The client library that sent the request.
    pub(in crate::service) fn client(&self) -> ClientKind {
        self.client
    }

    /// Records that the client is not NoKV's Rust client, so that NoKV's reserved keys are hidden from the client.
    /// Services call this for the protocols that NoKV's Rust client does not use.
    pub(in crate::service) fn of_foreign_client(self) -> Self {
        Self { client: self.client.max(ClientKind::Foreign), ..self }
    }

    /// The scope that a request was given when [`GrpcServer`](crate::service::GrpcServer) admitted it.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if the request has no scope. Either the request bypassed admission, or `admit.rs` does not
    /// create a scope for this call.
    pub fn of<T>(request: &Request<T>) -> Result<Self, Status> {
        let scope = Self::attached_to(request.extensions()).ok_or_else(|| Status::permission_denied(NOT_ADMITTED))?;
        Ok(Self { client: client_kind(request), ..scope })
    }

    fn attached_to(extensions: &Extensions) -> Option<Self> {
        match extensions.get::<Arc<Principal>>() {
            Some(principal) => Some(Self::sent_by(Sender::User(principal.clone()))),
            None => extensions.get::<AdmittedUnrestricted>().map(|_| Self::unrestricted()),
        }
    }

    /// A request with this scope, for the simulator, which calls services without a server.
    #[doc(hidden)]
    pub fn request<T>(self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        self.attach_to(request.extensions_mut());
        request
    }

    /// Stores the scope in a request's extensions, where [`RequestScope::of`] finds it.
    pub(in crate::service) fn attach_to(self, extensions: &mut Extensions) {
        match self.sender {
            Sender::Unrestricted => drop(extensions.insert(AdmittedUnrestricted)),
            Sender::User(principal) => drop(extensions.insert(principal)),
        }
    }

    /// Checks that the caller has a cluster-wide permission. A denial is audited under the name `call`.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`; `UNAUTHENTICATED` if the caller's credentials have expired; `UNAVAILABLE` until the node
    /// has the cluster's table of users.
    pub fn check_right(&self, call: &str, right: Right) -> Result<(), Status> {
        let Some((principal, known)) = self.restrictions(|| call)? else { return Ok(()) };
        super::admit::check_right(&known.rights, right)
            .inspect_err(|denial| principal.note_call(known.rights.user(), call, denial.message()))
    }

    /// Checks that the caller may read or write every user key of a range; an empty end means no upper limit. A denial
    /// is audited under the name `call`.
    ///
    /// # Errors
    /// As [`RequestScope::check_right`].
    pub fn check_range(&self, call: &str, action: Action, space: KeySpace, keys: Range<&[u8]>) -> Result<(), Status> {
        let Some((principal, known)) = self.restrictions(|| call)? else { return Ok(()) };
        check_range(&LookedAt::new(&known.rights), action, space, keys)
            .inspect_err(|denial| principal.note_call(known.rights.user(), call, denial.message()))
    }

    /// Checks that the caller may set a service safe point. Returns the user's name if the per-user limits on service
    /// safe points apply. Returns `None` if the caller is unrestricted or has the permission `operate`.
    ///
    /// # Errors
    /// As [`RequestScope::check_right`], if the user lacks the permission `operate` and may read no key.
    pub(crate) fn limited_holder(&self) -> Result<Option<String>, Status> {
        let Some((principal, known)) = self.restrictions(|| super::admit::HOLD_SAFE_POINT)? else { return Ok(None) };
        principal.limited_holder(&known.rights)
    }

    /// The caller's user name at the last check; empty if the caller is unrestricted.
    pub(in crate::service) fn user_name(&self) -> String {
        match &self.sender {
            Sender::Unrestricted => String::new(),
            Sender::User(principal) => principal.user_name(),
        }
    }

    /// The user and its current permissions; `None` if the caller is unrestricted or access control is disabled.
    pub(super) fn restrictions<'c>(
        &self,
        call: impl FnOnce() -> &'c str,
    ) -> Result<Option<(&Principal, Known)>, Status> {
        match &self.sender {
            Sender::Unrestricted => Ok(None),
            Sender::User(principal) => Ok(principal.known_for(call)?.map(|known| (principal.as_ref(), known))),
        }
    }
}

impl Caller for RequestScope {
    fn writable_keys(&self) -> WritableKeys {
        let Sender::User(principal) = &self.sender else { return WritableKeys::All };
        match principal.known() {
            Ok(Some(known)) if !known.rights.covers_all(Action::Write, KeySpace::Txn) => {
                WritableKeys::Granted(known.rights)
            }
            Ok(_) => WritableKeys::All,
            Err(_) => WritableKeys::Nothing,
        }
    }
}

/// How a service treats a request that has no scope.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ScopeSource {
    /// The service runs behind a node's router, which attaches the scopes. A request without a scope is rejected.
    Admission,
    /// The service was constructed directly, without a router. A request without a scope is unrestricted.
    Owner,
}

impl ScopeSource {
    /// # Errors
    /// As [`RequestScope::of`].
    pub(crate) fn scope_of<T>(self, request: &Request<T>) -> Result<RequestScope, Status> {
        match self {
            Self::Admission => RequestScope::of(request),
            Self::Owner => Ok(RequestScope::attached_to(request.extensions()).unwrap_or(RequestScope::unrestricted())),
        }
    }
}
