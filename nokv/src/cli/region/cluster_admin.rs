//! All stores of a cluster, asked about regions by `nokvpb.Admin`: what each says of a region, who leads it, and having
//! the leader change something. Stores that do not answer are part of the picture.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use nokv_client::PlacementLink;
use nokv_proto::errors::{self, ErrorCode};
use nokv_proto::metapb;
use nokv_proto::nokvpb::admin_client::AdminClient;
use nokv_proto::nokvpb::consistency_client::ConsistencyClient;
use nokv_proto::nokvpb::slow_log_client::SlowLogClient;
use nokv_proto::nokvpb::statistics_client::StatisticsClient;
use nokv_proto::nokvpb::{
    ChangeResponse, CheckRegionRequest, CheckRegionResponse, GetStoreStatisticsRequest, ListSlowRequestsRequest,
    ListSlowRequestsResponse, RaftRole, RegionOnStore, RegionsRequest, StoreStatistics,
};
use nokv_server::response_memory::RESPONSE_BYTES_MAX;
use nokv_topology::Topology;
use nokv_transport::Channel;
use nokv_transport::buffered;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use super::args::ClusterArgs;
use super::survey::Reports;
use crate::cli::exit::{Exit, Failure};
use crate::cli::find_args::not_served;

/// The pause between two looks at a cluster that is busy with something.
const PAUSE: Duration = Duration::from_millis(100);
/// The longest time that one store is given to answer one question.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(3);
/// The longest time that a change is given: its log entry has to be applied.
const CHANGE_MAX: Duration = Duration::from_secs(20);

/// The stores of a cluster.
pub(crate) struct ClusterAdmin {
    stores: BTreeMap<u64, Store>,
    answer_max: Duration,
}

struct Store {
    client: AdminClient<Channel>,
    consistency: ConsistencyClient<Channel>,
    statistics: StatisticsClient<Channel>,
    slow: SlowLogClient<Channel>,
}

/// What one store says of a region.
#[derive(Clone, Debug)]
pub(crate) struct Sighting {
    pub(crate) store: u64,
    pub(crate) said: RegionOnStore,
    pub(crate) region: metapb::Region,
}

/// What all stores say of a region.
#[derive(Clone, Debug, Default)]
pub(crate) struct Picture {
    pub(crate) sightings: Vec<Sighting>,
    /// Stores that did not answer, and why.
    pub(crate) unreachable: BTreeMap<u64, String>,
}

/// How the leader took a request.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Taken {
    /// It is done.
    Done,
    /// Nothing was done, for this reason. Later it may be.
    NotYet(String),
    /// Nothing was done, and will not be.
    Refused(String),
    /// It may be done or not; the region's state shows it.
    Unknown(String),
}

impl Picture {
    /// What the leader says, if one is there.
    pub(crate) fn leader(&self) -> Option<&Sighting> {
        let leads = |sighting: &&Sighting| sighting.said.role() == RaftRole::Leader;
        self.sightings.iter().filter(leads).max_by_key(|sighting| sighting.said.term)
    }

    /// What is known best: the newest epoch, and among those that show it, the leader's word. A leader that has just
    /// been elected may be a change behind.
    pub(crate) fn best(&self) -> Option<&Sighting> {
        let leader = self.leader().map(|leader| leader.store);
        self.sightings.iter().max_by_key(|sighting| (epoch(sighting), Some(sighting.store) == leader))
    }

    /// The leader, if no store shows a newer region than it does.
    pub(crate) fn leader_up_to_date(&self) -> Option<&Sighting> {
        let newest = self.sightings.iter().map(epoch).max();
        self.leader().filter(|leader| Some(epoch(leader)) >= newest)
    }
}

fn epoch(sighting: &Sighting) -> (u64, u64) {
    let epoch = sighting.region.region_epoch.unwrap_or_default();
    (epoch.version, epoch.conf_ver)
}

impl ClusterAdmin {
    /// The stores of a topology file. Nothing is dialled yet.
    pub(crate) fn new(topology: &Topology, args: &ClusterArgs) -> Result<Self, Failure> {
        let (answer_max, tls) = (ANSWER_MAX.min(args.stores.timeout), args.find.tls()?);
        let stores = topology.stores.iter().map(|store| {
            let (id, address) = (store.store_id.0, store.advertised(args.stores.scope.into()));
            let endpoint = Endpoint::from_shared(format!("http://{address}"))
                .map_err(|error| Failure::error(format!("store {id}: {address}: {error}")))?;
            let channel = buffered::connect_lazy(&endpoint, answer_max, tls.as_ref()).to(args.find.cluster.store(id));
            let consistency = ConsistencyClient::new(channel.clone());
            let statistics = StatisticsClient::new(channel.clone()).max_decoding_message_size(RESPONSE_BYTES_MAX);
            let slow = SlowLogClient::new(channel.clone());
            let client = AdminClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
            Ok((id, Store { client, consistency, statistics, slow }))
        });
        Ok(Self { stores: stores.collect::<Result<_, Failure>>()?, answer_max })
    }

    /// Their ids.
    pub(crate) fn store_ids(&self) -> impl Iterator<Item = u64> {
        self.stores.keys().copied()
    }

    /// The statistics of each store, with the load of its regions.
    pub(crate) async fn statistics(&self) -> Vec<(u64, Result<StoreStatistics, Status>)> {
        let ask = async |(id, store): (&u64, &Store)| {
            let mut client = store.statistics.clone();
            let request = GetStoreStatisticsRequest { with_region_loads: true };
            let answer = match timeout(self.answer_max, client.get_store_statistics(request)).await {
                Ok(answer) => answer.map(tonic::Response::into_inner),
                Err(_) => Err(Status::unavailable(format!("no response within {} s", self.answer_max.as_secs_f64()))),
            };
            let is_this = |answer: StoreStatistics| match answer.store_id {
                found if found == *id => Ok(answer),
                other => Err(Status::unavailable(format!("its address belongs to store {other}"))),
            };
            (*id, answer.and_then(is_this))
        };
        join_all(self.stores.iter().map(ask)).await
    }

    /// Asks every store about one region.
    ///
    /// # Errors
    /// One of them does not serve whoever asks, as the others will not.
    pub(crate) async fn look(&self, region_id: u64) -> Result<Picture, Failure> {
        let ask = RegionsRequest { region_id, ..Default::default() };
        let answers = join_all(self.stores.iter().map(|(id, store)| self.ask(*id, store, ask))).await;
        let mut picture = Picture::default();
        for (store, answer) in answers {
            match answer {
                Ok((regions, _)) => picture.sightings.extend(regions.into_iter().filter_map(|said| {
                    let region = said.region.clone()?;
                    Some(Sighting { store, said, region })
                })),
                Err(status) if PlacementLink::is_refused(&status) => return Err(not_served(&status)),
                Err(status) => drop(picture.unreachable.insert(store, whole_story(&status))),
            }
        }
        Ok(picture)
    }

    /// Every region that some store has, as each store describes it. Stores that do not answer are left out.
    ///
    /// # Errors
    /// As [`ClusterAdmin::look`].
    pub(crate) async fn all_regions(&self) -> Result<Vec<metapb::Region>, Failure> {
        let replicas = self.reports().await?.into_values().flatten().flat_map(BTreeMap::into_values);
        Ok(replicas.filter_map(|replica| replica.region).collect())
    }

    /// The replicas of every store.
    ///
    /// # Errors
    /// As [`ClusterAdmin::look`].
    pub(crate) async fn reports(&self) -> Result<Reports, Failure> {
        let report = async |(&id, store): (&u64, &Store)| {
            let mut found = BTreeMap::new();
            loop {
                let after_region_id = found.keys().next_back().copied().unwrap_or(0);
                let (page, more) = match self.ask(id, store, RegionsRequest { region_id: 0, after_region_id }).await.1 {
                    Ok(page) => page,
                    Err(status) if PlacementLink::is_refused(&status) => return Err(not_served(&status)),
                    Err(status) => return Ok((id, Err(whole_story(&status)))),
                };
                found.extend(page.into_iter().filter_map(|said| Some((said.region.as_ref()?.id, said))));
                if !more {
                    return Ok((id, Ok(found)));
                }
            }
        };
        join_all(self.stores.iter().map(report)).await.into_iter().collect()
    }

    async fn ask(
        &self,
        id: u64,
        store: &Store,
        request: RegionsRequest,
    ) -> (u64, Result<(Vec<RegionOnStore>, bool), Status>) {
        let answer = timeout(self.answer_max, store.client.clone().regions(request)).await;
        let answer = match answer {
            Ok(Ok(answer)) => {
                let answer = answer.into_inner();
                if answer.store_id == id {
                    Ok((answer.regions, answer.more))
                } else {
                    Err(other_store(answer.store_id))
                }
            }
            Ok(Err(status)) => Err(status),
            Err(_) => Err(self.no_response()),
        };
        (id, answer)
    }

    /// Up to `limit` of a store's slow requests.
    pub(crate) async fn slow_requests(&self, id: u64, limit: u32) -> Result<ListSlowRequestsResponse, Status> {
        let mut client = self.stores.get(&id).ok_or_else(|| Status::not_found("unknown store"))?.slow.clone();
        let answer = timeout(self.answer_max, client.list_slow_requests(ListSlowRequestsRequest { limit })).await;
        let answer = answer.map_err(|_| self.no_response())??.into_inner();
        if answer.store_id == id { Ok(answer) } else { Err(other_store(answer.store_id)) }
    }

    fn no_response(&self) -> Status {
        Status::deadline_exceeded(format!("no response within {} s", self.answer_max.as_secs_f64()))
    }

    /// Has the leader of a region compare its replicas. That may take minutes, so it fails only if the store stops
    /// responding to other requests.
    pub(crate) async fn check_region(&self, id: u64, region_id: u64) -> Result<CheckRegionResponse, Status> {
        let store = self.stores.get(&id).ok_or_else(|| Status::not_found("unknown store"))?;
        let unresponsive = async {
            loop {
                sleep(CHANGE_MAX).await;
                if let (_, Err(status)) = self.ask(id, store, RegionsRequest { region_id, after_region_id: 0 }).await {
                    return Status::unavailable(whole_story(&status));
                }
            }
        };
        let mut client = store.consistency.clone();
        tokio::select! {
            checked = client.check_region(CheckRegionRequest { region_id }) => checked.map(tonic::Response::into_inner),
            status = unresponsive => Err(status),
        }
    }

    /// Has a store do something.
    pub(crate) async fn request<F>(&self, store: u64, call: impl FnOnce(AdminClient<Channel>) -> F) -> Taken
    where
        F: Future<Output = Result<tonic::Response<ChangeResponse>, Status>>,
    {
        let Some(known) = self.stores.get(&store) else {
            return Taken::Refused(format!("store {store} is not in the topology file"));
        };
        match timeout(CHANGE_MAX, call(known.client.clone())).await {
            Ok(Ok(answer)) => taken(answer.into_inner()),
            Ok(Err(status)) if status.code() == Code::InvalidArgument || PlacementLink::is_refused(&status) => {
                Taken::Refused(errors::of_status(&status))
            }
            Ok(Err(status)) => Taken::Unknown(format!("store {store}: {}", whole_story(&status))),
            Err(_) => Taken::Unknown(format!("store {store}: no response within {} s", CHANGE_MAX.as_secs())),
        }
    }
}

/// What the answer to a request says.
fn taken(answer: ChangeResponse) -> Taken {
    if !answer.refused.is_empty() {
        let text = errors::of_admin(&answer.code, &answer.refused);
        let later = errors::code_of(&text) == Some(ErrorCode::TryAgain);
        return if later { Taken::NotYet(answer.refused) } else { Taken::Refused(text) };
    }
    match answer.region_error {
        None => Taken::Done,
        Some(error) if error.stale_command.is_some() => Taken::Unknown(error.message.clone()),
        Some(error) => Taken::NotYet(error.message.clone()),
    }
}

/// Waits a moment, or says at the deadline what it has been waiting for.
pub(crate) async fn pause(deadline: Instant, waiting_for: &str, sent: bool) -> Result<(), Failure> {
    if Instant::now() + PAUSE < deadline {
        sleep(PAUSE).await;
        return Ok(());
    }
    let exit = if sent { Exit::Undetermined } else { Exit::Error };
    let advice = if sent {
        "the change may have partly taken effect, or may still take effect; check with `nokv region show`, and run the \
         command again"
    } else {
        "nothing was changed; check region leaders and store availability with `nokv regions`"
    };
    Err(Failure { text: format!("timed out: {waiting_for}"), exit, advice: Some(advice.to_owned()), reason: None })
}

fn other_store(found: u64) -> Status {
    Status::failed_precondition(format!("its address is in use by store {found}"))
}

/// A status with its causes: the outermost text alone is often only "transport error".
pub(crate) fn whole_story(status: &Status) -> String {
    let causes = std::iter::successors(std::error::Error::source(status), |cause| cause.source());
    causes.last().map_or_else(|| status.message().to_owned(), ToString::to_string)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sighting(store: u64, role: RaftRole, term: u64, conf_ver: u64) -> Sighting {
        let epoch = metapb::RegionEpoch { version: 1, conf_ver };
        let region = metapb::Region { id: 7, region_epoch: Some(epoch), ..Default::default() };
        Sighting { store, said: RegionOnStore { role: role.into(), term, ..Default::default() }, region }
    }

    #[test]
    fn a_leader_that_has_not_applied_a_change_is_not_taken_at_its_word() {
        let picture = |leaders_conf_ver| Picture {
            sightings: vec![
                sighting(1, RaftRole::Follower, 8, 5),
                sighting(2, RaftRole::Leader, 9, leaders_conf_ver),
                sighting(3, RaftRole::Leader, 8, 5),
            ],
            unreachable: BTreeMap::new(),
        };
        let behind = picture(4);
        assert_eq!(behind.leader().map(|leader| leader.store), Some(2));
        assert!(behind.leader_up_to_date().is_none(), "whoever looks waits");
        assert_ne!(behind.best().map(|best| best.store), Some(2), "the change is done: it is shown");
        let level = picture(5);
        assert_eq!(level.leader_up_to_date().map(|leader| leader.store), Some(2));
        assert_eq!(level.best().map(|best| best.store), Some(2));
    }
}
