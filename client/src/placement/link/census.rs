//! The cluster of a client that has a list of stores, and does not search for placement: the one that most of them
//! report. Stores of TinyKV and of release 0.3 report none, and static stores only some time after their first start.
//! If the client names its cluster, only the stores with that name count.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use nokv_proto::nokvpb::formation_client::FormationClient;
use nokv_proto::nokvpb::{DescribeRequest, NodeDescription};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Code, Status};

use super::choice::{GRACE, Witnesses};
use super::members::compare_names;
use super::{PlacementLink, REFRESH};
use crate::per_runtime::PerRuntime;
use crate::routing::directory::{DirectoryError, Located, RegionDirectory};

/// Timeout for the first answer.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// The pause before the stores are asked again. It doubles, up to [`REFRESH`].
const PAUSE_MIN: Duration = Duration::from_millis(100);

/// The nodes that have answered, by address; `None` for one that does not have the call.
type Answers = BTreeMap<String, Option<NodeDescription>>;

/// What a link's addresses are.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listed {
    /// The stores of a topology.
    AllStores,
    /// Addresses of which any may be out of date.
    Seeds,
}

/// The outcome of asking the stores, if they raise no doubt.
#[derive(Debug, PartialEq, Eq)]
enum Found {
    /// The cluster is chosen, or no store will ever report one.
    Final,
    /// The stores may be used, and may report a cluster later.
    NoIdYet,
    /// No usable store was reached, for this reason. Whoever answers first may be a stranger.
    Nobody(String),
}

impl PlacementLink {
    /// Asks the stores of a topology once, and chooses their cluster if it can. If none has answered, says why.
    ///
    /// # Errors
    /// The stores that answer may belong to another cluster, and must not be used; or the named cluster is not found.
    #[doc(hidden)]
    pub async fn identify(&self, patience: Duration) -> Result<Option<String>, Status> {
        match self.ask_stores(Listed::AllStores, patience).await? {
            Found::Nobody(why) if self.cluster().name().is_some() => Err(Status::unavailable(why)),
            Found::Nobody(why) => Ok(Some(why)),
            Found::Final | Found::NoIdYet => Ok(None),
        }
    }

    async fn ask_stores(&self, listed: Listed, patience: Duration) -> Result<Found, Status> {
        let (addresses, cluster) = (self.addresses(), self.cluster());
        if self.cluster_id() != 0 || addresses.is_empty() {
            return Ok(Found::Final);
        }
        let mut asked = FuturesUnordered::new();
        for address in &addresses {
            asked.push(describe(self.clone(), address.clone()));
        }
        let (mut answers, mut deadline) = (Answers::new(), Instant::now() + patience);
        let mut unanswered = Found::Nobody("no store responds".to_owned());
        let mut ignored = None;
        while let Ok(Some((address, answer))) = timeout_at(deadline, asked.next()).await {
            match answer {
                Ok(node) => {
                    if let Some(Err(status)) = cluster.name().map(|name| check_named(node.as_ref(), name)) {
                        ignored = Some(Found::Nobody(format!("{address}: {}", status.message())));
                        continue;
                    }
                    let id = id_of(&node);
                    answers.insert(address, node);
                    if id != 0 && 2 * answers.values().filter(|it| id_of(it) == id).count() > addresses.len() {
                        cluster.settle(id);
                        return Ok(Found::Final);
                    }
                }
                // The request itself will report the rejection.
                Err(status) if Self::is_refused(&status) && cluster.name().is_none() => unanswered = Found::NoIdYet,
                Err(status) => {
                    if let Found::Nobody(why) = &mut unanswered {
                        *why = format!("{address}: cannot connect: {}", Self::reason(&status));
                    }
                    continue;
                }
            }
            deadline = deadline.min(Instant::now() + GRACE);
        }
        if answers.is_empty() {
            Ok(ignored.unwrap_or(unanswered))
        } else {
            self.without_majority(listed, &addresses, &answers)
        }
    }

    fn without_majority(
        &self,
        listed: Listed,
        addresses: &BTreeSet<String>,
        answers: &Answers,
    ) -> Result<Found, Status> {
        let described = answers.iter().filter_map(|(address, node)| Some((address.as_str(), node.as_ref()?)));
        let members = Vec::from_iter(described.filter(|(_, node)| node.cluster_id != 0));
        let Some(&(address, node)) = members.first() else {
            let none_will = answers.len() == addresses.len() && answers.values().all(Option::is_none);
            return Ok(if none_will { Found::Final } else { Found::NoIdYet });
        };
        if let Some(&(at, other)) = members.iter().find(|(_, other)| other.cluster_id != node.cluster_id) {
            return Err(self.cluster().mismatch((address, node.cluster_id), (at, other.cluster_id)));
        }
        let witnesses: Witnesses<'_> =
            members.iter().map(|(at, node)| (*at, node.stores.iter().cloned().collect())).collect();
        if let Err(doubt) = self.cluster().check_minority(listed, addresses, &witnesses) {
            // The first upgraded store of a cluster that is reached by aliases.
            let may_be_first = answers.len() > members.len() && !node.stores.iter().any(|it| it == address);
            return if may_be_first { Ok(Found::NoIdYet) } else { Err(doubt) };
        }
        self.cluster().settle(node.cluster_id);
        Ok(Found::Final)
    }

    /// `directory`, whose lookups wait for the stores to answer. The client must share this link's cluster.
    #[doc(hidden)]
    pub fn guard(self, listed: Listed, directory: impl RegionDirectory) -> Arc<dyn RegionDirectory> {
        let cluster = self.cluster();
        let takes_anyone = cluster.is_of_command() && cluster.name().is_none() && self.addresses().len() == 1;
        Arc::new(Guarded { directory, link: self, listed, takes_anyone, verdict: PerRuntime::default() })
    }
}

fn id_of(node: &Option<NodeDescription>) -> u64 {
    node.as_ref().map_or(0, |node| node.cluster_id)
}

/// Calls carry the id and not the name, so a store without an id could be replaced unnoticed.
fn check_named(node: Option<&NodeDescription>, name: &str) -> Result<(), Status> {
    compare_names(node.map_or("", |node| node.cluster_name.as_str()), name)?;
    if node.is_some_and(|node| node.cluster_id == 0) {
        return Err(Status::unavailable("the cluster has no id yet; start all of its stores"));
    }
    Ok(())
}

async fn describe(link: PlacementLink, address: String) -> (String, Result<Option<NodeDescription>, Status>) {
    let described = async { FormationClient::new(link.dial(&address)?).describe(DescribeRequest::default()).await };
    let answer = match described.await {
        Err(status) if status.code() == Code::Unimplemented => Ok(None),
        described => described.map(|node| Some(node.into_inner())),
    };
    (address, answer)
}

/// Whether the stores may be used; `None` until they have been asked.
type Verdict = Option<Result<(), DirectoryError>>;

struct Guarded<D> {
    directory: D,
    link: PlacementLink,
    listed: Listed,
    /// A command with one address and no name uses whoever is there. Other programs may outlive that node, so they
    /// must have its cluster's id first.
    takes_anyone: bool,
    /// With the time at which the stores were first asked.
    verdict: PerRuntime<Option<(watch::Receiver<Verdict>, Instant)>>,
}

impl<D: RegionDirectory> Guarded<D> {
    /// The first call in each runtime starts the task.
    fn verdict(&self) -> (watch::Receiver<Verdict>, Instant) {
        let start = || {
            let (sender, receiver) = watch::channel(None);
            tokio::spawn(keep_asking(self.link.clone(), self.listed, sender));
            (receiver, Instant::now())
        };
        self.verdict.lock().get_or_insert_with(start).clone()
    }

    /// Waits only briefly: the caller checks its deadline between lookups.
    async fn pass(&self) -> Result<(), DirectoryError> {
        let (mut verdict, began) = self.verdict();
        drop(timeout_at(began + GRACE, verdict.wait_for(Option::is_some)).await);
        if self.takes_anyone {
            return Ok(());
        }
        verdict.borrow().clone().unwrap_or_else(|| Err(DirectoryError("the stores have not responded".to_owned())))
    }
}

/// Ends when there is nothing more to learn, or with the client.
async fn keep_asking(link: PlacementLink, listed: Listed, verdict: watch::Sender<Verdict>) {
    let mut pause = PAUSE_MIN;
    while !verdict.is_closed() {
        let found = link.ask_stores(listed, ANSWER_MAX).await;
        let doubt = match &found {
            Ok(Found::Final | Found::NoIdYet) => None,
            Ok(Found::Nobody(why)) => Some(why.clone()),
            Err(status) => Some(status.message().to_owned()),
        };
        // In doubt, requests are waiting.
        let pause_max = if doubt.is_some() { GRACE } else { REFRESH };
        verdict.send_replace(Some(doubt.map(DirectoryError).map_or(Ok(()), Err)));
        if matches!(found, Ok(Found::Final)) {
            return;
        }
        sleep(pause).await;
        pause = pause_max.min(2 * pause);
    }
}

impl<D: RegionDirectory> RegionDirectory for Guarded<D> {
    fn region<'a>(&'a self, key: &'a [u8]) -> BoxFuture<'a, Result<Option<Located>, DirectoryError>> {
        Box::pin(async move {
            self.pass().await?;
            self.directory.region(key).await
        })
    }

    fn address(&self, store_id: u64) -> BoxFuture<'_, Result<Option<String>, DirectoryError>> {
        Box::pin(async move {
            self.pass().await?;
            self.directory.address(store_id).await
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ClusterChoice;

    /// The outcome and the chosen id. Only cluster 7 knows the listed stores; `None` is a store of TinyKV.
    fn judge(listed: Listed, ids: &[Option<u64>]) -> (Result<Found, Code>, u64) {
        let link = PlacementLink::new(["a:1", "b:1", "c:1"].map(str::to_owned));
        let node = |cluster_id: u64| {
            let stores = if cluster_id == 7 { Vec::from_iter(link.addresses()) } else { Vec::new() };
            NodeDescription { cluster_id, stores, ..NodeDescription::default() }
        };
        let answers: Answers = link.addresses().into_iter().zip(ids.iter().map(|id| id.map(node))).collect();
        (link.without_majority(listed, &link.addresses(), &answers).map_err(|it| it.code()), link.cluster_id())
    }

    #[test]
    fn a_minority_counts_only_if_it_knows_the_other_stores() {
        let all = Listed::AllStores;
        assert_eq!(judge(all, &[Some(7)]), (Ok(Found::Final), 7));
        assert_eq!(judge(all, &[Some(8)]), (Err(Code::Unavailable), 0));
        assert_eq!(judge(all, &[Some(7), Some(8)]), (Err(Code::FailedPrecondition), 0));
        assert_eq!(judge(Listed::Seeds, &[Some(8)]), (Ok(Found::Final), 8));
        assert_eq!(judge(all, &[None, None, None]), (Ok(Found::Final), 0));
        for undecided in [&[Some(0), Some(0), Some(0)][..], &[None, None, Some(8)], &[None]] {
            assert_eq!(judge(all, undecided), (Ok(Found::NoIdYet), 0), "{undecided:?}");
        }
    }

    #[test]
    fn a_lone_store_may_have_another_address_in_the_topology_file() {
        let link = PlacementLink::new(["a:1", "b:1", "c:1"].map(str::to_owned));
        let stores = vec!["docker-a:1".to_owned(), "docker-b:1".to_owned()];
        let node = NodeDescription { cluster_id: 7, stores: stores.clone(), ..NodeDescription::default() };
        let answers = Answers::from([("a:1".to_owned(), Some(node))]);
        let found = || link.without_majority(Listed::AllStores, &link.addresses(), &answers).ok();
        assert_eq!(found(), None);
        link.cluster().set_topology(stores.into_iter());
        assert_eq!(found(), Some(Found::Final));
    }

    #[tokio::test]
    async fn only_a_command_with_one_store_and_no_name_gets_an_address_before_an_answer() {
        let mute = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        for (cluster, name, stores, is_given) in [
            (ClusterChoice::of_command(), None, 1, true),
            (ClusterChoice::of_command(), None, 2, false),
            (ClusterChoice::of_command(), Some("shop"), 1, false),
            (ClusterChoice::of_server(), None, 1, false),
            (ClusterChoice::default(), None, 1, false),
        ] {
            let addresses = Vec::from_iter(mute.iter().take(stores).map(|it| it.local_addr().unwrap().to_string()));
            let directory = crate::StaticDirectory::new(crate::Topology::new([(1, addresses[0].clone())], []).unwrap());
            let link = PlacementLink::new(addresses).with_cluster(cluster).with_cluster_name(name);
            let guarded = link.guard(Listed::AllStores, directory);
            let late = DirectoryError("the stores have not responded".to_owned()).to_string();
            assert_eq!(guarded.address(1).await.err().map(|it| it.to_string()), (!is_given).then_some(late));
        }
    }
}
