//! Failover between nodes that answer `GetMembers` and nothing else. The requests here never end, and have no timeout:
//! only the discovery of the next leader lets a test go on.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use nokv_proto::pdpb::{Member, ResponseHeader};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::{Grpc, NamedService, UnaryService};
use tonic::transport::Server;
use tonic::{Code, Request, Response};
use tonic_prost::ProstCodec;

use super::*;

/// Far beyond anything that should happen.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
struct State {
    addresses: Vec<String>,
    leader: usize,
    frozen: Option<usize>,
    /// Questions so far, by node.
    asked: [usize; 3],
    /// Connections so far, by node.
    connected: [usize; 3],
    /// After a recovery this node leads with number 1, and the others report the old leader.
    survivor: Option<usize>,
}

#[derive(Clone)]
struct Node(usize, Arc<watch::Sender<State>>);

impl NamedService for Node {
    const NAME: &'static str = "pdpb.PD";
}

impl UnaryService<GetMembersRequest> for Node {
    type Response = GetMembersResponse;
    type Future = BoxFuture<'static, Result<Response<GetMembersResponse>, Status>>;

    fn call(&mut self, _: Request<GetMembersRequest>) -> Self::Future {
        self.1.send_modify(|state| state.asked[self.0] += 1);
        let state = self.1.borrow();
        if state.frozen == Some(self.0) {
            return Box::pin(pending());
        }
        let member = |address| Member { client_urls: vec![format!("http://{address}")], ..Member::default() };
        let is_survivor = state.survivor == Some(self.0);
        let response = GetMembersResponse {
            nokv_recovery_number: is_survivor.into(),
            header: Some(ResponseHeader { cluster_id: 7, ..ResponseHeader::default() }),
            members: state.addresses.iter().map(member).collect(),
            leader: state.addresses.get(if is_survivor { self.0 } else { state.leader }).map(member),
            ..GetMembersResponse::default()
        };
        Box::pin(std::future::ready(Ok(Response::new(response))))
    }
}

impl Service<http::Request<Body>> for Node {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let node = self.clone();
        Box::pin(async move { Ok(Grpc::new(ProstCodec::default()).unary(node, request).await) })
    }
}

/// Three nodes of which the first leads, and a link that has found it.
async fn cluster() -> (Arc<watch::Sender<State>>, PlacementLink, PlacementLeader) {
    let state = Arc::new(watch::Sender::new(State::default()));
    for node in 0..3 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        state.send_modify(|state| state.addresses.push(listener.local_addr().unwrap().to_string()));
        let server = Server::builder().add_service(Node(node, state.clone()));
        let counts = state.clone();
        let count = move |_: &_| counts.send_modify(|state| state.connected[node] += 1);
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener).inspect(count)));
    }
    let link = PlacementLink::new([state.borrow().addresses[0].clone()]);
    for _ in 0..60 {
        if let Ok(leader) = link.leader().await {
            return (state, link, leader);
        }
    }
    panic!("no leader is found");
}

#[test]
fn the_leader_is_reached_after_the_first_runtime_has_ended_or_become_idle() {
    let new = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let nodes = tokio::runtime::Runtime::new().unwrap();
    let (state, ..) = nodes.block_on(cluster());
    for ends in [true, false] {
        let link = PlacementLink::new([state.borrow().addresses[0].clone()]);
        let first = new();
        first
            .block_on(link.ask(|leader| async move { leader.client().get_members(GetMembersRequest::default()).await }))
            .unwrap();
        let _idle = (!ends).then_some(first);
        new().block_on(async {
            let mut leader = link.leader().await.unwrap().client();
            timeout(TIMEOUT, leader.get_members(GetMembersRequest::default())).await.unwrap().unwrap();
            assert!(!link.known.lock().refresher.as_ref().unwrap().is_finished());
        });
    }
}

#[tokio::test]
async fn requests_to_a_frozen_leader_end_with_the_election_and_not_before() {
    let (state, link, frozen) = cluster().await;
    state.send_modify(|state| state.frozen = Some(0));
    let requests = (0..100).map(|_| link.unless_replaced(&frozen, pending::<Result<(), Status>>()));
    let mut requests: FuturesUnordered<_> = requests.collect();
    let mut seen = state.subscribe();
    tokio::select! {
        ended = requests.next() => panic!("{ended:?} while the others name the same leader"),
        asked = timeout(TIMEOUT, seen.wait_for(|state| state.asked[2] >= 3)) => drop(asked.unwrap()),
    }
    assert!(state.borrow().asked[0] < 100, "one request asks for all");
    state.send_modify(|state| state.leader = 2);
    let ended: Vec<_> = timeout(TIMEOUT, requests.collect()).await.unwrap();
    assert!(ended.iter().all(|it| it.as_ref().is_err_and(|status| status.code() == Code::Unavailable)));
    link.lost(&frozen);
    let next = link.known.lock().leader.clone().expect("no search is needed");
    assert_eq!(*next.address, state.borrow().addresses[2]);
}

#[tokio::test]
async fn a_leader_that_is_elected_later_is_found_while_a_node_hangs() {
    let (state, link, _) = cluster().await;
    state.send_modify(|state| state.frozen = Some(0));
    let addresses = link.addresses();
    let mut seen = state.subscribe();
    let elect = async {
        drop(seen.wait_for(|state| state.asked[1] >= 2).await);
        state.send_modify(|state| state.leader = 1);
    };
    let (dialer, followers) = (Dialer::default(), Followers::default());
    let both = async { tokio::join!(elected(&addresses, of_cluster(7), &dialer, &followers), elect) };
    let ((found, _), ()) = timeout(TIMEOUT, both).await.unwrap();
    assert_eq!(found, state.borrow().addresses[1]);
    assert!(
        timeout(3 * ASK_EVERY, elected(&addresses, of_cluster(8), &dialer, &followers)).await.is_err(),
        "it leads another cluster"
    );
}

/// The connections that the leader gets during three requests that time out. The link still follows an election.
async fn connections_to_a_slow_leader() -> usize {
    let (state, link, first) = cluster().await;
    let members =
        |leader: PlacementLeader| async move { leader.client().get_members(GetMembersRequest::default()).await };
    members(first).await.unwrap();
    let before = state.borrow().connected[0];
    state.send_modify(|state| state.frozen = Some(0));
    link.ask(members).await.unwrap_err();
    let made = state.borrow().connected[0] - before;
    state.send_modify(|state| state.leader = 1);
    timeout(TIMEOUT, async { while link.ask(members).await.is_err() {} }).await.unwrap();
    made
}

#[tokio::test]
async fn timeouts_do_not_add_handshakes_to_the_load_of_a_slow_leader() {
    assert_eq!(connections_to_a_slow_leader().await, 1);
    nokv_engine::failpoint::set(Some(crate::failpoints::FORGET_SLOW_LEADER));
    assert!(connections_to_a_slow_leader().await > 3);
}

#[tokio::test]
async fn a_failure_of_an_earlier_connection_leaves_the_current_one() {
    let (_state, link, earlier) = cluster().await;
    link.failed(&earlier, &Status::deadline_exceeded("late"));
    link.lost(&earlier);
    let current = link.known.lock().leader.clone().unwrap();
    link.failed(&current, &Status::unavailable("not the leader"));
    assert!(link.known.lock().leader.is_none());
}

#[tokio::test]
async fn late_requests_share_their_connections_to_the_other_members() {
    let (state, known, slow) = cluster().await;
    // A link that has never searched does not refresh its members, which would dial too.
    let link = PlacementLink::new([]);
    link.known.lock().members = known.addresses();
    drop(known);
    state.send_modify(|state| state.frozen = Some(0));
    let mut seen = state.subscribe();
    for _ in 0..4 {
        let enough = state.borrow().asked[1] + 3;
        let request = async {
            drop(seen.wait_for(|state| state.asked[1] >= enough).await);
            Ok(())
        };
        link.attempt(&slow, TIMEOUT, request).await.unwrap();
    }
    assert!(state.borrow().connected[1] < 4);
}

#[tokio::test]
async fn an_attempt_forgets_the_leader_neither_for_a_timeout_nor_for_an_invalid_request() {
    let (_state, link, _) = cluster().await;
    for code in [None, None, Some(Code::InvalidArgument), Some(Code::Unavailable)] {
        let leader = link.known.lock().leader.clone().unwrap();
        let request = async {
            let Some(code) = code else { return pending::<Result<(), Status>>().await };
            Err(Status::new(code, ""))
        };
        link.attempt(&leader, Duration::ZERO, request).await.unwrap_err();
    }
    assert!(link.known.lock().leader.is_none());
}

fn of_cluster(cluster_id: u64) -> Expected {
    Expected { cluster_id, recovery_number: 0 }
}

#[tokio::test]
async fn a_leader_with_a_lower_recovery_number_is_refused() {
    let (state, link, old) = cluster().await;
    let search = async || {
        link.known.lock().leader = None;
        link.leader().await.map(|leader| leader.address.to_string())
    };
    state.send_modify(|state| (state.frozen, state.survivor) = (Some(0), Some(2)));
    let survivor = state.borrow().addresses[2].clone();
    while search().await.ok().as_ref() != Some(&survivor) {}
    assert_eq!(link.recovery_number(), 1);
    // The lost nodes return while the survivor does not answer.
    state.send_modify(|state| state.frozen = Some(2));
    assert!(search().await.is_err());
    state.send_modify(|state| (state.frozen, state.survivor) = (None, None));
    assert!(search().await.is_err(), "{} still leads the old cluster", old.address);
}
