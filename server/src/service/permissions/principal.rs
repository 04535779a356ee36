//! The authenticated sender of a request, and its permissions.
//! A stream can be open for days, so they are looked up again when the table changes, and at least once a second.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nokv_access::{Action, KeySpace, Right, Rights};
use nokv_proto::kvrpcpb::LockInfo;
use nokv_transport::tls::Peer;
use parking_lot::Mutex;
use tonic::Status;
use tonic::codegen::http::header::AUTHORIZATION;
use tonic::codegen::http::{Extensions, HeaderMap};

use super::Authorizer;
use super::admit::{HOLD_SAFE_POINT, check_right};
use super::usage::Usage;
use crate::access::is_guessing;
use crate::audit::Record;

/// How long an answer about rights is used, if the table stays the same: tokens expire meanwhile.
const TRUSTED: Duration = Duration::from_secs(1);
/// How long locks are looked after at a time.
const FINISH_MAX: Duration = Duration::from_secs(1);

/// The sender of a request, or of all requests of a stream.
pub(super) struct Principal {
    authorizer: Arc<Authorizer>,
    /// Its token, if it shows one, and the other end of its connection.
    headers: HeaderMap,
    peer: Arc<Peer>,
    address: Option<SocketAddr>,
    known: Mutex<Option<Known>>,
    /// Until when its token needs no look, while permissions are off: it may be all that lets it in.
    identified_until: Mutex<Option<Instant>>,
}

/// What was found out about a sender.
#[derive(Clone)]
pub(super) struct Known {
    revision: u64,
    until: Instant,
    pub(super) rights: Arc<Rights>,
    /// If it has limits.
    usage: Option<Arc<Usage>>,
}

impl Known {
    fn new(authorizer: &Authorizer, revision: u64, rights: Arc<Rights>) -> Self {
        let usage = authorizer.usages.of(&rights);
        Self { revision, until: Instant::now() + TRUSTED, rights, usage }
    }
}

impl Principal {
    pub(super) fn new(
        authorizer: &Arc<Authorizer>,
        headers: &HeaderMap,
        peer: Arc<Peer>,
        address: Option<SocketAddr>,
    ) -> Self {
        let token = headers.get(AUTHORIZATION).map(|token| (AUTHORIZATION, token.clone()));
        Self {
            authorizer: authorizer.clone(),
            headers: token.into_iter().collect(),
            peer,
            address,
            known: Mutex::default(),
            identified_until: Mutex::default(),
        }
    }

    /// The same, with rights that were looked up a moment ago, when the table had this revision.
    pub(super) fn with(self, revision: u64, rights: Arc<Rights>) -> Self {
        let known = Known::new(&self.authorizer, revision, rights);
        Self { known: Mutex::new(Some(known)), ..self }
    }

    /// What it may do now; `None`: everything.
    ///
    /// # Errors
    /// As [`crate::access::Access::rights_of`].
    pub(super) fn known(&self) -> Result<Option<Known>, Status> {
        let revision = {
            let rules = self.authorizer.access.rules();
            if !rules.is_enabled() {
                drop(rules);
                return self.check_token().map(|()| None);
            }
            rules.revision()
        };
        let mut known = self.known.lock();
        let is_current = |known: &&Known| known.revision == revision && Instant::now() < known.until;
        if let Some(known) = known.as_ref().filter(is_current) {
            return Ok(Some(known.clone()));
        }
        let mut extensions = Extensions::new();
        extensions.insert(self.peer.clone());
        let rights = self.authorizer.access.rights_of(&self.headers, &extensions)?;
        Ok(Some(known.insert(Known::new(&self.authorizer, revision, rights)).clone()))
    }

    /// Its name at the last check; empty if there was none.
    pub(super) fn user_name(&self) -> String {
        self.known.lock().as_ref().map(|known| known.rights.user().to_owned()).unwrap_or_default()
    }

    /// As [`Self::known`]; a denial is written to the audit log under the name `call`.
    pub(super) fn known_for<'a>(&self, call: impl FnOnce() -> &'a str) -> Result<Option<Known>, Status> {
        self.known().inspect_err(|denial| {
            if !is_guessing(denial) {
                let user = self.peer.common_name().unwrap_or_default();
                self.note_call(user, call(), denial.message());
            }
        })
    }

    /// The user whose limits apply to a hold of the safe point; `None` if the sender may hold it without limits.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` for a user who may neither operate nor read any key.
    pub(super) fn limited_holder(&self, rights: &Rights) -> Result<Option<String>, Status> {
        if !rights.has(Right::Operate) && !rights.ranges(Action::Read, KeySpace::Txn).is_empty() {
            return Ok(Some(rights.user().to_owned()));
        }
        self.note_outcome(rights, HOLD_SAFE_POINT, check_right(rights, Right::Operate)).map(|()| None)
    }

    pub(super) fn note_outcome(&self, rights: &Rights, call: &str, outcome: Result<(), Status>) -> Result<(), Status> {
        // Nodes have no name, and are not audited.
        if !rights.user().is_empty() {
            self.note_call(
                rights.user(),
                call,
                outcome.as_ref().map_or_else(|denial| denial.message(), |()| "allowed"),
            );
        }
        outcome
    }

    pub(super) fn note_call(&self, user: &str, call: &str, outcome: &str) {
        let (call, outcome) = (call.trim_start_matches('/').to_owned(), outcome.to_owned());
        self.authorizer.note(user, self.address, Record { call, outcome, ..Record::default() });
    }

    /// Refuses whose token does not count any more, if nothing else says who it is.
    fn check_token(&self) -> Result<(), Status> {
        if self.headers.is_empty() {
            return Ok(());
        }
        let mut until = self.identified_until.lock();
        if until.is_some_and(|until| Instant::now() < until) {
            return Ok(());
        }
        let access = &self.authorizer.access;
        if !access.is_identified(&self.headers, &self.peer) {
            return Err(access.unidentified(&self.headers, Some(&self.peer)));
        }
        *until = Some(Instant::now() + TRUSTED);
        Ok(())
    }

    /// Takes a request of that size out of what the sender may have, or says how long it is to wait.
    pub(super) fn take(&self, known: &Known, bytes: impl FnOnce() -> usize) -> Result<(), Duration> {
        let Some(usage) = &known.usage else { return Ok(()) };
        let limits = known.rights.limits();
        let bytes = if limits.bytes_per_s == 0 { 0 } else { bytes() as u64 };
        usage.take(self.authorizer.usages.now_us(), bytes, limits)
    }

    /// Writes into the audit log what became of a request for keys, to a region.
    pub(super) fn note(&self, known: &Known, (call, region): (&str, u64), keys: Vec<String>, outcome: &str) {
        // Nothing is refused for want of room there: such requests are too many.
        let record = Record { call: call.to_owned(), region, keys, outcome: outcome.to_owned(), ..Record::default() };
        self.authorizer.note(known.rights.user(), self.address, record);
    }

    /// Has this node finish locks that their transactions have left, or waits a little for those that go on.
    pub(super) async fn finish(&self, locks: Vec<LockInfo>) {
        match &self.authorizer.node {
            // Whether it succeeded shows when the request is tried again.
            Some(node) => drop(node.with_deadline(FINISH_MAX).finish_locks(locks).await),
            // Somebody else has to.
            None => tokio::time::sleep(FINISH_MAX / 10).await,
        }
    }
}

impl fmt::Debug for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Principal").field("peer", &self.peer).finish_non_exhaustive()
    }
}

#[cfg(test)]
impl Principal {
    /// A user without credentials, whose rights are trusted for as long as the table has this revision.
    pub(super) fn for_test(authorizer: &Arc<Authorizer>, revision: u64, rights: Arc<Rights>) -> Self {
        let known = Known { until: Instant::now() + 86_400 * TRUSTED, ..Known::new(authorizer, revision, rights) };
        Self { known: Mutex::new(Some(known)), ..Self::new(authorizer, &HeaderMap::new(), Arc::default(), None) }
    }
}
