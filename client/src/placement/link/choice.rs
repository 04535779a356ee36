//! Which cluster a link belongs to. The first search decides it for good, so that search hears all addresses, and
//! chooses none if they disagree.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use nokv_proto::errors::{self, ErrorCode};
use nokv_proto::pdpb::GetMembersResponse;
use nokv_transport::{Dialer, Recipient};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::members::{Answer, ask_one, most_telling, no_address};
use super::{Expected, Listed, PlacementLink, address_of};

/// How long after the first response the others are awaited.
pub(super) const GRACE: Duration = Duration::from_millis(500);
/// The same if that response lists all of them as members: another cluster there would be the intruder.
const GRACE_OF_MEMBERS: Duration = Duration::from_millis(200);

/// The cluster of some links. Clones share it, so that the links of one program never lead to two clusters.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct ClusterChoice(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    id: AtomicU64,
    /// The `--cluster-name` that its nodes must have.
    name: OnceLock<String>,
    /// The addresses in a topology file, of all scopes.
    topology: OnceLock<BTreeSet<String>>,
    program: Program,
}

#[derive(Debug, Default, PartialEq, Eq)]
enum Program {
    #[default]
    Application,
    Command,
    Server,
}

/// The nodes of one cluster that have answered, by address, each with the advertised addresses that it knows.
pub(super) type Witnesses<'a> = BTreeMap<&'a str, BTreeSet<String>>;

impl PlacementLink {
    /// If a name is given, uses only a cluster whose nodes have that `--cluster-name`. Call it once, before the link is
    /// used.
    #[must_use]
    pub fn with_cluster_name(self, name: Option<&str>) -> Self {
        if let Some(name) = name {
            self.cluster().0.name.get_or_init(|| name.to_owned());
        }
        self
    }
}

impl ClusterChoice {
    /// For a command, which does not wait for the only store of a topology to identify itself.
    pub fn of_command() -> Self {
        Self(Arc::new(Shared { program: Program::Command, ..Shared::default() }))
    }

    /// For a server, which starts unattended while names may be stale: a doubt makes it wait, and does not fail it.
    pub fn of_server() -> Self {
        Self(Arc::new(Shared { program: Program::Server, ..Shared::default() }))
    }

    /// The id of the cluster; 0 until it is chosen.
    pub fn id(&self) -> u64 {
        self.0.id.load(Ordering::Relaxed)
    }

    /// A store of the cluster; 0 = any.
    pub fn store(&self, store_id: u64) -> Recipient {
        Recipient { cluster_id: self.id(), store_id }
    }

    /// Says that the links have the stores of a topology file, which has these addresses in all of its scopes.
    pub fn set_topology(&self, addresses: impl Iterator<Item = String>) {
        self.0.topology.get_or_init(|| addresses.collect());
    }

    pub(super) fn has_topology(&self) -> bool {
        self.0.topology.get().is_some()
    }

    pub(super) fn is_of_command(&self) -> bool {
        self.0.program == Program::Command
    }

    pub(super) fn set(&self, id: u64) {
        self.0.id.store(id, Ordering::Relaxed);
    }

    /// Chooses cluster `id`. False if another one was chosen before.
    pub(super) fn settle(&self, id: u64) -> bool {
        self.0.id.compare_exchange(0, id, Ordering::Relaxed, Ordering::Relaxed).is_ok() || self.id() == id
    }

    /// The error for two addresses, with the ids of their clusters.
    pub(super) fn mismatch(&self, (one, id): (&str, u64), (other, other_id): (&str, u64)) -> Status {
        let text =
            format!("the addresses belong to different clusters: {one} to cluster {id}, {other} to cluster {other_id}");
        match self.0.program {
            Program::Server => Status::unavailable(text),
            _ => Status::failed_precondition(errors::tag(ErrorCode::ClusterMismatch, text)),
        }
    }

    pub(super) fn name(&self) -> Option<&str> {
        self.0.name.get().map(String::as_str)
    }

    /// The members of the one cluster that answers at `addresses`.
    pub(super) async fn ask_first(
        &self,
        addresses: &BTreeSet<String>,
        expected: Expected,
        dialer: &Dialer,
    ) -> Result<GetMembersResponse, Status> {
        let ask = |address| ask_one(address, expected, self.name(), dialer);
        let mut asked: FuturesUnordered<_> = addresses.iter().map(String::as_str).map(ask).collect();
        let mut failed = None;
        let first = loop {
            match asked.next().await {
                Some(Ok(answer)) => break answer,
                Some(Err(status)) => failed = Some(most_telling(failed, status)),
                None => return Err(failed.unwrap_or_else(no_address)),
            }
        };
        let deadline = Instant::now() + if addresses.is_subset(&listed(&first)) { GRACE_OF_MEMBERS } else { GRACE };
        let mut others = Vec::new();
        while let Ok(Some(answer)) = timeout_at(deadline, asked.next()).await {
            others.extend(answer.ok());
        }
        self.check(addresses, &first, &others)?;
        let newer = |best: &Answer<'_>, it: &Answer<'_>| {
            (it.members.nokv_recovery_number, it.leads) > (best.members.nokv_recovery_number, best.leads)
        };
        Ok(others.into_iter().fold(first, |best, it| if newer(&best, &it) { it } else { best }).members)
    }

    fn check(&self, addresses: &BTreeSet<String>, first: &Answer<'_>, others: &[Answer<'_>]) -> Result<(), Status> {
        if let Some(other) = others.iter().find(|it| it.cluster_id != first.cluster_id) {
            return Err(self.mismatch((first.address, first.cluster_id), (other.address, other.cluster_id)));
        }
        let witnesses = others.iter().chain([first]).map(|it| (it.address, listed(it))).collect();
        self.check_minority(Listed::Seeds, addresses, &witnesses)
    }

    /// Refuses nodes that seem to have taken over some of `addresses`, while the others do not answer.
    pub(super) fn check_minority(
        &self,
        list: Listed,
        addresses: &BTreeSet<String>,
        witnesses: &Witnesses<'_>,
    ) -> Result<(), Status> {
        let is_given = |it: &str| addresses.contains(it) || self.0.topology.get().is_some_and(|all| all.contains(it));
        let knows_others = witnesses.values().flatten().any(|it| is_given(it) && !witnesses.contains_key(it.as_str()));
        if self.name().is_some() || knows_others || 2 * witnesses.len() > addresses.len() {
            return Ok(());
        }
        let is_doubtful = witnesses.iter().all(|(address, known)| {
            let is_advertised = known.contains(*address);
            // A name that its cluster does not know is an alias, or it is stale. Most of a list is not stale at once.
            let may_be_stale = !is_advertised && can_be_stale(address) && 2 * witnesses.len() < addresses.len();
            match list {
                // Only behind a forwarded port does a store know the others by different addresses.
                Listed::AllStores => is_advertised || (may_be_stale && witnesses.len() == 1),
                Listed::Seeds => may_be_stale && self.0.program == Program::Server,
            }
        });
        let Some(address) = witnesses.keys().next().filter(|_| is_doubtful) else { return Ok(()) };
        Err(Status::unavailable(format!(
            "the node at {address} knows none of the other addresses, so it may belong to another cluster; start the \
             other nodes, or specify their advertised addresses or --cluster-name"
        )))
    }
}

fn listed(answer: &Answer<'_>) -> BTreeSet<String> {
    answer.members.members.iter().filter_map(address_of).collect()
}

fn can_be_stale(address: &str) -> bool {
    address.parse::<SocketAddr>().is_err() && !address.starts_with("localhost:")
}

#[cfg(test)]
mod tests {
    use nokv_proto::pdpb::Member;
    use tonic::Code;

    use super::*;

    /// Cluster 7 advertises `a:1`, and cluster 8 `x:1`.
    fn check(is_server: bool, given: &str, answers: &[(&str, u64)]) -> Result<(), Code> {
        let choice = if is_server { ClusterChoice::of_server() } else { ClusterChoice::default() };
        let mut answers = answers.iter().map(|&(address, cluster_id)| {
            let client_urls = vec![if cluster_id == 7 { "http://a:1" } else { "http://x:1" }.to_owned()];
            let members = vec![Member { client_urls, ..Member::default() }];
            Answer { address, cluster_id, leads: false, members: GetMembersResponse { members, ..Default::default() } }
        });
        let (given, first) = (given.split(',').map(str::to_owned).collect(), answers.next().unwrap());
        choice.check(&given, &first, &Vec::from_iter(answers)).map_err(|status| status.code())
    }

    #[test]
    fn a_server_waits_while_a_name_may_lead_to_another_cluster() {
        let all = "a:1,b:1,c:1";
        assert_eq!(check(true, all, &[("b:1", 8)]), Err(Code::Unavailable));
        assert_eq!(check(true, all, &[("b:1", 8), ("a:1", 7)]), Err(Code::Unavailable));
        assert_eq!(check(false, all, &[("b:1", 8), ("a:1", 7)]), Err(Code::FailedPrecondition));
        assert_eq!(check(true, all, &[("b:1", 7)]), Ok(()), "one node of its own is enough");
        assert_eq!(check(true, all, &[("b:1", 8), ("c:1", 8)]), Ok(()), "aliases");
        assert_eq!(check(true, "service:1", &[("service:1", 8)]), Ok(()));
        assert_eq!(check(true, "a:1,b:1,127.0.0.1:1", &[("127.0.0.1:1", 8)]), Ok(()));
        assert_eq!(check(false, all, &[("b:1", 8)]), Ok(()));
    }

    #[test]
    fn of_two_searches_the_first_chooses() {
        let choice = ClusterChoice::default();
        assert_eq!([7, 8, 7].map(|id| choice.clone().settle(id)), [true, false, true]);
    }
}
