//! Discovery of placement's leader. The client queries the known nodes and caches the leader until a request to it
//! fails. One address is enough, because each node's response lists the other members. The member list is refreshed
//! periodically, because all the original members may eventually be replaced.
//!
//! `members.rs` queries the nodes, `choice.rs` selects the cluster, and `failover.rs` replaces a leader that hangs.
//! `slow_leader.rs` keeps a leader that is only slow. `census.rs` identifies the cluster of a list of stores, and
//! `address.rs` parses addresses. `leader.rs` holds the connection to the leader.

mod address;
mod census;
mod choice;
mod failover;
mod leader;
mod members;
mod slow_leader;

use std::collections::BTreeSet;
use std::error::Error as _;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _, Shared};
use nokv_percolator::Timestamp;
use nokv_proto::errors::{self, ErrorCode};
use nokv_proto::pdpb::{GetMembersRequest, GetMembersResponse, Member, UpdateGcSafePointRequest};
use nokv_transport::tls::Tls;
use nokv_transport::{Carrier, Channel, Dialer, Patience, Recipient};
use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tonic::{Code, Response, Status};

pub use self::address::names_a_port;
use self::address::{HTTPS, has_scheme, host_and_port};
pub use self::census::Listed;
pub use self::choice::ClusterChoice;
pub use self::leader::PlacementLeader;
use self::members::ask_all;
use crate::error::InvalidInput;
use crate::per_runtime::PerRuntime;
use crate::refusal::rejected_credentials;
use crate::rpc::grpc::{never_left, status_text};

/// Timeout for the response of one node that is asked for the leader.
const QUESTION_MAX: Duration = Duration::from_secs(1);
/// Timeout of one request to the leader.
const REQUEST_MAX: Duration = Duration::from_secs(2);
const PATIENCE: Patience = Patience { connect: QUESTION_MAX, ping_every: REQUEST_MAX, ping: QUESTION_MAX };
/// The number of attempts of a request, each with the current leader, and the backoff between attempts.
const TRIES: u32 = 3;
const PAUSE: Duration = Duration::from_millis(100);
/// Metadata key that marks the status of [`search_ended`].
const SEARCH_ENDED: &str = "nokv-search-ended";
/// The error message of a leader search that was interrupted.
const ENDED: &str = "the search for the placement leader was interrupted";
/// The advice that error messages append to an address that the user did not supply.
const ADVERTISED: &str = " (the leader's --advertise-addr; if you can reach only a forwarded port, use a gateway)";
/// Interval at which the leader is asked for the members.
const REFRESH: Duration = Duration::from_secs(3);
/// The refresh interval while fewer than [`MEMBERS_ENOUGH`] members are known. It is below the two seconds that a
/// growing cluster needs between listing a second node and being able to lose the first.
const REFRESH_FEW: Duration = Duration::from_secs(1);
const MEMBERS_ENOUGH: usize = 3;

/// Link to placement's leader. Cheap to clone; clones share the result of the search.
#[derive(Clone, Debug)]
pub struct PlacementLink {
    known: Arc<Mutex<Known>>,
}

type Search = Shared<BoxFuture<'static, Result<PlacementLeader, Status>>>;

#[derive(Debug, Default)]
struct Known {
    /// The seed addresses (HOST:PORT) that the caller supplied.
    given: BTreeSet<String>,
    /// The addresses of the members that the leader last reported.
    members: BTreeSet<String>,
    /// The last reported addresses of the cluster's other nodes.
    stores: BTreeSet<String>,
    /// The selected cluster. Once it is set, nodes of other clusters are ignored.
    cluster: ClusterChoice,
    /// The highest recovery number seen. A node that reports a lower number was declared lost, and is ignored.
    recovery_number: u64,
    leader: Option<PlacementLeader>,
    /// The leader search in progress, if any.
    search: PerRuntime<Option<Search>>,
    /// Held by the request that checks whether a slow leader has been replaced.
    asking: Arc<tokio::sync::Mutex<()>>,
    followers: failover::Followers,
    /// The last response with the members.
    last_members: Option<GetMembersResponse>,
    /// The task that refreshes the members periodically.
    refresher: Option<AbortHandle>,
    dialer: Dialer,
    /// An address that was given with `https://`.
    secure: Option<String>,
}

impl Known {
    fn addresses(&self) -> BTreeSet<String> {
        self.given.iter().chain(&self.members).chain(&self.stores).cloned().collect()
    }

    fn expected(&self) -> Expected {
        Expected { cluster_id: self.cluster.id(), recovery_number: self.recovery_number }
    }

    /// Starts the task that refreshes the members of `link`, unless it is running. The task ends with its runtime.
    fn keep_refreshing(&mut self, link: &Arc<Mutex<Known>>) {
        if self.refresher.as_ref().is_none_or(AbortHandle::is_finished) {
            self.refresher = Some(tokio::spawn(refresh_members(Arc::downgrade(link))).abort_handle());
        }
    }

    fn take_in(&mut self, members: GetMembersResponse) {
        self.recovery_number = self.recovery_number.max(members.nokv_recovery_number);
        self.members = members.members.iter().filter_map(address_of).collect();
        self.last_members = Some(members);
    }
}

/// What a response must have to be accepted.
#[derive(Clone, Copy, Debug)]
struct Expected {
    /// The required cluster id. Zero matches any cluster.
    cluster_id: u64,
    /// The minimum recovery number.
    recovery_number: u64,
}

impl Expected {
    /// Checks the response of the node at `address`, which names a leader of cluster `cluster_id`.
    fn check(self, address: &str, cluster_id: u64, members: &GetMembersResponse) -> Result<(), Status> {
        if self.cluster_id != 0 && cluster_id != self.cluster_id {
            let text = format!("{address} is a node of cluster {cluster_id}, not of cluster {}", self.cluster_id);
            return Err(Status::failed_precondition(text));
        }
        let (theirs, ours) = (members.nokv_recovery_number, self.recovery_number);
        if theirs < ours {
            return Err(Status::unavailable(format!(
                "{address} has recovery number {theirs}, but the cluster has {ours}; if that node was lost, stop it"
            )));
        }
        Ok(())
    }
}

impl PlacementLink {
    /// Creates a link from seed addresses (HOST:PORT, with or without `http://`); one reachable node is enough. No
    /// connection is made yet.
    pub fn new(addresses: impl IntoIterator<Item = String>) -> Self {
        let addresses: Vec<String> = addresses.into_iter().collect();
        let secure = addresses.iter().find(|address| has_scheme(address.trim(), HTTPS)).cloned();
        let given = addresses.iter().map(|address| host_and_port(address)).collect();
        let known = Known { given, secure, ..Known::default() };
        Self { known: Arc::new(Mutex::new(known)) }
    }

    /// Enables TLS if an identity is given. Call it before the link is used.
    pub fn with_tls(self, tls: Option<Tls>) -> Self {
        {
            let mut known = self.known.lock();
            known.dialer.tls = if known.secure.is_some() { tls.map(|tls| tls.never_plain()) } else { tls };
        }
        self
    }

    /// The TLS identity presented to placement's nodes.
    pub fn tls(&self) -> Option<Tls> {
        self.dialer().tls
    }

    /// Sends all calls through `carrier`. Call it before the link is used.
    #[doc(hidden)]
    pub fn with_carrier(self, carrier: Arc<dyn Carrier>) -> Self {
        self.known.lock().dialer.carrier = Some(carrier);
        self
    }

    /// The dialer that opens connections to nodes.
    #[doc(hidden)]
    pub fn dialer(&self) -> Dialer {
        self.known.lock().dialer.clone()
    }

    /// Opens a channel to HOST:PORT without checking which node is there. See [`Dialer::dial`].
    #[doc(hidden)]
    pub fn dial(&self, address: &str) -> Result<Channel, Status> {
        self.dialer().dial(address, Patience::STORE)
    }

    /// Opens a channel to the store `store_id` of this cluster, or to any of its stores if the id is 0. Any other node
    /// rejects the calls.
    #[doc(hidden)]
    pub fn dial_store(&self, store_id: u64, address: &str) -> Result<Channel, Status> {
        Ok(self.dial(address)?.to(self.cluster().store(store_id)))
    }

    /// The cluster that this link has selected.
    #[doc(hidden)]
    pub fn cluster(&self) -> ClusterChoice {
        self.known.lock().cluster.clone()
    }

    /// Shares the choice of cluster with other links. Call it before the link is used.
    #[doc(hidden)]
    pub fn with_cluster(self, cluster: ClusterChoice) -> Self {
        self.known.lock().cluster = cluster;
        self
    }

    /// Adds the leader's address to the error of a call that did not reach it, because the user may not know that
    /// address.
    #[doc(hidden)]
    pub fn explain(&self, leader: &PlacementLeader, status: Status) -> Status {
        if !(never_left(&status) || status.code() == Code::DeadlineExceeded) || Self::is_refused(&status) {
            return status;
        }
        let advice = match self.known.lock().given.contains(&*leader.address) {
            true => "",
            false => ADVERTISED,
        };
        Status::new(status.code(), format!("{}: {}{advice}", leader.address, status_text(&status)))
    }

    /// Returns an error if no known address is valid, or if an `https://` address is used without certificates.
    #[doc(hidden)]
    pub fn fault(&self) -> Option<InvalidInput> {
        {
            let known = self.known.lock();
            if let (Some(address), None) = (&known.secure, &known.dialer.tls) {
                let reason = "TLS requires certificates (`Options::tls`, --certs-dir)".to_owned();
                return Some(InvalidInput::Address { address: address.clone(), reason });
            }
        }
        let addresses = self.addresses();
        let wrong = addresses.first().filter(|_| !addresses.iter().any(|address| names_a_port(address)))?;
        Some(InvalidInput::Address { address: format!("{wrong:?}"), reason: "expected HOST:PORT".to_owned() })
    }

    /// Ignores nodes of other clusters from now on; 0 = the id is not known yet.
    pub fn is_of_cluster(&self, cluster_id: u64) {
        if cluster_id != 0 {
            self.known.lock().cluster.set(cluster_id);
        }
    }

    /// The id of the cluster; 0 until a node has reported it.
    pub(crate) fn cluster_id(&self) -> u64 {
        self.known.lock().cluster.id()
    }

    /// The highest recovery number that placement has reported; 0 if the cluster was never recovered.
    pub fn recovery_number(&self) -> u64 {
        self.known.lock().recovery_number
    }

    /// Ignores nodes with a lower recovery number from now on.
    pub fn require_recovery_number(&self, number: u64) {
        let mut known = self.known.lock();
        if number > known.recovery_number {
            (known.recovery_number, known.leader) = (number, None);
        }
    }

    /// The cached leader, or else the one that the nodes report.
    ///
    /// # Errors
    /// If no responding node knows a leader. Retry.
    pub async fn leader(&self) -> Result<PlacementLeader, Status> {
        {
            let mut known = self.known.lock();
            if let Some(leader) = known.leader.clone() {
                known.keep_refreshing(&self.known);
                return Ok(leader);
            }
        }
        if let Some(fault) = self.fault() {
            return Err(Status::invalid_argument(fault.to_string()));
        }
        // Concurrent callers share one search, because a connection for each caller would slow all of them down.
        let search = {
            let known = self.known.lock();
            let begin = || {
                // The search runs in a separate task, so that it continues if the caller that started it is cancelled.
                let search = tokio::spawn(search(Arc::downgrade(&self.known)));
                let ended = |_| Err(search_ended());
                search.map(move |found| found.unwrap_or_else(ended)).boxed().shared()
            };
            known.search.lock().get_or_insert_with(begin).clone()
        };
        let found = search.await;
        if matches!(&found, Err(status) if status.metadata().contains_key(SEARCH_ENDED)) {
            *self.known.lock().search.lock() = None;
        }
        found
    }

    /// The last known members, as long as there is a known leader.
    pub fn last_members(&self) -> Option<GetMembersResponse> {
        let known = self.known.lock();
        known.leader.as_ref().and(known.last_members.clone())
    }

    /// An alias of [`Self::last_members`], kept for compatibility.
    #[doc(hidden)]
    pub fn told(&self) -> Option<GetMembersResponse> {
        self.last_members()
    }

    /// Replaces the list of the cluster's other nodes, which are asked for the leader when all known nodes are gone.
    pub fn learn(&self, addresses: impl IntoIterator<Item = String>) {
        self.known.lock().stores = addresses.into_iter().collect();
    }

    /// HOST:PORT of the nodes that are asked for the leader: those that were given, and those that were reported.
    pub fn addresses(&self) -> BTreeSet<String> {
        self.known.lock().addresses()
    }

    /// Raises the cluster's safe point to `target`, as far as snapshots and services allow. Returns the safe point,
    /// which may be above `target`: it never goes back.
    ///
    /// # Errors
    /// The leader's error, or an error if there is no leader.
    pub async fn raise_safe_point(&self, target: Timestamp) -> Result<Timestamp, Status> {
        let asked = self.ask(|leader| async move {
            let request = UpdateGcSafePointRequest { header: Some(leader.header()), safe_point: target.0 };
            leader.client().update_gc_safe_point(request).await
        });
        let answer = asked.await?;
        match answer.header.and_then(|header| header.error) {
            Some(error) => Err(Status::failed_precondition(error.message)),
            None => Ok(Timestamp(answer.new_safe_point)),
        }
    }

    /// True if the status is a permanent rejection of this client: permission denied, not authenticated, or given
    /// addresses of different clusters.
    #[must_use]
    pub fn is_refused(status: &Status) -> bool {
        Self::rejection(status).is_some()
    }

    /// The tagged reason, if [`PlacementLink::is_refused`].
    #[doc(hidden)]
    #[must_use]
    pub fn rejection(status: &Status) -> Option<String> {
        match status.code() {
            // A status with a source was not sent by the server. It stands for a failure of the connection.
            Code::PermissionDenied | Code::Unauthenticated if status.source().is_none() => {
                Some(errors::of_status(status))
            }
            Code::FailedPrecondition if errors::code_of(status.message()) == Some(ErrorCode::ClusterMismatch) => {
                Some(status.message().to_owned())
            }
            // The message comes from the server and may quote a key or a name, so it is not searched for errors.
            Code::InvalidArgument | Code::FailedPrecondition => None,
            _ => rejected_credentials(&status_text(status)),
        }
    }

    /// The message of a status, with advice if this client was rejected.
    #[must_use]
    pub fn reason(status: &Status) -> String {
        errors::plain(&Self::rejection(status).unwrap_or_else(|| status_text(status))).into_owned()
    }

    /// Sends a request to the leader. If that node has lost leadership or does not respond, the request goes to the new
    /// leader, so `call` may be executed more than once.
    ///
    /// # Errors
    /// The leader's error, or an error if there is no leader.
    pub async fn ask<T, F>(&self, call: impl Fn(PlacementLeader) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let mut tries = 1;
        loop {
            let failed = match self.leader().await {
                Ok(leader) => match self.attempt(&leader, REQUEST_MAX, call(leader.clone())).await {
                    Ok(answer) => return Ok(answer.into_inner()),
                    Err(status) if !may_have_moved(&status) => return Err(status),
                    Err(status) => self.explain(&leader, status),
                },
                // A node of another cluster currently has one of the addresses, and this cluster has no leader.
                Err(status) if status.code() == Code::FailedPrecondition && self.cluster_id() != 0 => {
                    Status::unavailable(status.message())
                }
                Err(status) => status,
            };
            if tries >= TRIES || Self::is_refused(&failed) {
                return Err(failed);
            }
            tries += 1;
            sleep(PAUSE).await;
        }
    }
}

/// Finds the leader of a link that is in use.
async fn search(link: Weak<Mutex<Known>>) -> Result<PlacementLeader, Status> {
    let gone = search_ended;
    let (addresses, expected, dialer, cluster) = {
        let link = link.upgrade().ok_or_else(gone)?;
        let known = link.lock();
        (known.addresses(), known.expected(), known.dialer.clone(), known.cluster.clone())
    };
    let found: Result<_, Status> = async {
        let members = match expected.cluster_id {
            0 => cluster.ask_first(&addresses, expected, &dialer).await?,
            _ => failover::ask_until_elected(&addresses, expected, &dialer).await?,
        };
        let leader = PlacementLeader::named_by(&members, &dialer)?;
        if cluster.has_topology() {
            // Placement's members do not show whether a minority knows the other stores.
            let stores = PlacementLink { known: link.upgrade().ok_or_else(gone)? };
            stores.identify(QUESTION_MAX).await?;
        }
        if !cluster.settle(leader.cluster_id) {
            return Err(Status::unavailable(format!("{} leads another cluster", leader.address)));
        }
        Ok((members, leader))
    }
    .await;
    let link = link.upgrade().ok_or_else(gone)?;
    let mut known = link.lock();
    *known.search.lock() = None;
    let (members, leader) = found?;
    known.take_in(members);
    known.leader = Some(leader.clone());
    known.keep_refreshing(&link);
    Ok(leader)
}

/// The status of a search whose task was cancelled.
fn search_ended() -> Status {
    let mut status = Status::cancelled(ENDED);
    status.metadata_mut().insert(SEARCH_ENDED, 1.into());
    status
}

/// Refreshes the members, as long as the link is in use.
async fn refresh_members(link: Weak<Mutex<Known>>) {
    let mut has_failed = false;
    loop {
        let Some(are_few) = link.upgrade().map(|known| known.lock().members.len() < MEMBERS_ENOUGH) else { return };
        sleep(if are_few && !has_failed { REFRESH_FEW } else { REFRESH }).await;
        let answer = current_members(&link).await;
        let Some(known) = link.upgrade() else { return };
        let mut known = known.lock();
        known.followers.close_unused();
        let leader = answer.as_ref().and_then(leader_url).filter(|(_, cluster_id)| *cluster_id == known.cluster.id());
        has_failed = leader.is_none();
        let (Some(answer), Some((address, _))) = (answer, leader) else { continue };
        known.take_in(answer);
        if known.leader.as_ref().is_some_and(|kept| *kept.address != *address) {
            known.leader = None;
        }
    }
}

/// Requests the members from the leader, or from any known node if the leader is unknown or does not respond. This
/// keeps the list of an idle client up to date.
async fn current_members(link: &Weak<Mutex<Known>>) -> Option<GetMembersResponse> {
    let (leader, mut addresses, expected, dialer) = {
        let link = link.upgrade()?;
        let known = link.lock();
        (known.leader.clone(), known.addresses(), known.expected(), known.dialer.clone())
    };
    if let Some(leader) = leader {
        // A node of another cluster may have taken over the leader's address.
        let is_ours = |members: &GetMembersResponse| {
            let cluster_id = members.header.as_ref().map_or(0, |header| header.cluster_id);
            expected.check(&leader.address, cluster_id, members).is_ok()
        };
        match timeout(QUESTION_MAX, leader.client().get_members(GetMembersRequest::default())).await {
            Ok(Ok(answer)) if is_ours(answer.get_ref()) => return Some(answer.into_inner()),
            Ok(Err(status)) if may_have_moved(&status) && !Recipient::is_refusal(&status) => {}
            Ok(Err(status)) if PlacementLink::is_refused(&status) => return None,
            // The leader's host name may still be right, but this connection leads to another node.
            Ok(_) => PlacementLink { known: link.upgrade()? }.lost(&leader),
            Err(_) => addresses.retain(|address| **address != *leader.address),
        }
    }
    ask_all(&addresses, expected, &dialer).await.ok()
}

/// True if another node may be able to serve a request that failed with `status`.
pub(crate) fn may_have_moved(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Unknown | Code::Cancelled)
}

fn leader_url(members: &GetMembersResponse) -> Option<(String, u64)> {
    let cluster_id = members.header.as_ref().map_or(0, |header| header.cluster_id);
    let address = members.leader.as_ref().and_then(address_of)?;
    (cluster_id != 0).then_some((address, cluster_id))
}

fn address_of(member: &Member) -> Option<String> {
    member.client_urls.first().map(|url| host_and_port(url))
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn concurrent_callers_share_one_leader_search() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let link = PlacementLink::new([listener.local_addr().unwrap().to_string()]);
        let all: Vec<_> = (0..500)
            .map(|_| {
                tokio::spawn({
                    let link = link.clone();
                    async move { link.leader().await }
                })
            })
            .collect();
        let mut dialled = Vec::new();
        // The server never responds, so the search runs until its timeout.
        while let Ok(accepted) = timeout(QUESTION_MAX * 2, listener.accept()).await {
            dialled.push(accepted.unwrap());
        }
        for one in all {
            let failed = one.await.unwrap().unwrap_err();
            assert!(failed.message().contains("request timed out"), "{failed}");
        }
        assert!(dialled.len() <= 2, "{} connections", dialled.len());
        // The next call starts a new search.
        let next = link.leader();
        assert!(tokio::join!(next, listener.accept()).1.is_ok());
    }

    #[test]
    fn invalid_addresses_are_detected_without_connecting() {
        let fault = |given: &[&str]| PlacementLink::new(given.iter().map(|address| address.to_string())).fault();
        for right in ["10.0.0.1:20160", "http://node:1/", "[::1]:20160"] {
            assert_eq!(fault(&[right, "nonsense"]), None, "{right}");
        }
        for wrong in [&[""][..], &["node"], &["node:"], &[":20160"], &["node:0"]] {
            let fault = fault(wrong).unwrap().to_string();
            assert!(fault.ends_with("expected HOST:PORT"), "{wrong:?}: {fault}");
        }
        let plain = fault(&["node:20160", "https://node:20160"]).unwrap().to_string();
        assert!(plain.contains("requires certificates"), "nothing is sent in plain text: {plain}");
    }
}
