//! The task that gathers evidence and publishes the verdict.
//! Its pauses grow with the cluster, so that all nodes together ask placement at most ten times a second.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use nokv_client::{PlacementLeader, PlacementLink};
use nokv_engine::Engine;
use nokv_proto::nokvpb::admin_client::AdminClient;
use nokv_proto::nokvpb::placement_client::PlacementClient;
use nokv_proto::nokvpb::{RegionsRequest, ViewRequest};
use nokv_raftstore::{PLACEMENT_REGION, Raftstore, StoreId};
use nokv_transport::AddressBook;
use nokv_transport::unary::UnaryChannel;
use parking_lot::Mutex;
use slog::{Logger, info};
use tokio::time::{Instant, sleep, timeout};

use super::evidence::{Cluster, Evidence, READY_STORE_HEADER, Replica, id_of, is_absent};
use super::judge::Judge;
use crate::admin::{PartEnded, StoreHandshake};
use crate::executor::Executor;
use crate::response_memory::RESPONSE_BYTES_MAX;

const STARTING: &str = "the node is starting";
/// Timeout of a call.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// The pause between two rounds of a ready node, and what is added for each store and each listed replica.
const PAUSE: Duration = Duration::from_secs(2);
const PAUSE_PER_STORE: Duration = Duration::from_millis(100);
const PAUSE_PER_REPLICA: Duration = Duration::from_micros(100);

/// The last verdict. Clones share it.
#[derive(Clone, Debug)]
pub struct Readiness(Arc<Mutex<Result<(), String>>>);

impl Default for Readiness {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Err(STARTING.to_owned()))))
    }
}

impl Readiness {
    /// Why the node is not ready; `None` if it is.
    pub fn reason(&self) -> Option<String> {
        self.0.lock().clone().err()
    }

    /// The node is not ready.
    pub fn deny(&self, reason: &str) {
        *self.0.lock() = Err(reason.to_owned());
    }
}

/// Keeps a node's [`Readiness`] up to date. The node is not ready once this is dropped.
pub struct Watcher<E: Engine> {
    /// Where the verdict goes.
    pub readiness: Readiness,
    /// The store.
    pub executor: Executor<E>,
    /// Its identity.
    pub handshake: StoreHandshake<E>,
    /// Its directory was empty.
    pub is_new: bool,
    /// Placement's raftstore, if it is hosted here.
    pub placement: Option<Raftstore<E>>,
    /// `None` in a cluster without placement.
    pub link: Option<PlacementLink>,
    /// The stores that it knows.
    pub book: AddressBook,
    /// The connection to one of them.
    pub channel: Box<dyn Fn(StoreId) -> Option<UnaryChannel> + Send + Sync>,
    /// Gets the changes of the verdict.
    pub log: Logger,
}

impl<E: Engine> Watcher<E> {
    /// Runs until it is cancelled.
    pub async fn run(self) {
        self.readiness.deny(STARTING);
        tokio::select! {
            biased;
            ended = self.handshake.part_ended() => {
                let (PartEnded::Left(why) | PartEnded::Mistaken(why)) = ended;
                self.publish(Err(format!("this store is no longer a member of the cluster: {why}")));
            }
            () = self.keep_judging() => {}
        }
        std::future::pending::<()>().await;
    }

    async fn keep_judging(&self) {
        let (mut judge, began) = (Judge::new(self.store(), self.is_new), Instant::now());
        loop {
            let evidence = self.gather(&mut judge).await;
            let verdict = judge.judge(&evidence, began.elapsed()).map_err(|why| why.to_string());
            let old_disk = self.executor.old_disk_check().admit().err().map(|error| error.to_string());
            let second_cluster = self.handshake.second_cluster().map(|problem| problem.text());
            self.publish(second_cluster.or(old_disk).map_or(verdict, Err));
            let times = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
            let pause = if judge.is_ready() { PAUSE } else { PAUSE.min(began.elapsed() / 10) }
                + PAUSE_PER_STORE * times(self.book.entries().len().max(1))
                + PAUSE_PER_REPLICA * times(evidence.elsewhere.len());
            drop(evidence);
            sleep(pause).await;
        }
    }

    fn publish(&self, verdict: Result<(), String>) {
        let before = std::mem::replace(&mut *self.readiness.0.lock(), verdict.clone());
        match (before, verdict) {
            (Err(_), Ok(())) => info!(self.log, "the readiness check passes"),
            (Ok(()), Err(why)) => info!(self.log, "the readiness check fails"; "why" => why),
            _ => {}
        }
    }

    fn store(&self) -> u64 {
        self.executor.raftstore().store_id().0
    }

    async fn gather(&self, judge: &mut Judge) -> Evidence {
        let lists = !judge.is_ready();
        let cluster = self.ask_placement(lists).await;
        let (mut absent, mut asked) = (BTreeSet::new(), Vec::new());
        match &cluster {
            Cluster::Static => asked.extend(self.book.entries().into_iter().map(|(store, _)| store.0)),
            Cluster::Leaderless => {}
            Cluster::Seen(view) => {
                absent.extend(view.stores.iter().filter(|it| is_absent(it.state())).map(id_of));
                asked.extend(view.stores.iter().map(id_of).filter(|id| lists && !absent.contains(id)));
            }
        }
        asked.retain(|store| *store != self.store());
        let (answers, mut elsewhere) = (join_all(asked.iter().map(|it| self.ask_store(*it, lists))).await, Vec::new());
        for (store, answer) in asked.into_iter().zip(answers) {
            absent.extend(answer.is_none().then_some(store));
            elsewhere.extend(answer.into_iter().flatten());
        }
        let raftstores = self.placement.iter().chain([self.executor.raftstore()]);
        // Counted first, so that a change during the walk is seen in the next round.
        let walks = judge.needs_replicas(raftstores.clone().map(Raftstore::state_changes).sum(), &absent);
        let here = raftstores.filter(|_| walks).flat_map(Raftstore::regions);
        Evidence { cluster, absent, elsewhere, here: here.map(|status| Replica::here(&status)).collect() }
    }

    async fn ask_placement(&self, in_full: bool) -> Cluster {
        let Some(link) = &self.link else { return Cluster::Static };
        let view = link.ask(|leader: PlacementLeader| async move {
            let mut client = PlacementClient::new(leader.channel()).max_decoding_message_size(RESPONSE_BYTES_MAX);
            let mut request = tonic::Request::new(ViewRequest { cluster_id: leader.cluster_id, ended_max: 0 });
            if !in_full {
                request.metadata_mut().insert(READY_STORE_HEADER, self.store().into());
            }
            client.view(request).await
        });
        match timeout(ANSWER_MAX, view).await {
            Ok(Ok(view)) if self.handshake.may_belong_to(view.cluster_id) => Cluster::Seen(Box::new(view)),
            _ => Cluster::Leaderless,
        }
    }

    /// `None` if the store does not answer. Unless it `lists`, it asks for a region that is in no list.
    async fn ask_store(&self, store: u64, lists: bool) -> Option<Vec<Replica>> {
        let mut client =
            AdminClient::new((self.channel)(StoreId(store))?).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let mut request = RegionsRequest { region_id: if lists { 0 } else { PLACEMENT_REGION.0 }, after_region_id: 0 };
        let mut found = Vec::new();
        loop {
            let page = timeout(ANSWER_MAX, client.regions(request)).await.ok()?.ok()?.into_inner();
            if page.store_id != store {
                return None;
            }
            for replica in page.regions.into_iter().map(Replica::elsewhere) {
                request.after_region_id = replica.region.id;
                found.extend(Some(replica).filter(|it| it.leads || it.has_voter(self.store())));
            }
            if !page.more {
                return Some(found);
            }
        }
    }
}

impl<E: Engine> Drop for Watcher<E> {
    fn drop(&mut self) {
        self.readiness.deny("the node is shutting down");
    }
}
