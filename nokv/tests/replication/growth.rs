//! The growth suite for the comparison of two sites and for the copy of metadata.
//! Only the test's thread is counted: for a comparison the client's work, and for metadata that of placement.

use nokv_access::Caller;
use nokv_engine::WriteBatch;
use nokv_growth::{Axis, Cost, CountingAllocator, Findings, Meter, SCALES};
use nokv_placement::state::{Command, State};
use nokv_proto::accesspb::access_change::Change;
use nokv_proto::accesspb::{AccessChange, AccessTable, NewToken, User};
use nokv_proto::nokvpb::replication_record::Role;
use nokv_proto::nokvpb::{ApplyMetadataRequest, ReplicationRecord};
use nokv_proto::version::Version;
use nokv_replication::two_way::TwoWay;
use nokv_replication::{Link, Site, Verification};

use super::clusters::{Cluster, spawn};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

const MANUAL: &str = include_str!("../../../client/replication/COSTS.md");
const HEADING: &str = "## Cost of operations";
/// The larger scale takes several pages.
const KEYS: usize = 500;

/// The cheaper of two comparisons.
async fn cost(keys: usize, verify: impl AsyncFn() -> Verification) -> Cost {
    let once = async || {
        let (meter, found) = (Meter::start(), verify().await);
        assert!(found.is_equal() && found.keys >= keys as u64, "{found:?}");
        meter.stop(keys)
    };
    once().await.min(once().await)
}

#[tokio::test]
async fn of_a_comparison() {
    let [east, west, spare] = [(); 3].map(|()| Cluster::start(&[]));
    let two_way = TwoWay::new("carts", east.client.clone(), west.client.clone());
    two_way.create(None).await.unwrap();
    let link = Link::new(Site::connect("east", east.client.clone()), Site::connect("spare", spare.client.clone()));
    let (_replicator, mut costs) = (spawn(&east.with(&spare, "start")), Vec::new());
    for (keys, versions) in [(KEYS, 1), (KEYS, SCALES[1] - 1), (KEYS * SCALES[1], 1)] {
        for site in [&east, &west].repeat(versions) {
            let space = site.client.space("carts").await.unwrap();
            let mut transaction = site.client.begin().await.unwrap();
            (0..keys).for_each(|key| transaction.space(&space).put(key.to_string(), "value").unwrap());
            transaction.commit().await.unwrap();
            site.client.drain().await;
        }
        spare.catches_up_with(&east).await;
        let of_standby = cost(keys, async || link.verify().await.unwrap()).await;
        costs.push([of_standby, cost(keys, async || two_way.verify().await.unwrap()).await]);
    }
    let mut findings = Findings::default();
    for (index, operation) in ["verify", "verify --space"].into_iter().enumerate() {
        findings.record(operation, Axis::History, costs[0][index], costs[1][index]);
        findings.record(operation, Axis::LiveData, costs[0][index], costs[2][index]);
    }
    findings.check(MANUAL, HEADING);
}

/// The costs of reading and applying `users`, after so many changes of a user and revocations.
fn copy_costs([users, changes, revocations]: [usize; 3]) -> [Cost; 2] {
    let batch = &mut WriteBatch::new();
    let [mut primary, mut standby] = [1, 2].map(|cluster_id| {
        let mut state = State::default();
        state.decide(Command::Initialize { cluster_id }, 0, batch).unwrap();
        state.begin_at(Version::CURRENT, false, batch);
        state
    });
    let record = ReplicationRecord { role: Role::Standby.into(), epoch: 1, peer_cluster_id: 1, ..Default::default() };
    standby.change_replication(2, record, (0, 1), batch).unwrap();
    let user = |number: usize| User { name: format!("u{number}"), ..User::default() };
    let token =
        |number| NewToken { name: "t".into(), user: "u0".into(), hash: format!("{number:32}").into(), ttl_ms: 0 };
    let all = [Change::PutAll(AccessTable { users: (0..users).map(user).collect(), ..AccessTable::default() })]
        .into_iter()
        .chain((0..changes).flat_map(|_| [Change::DropUser("u0".into()), Change::PutUser(user(0))]))
        .chain((0..revocations).flat_map(|it| [Change::NewToken(token(it)), Change::RevokeToken("t".into())]));
    for change in all {
        let change = AccessChange { revision: None, change: Some(change) };
        primary.decide(Command::ChangeAccess { change, caller: Caller::Node }, 0, batch).unwrap();
    }
    let meter = Meter::start();
    let metadata = Some(primary.read_metadata(5, 9).unwrap());
    let (read, meter) = (meter.stop(users), Meter::start());
    let request = ApplyMetadataRequest { epoch: 1, metadata, ..Default::default() };
    standby.apply_metadata(&request, (&Caller::Node, None), &mut WriteBatch::new()).unwrap();
    assert_eq!(standby.access().users.len(), users);
    [read, meter.stop(users)]
}

#[test]
fn of_the_copy_of_metadata() {
    let mut findings = Findings::default();
    let cases = [(Axis::LiveData, "users"), (Axis::History, "changes"), (Axis::History, "revoked tokens")];
    for (index, (axis, case)) in cases.into_iter().enumerate() {
        let [small, large] = SCALES.map(|scale| {
            let mut sizes = [5, 0, 0];
            sizes[index] = 100 * scale;
            copy_costs(sizes)
        });
        findings.record_case("ReadMetadata", axis, case, small[0], large[0]);
        findings.record_case("ApplyMetadata", axis, case, small[1], large[1]);
    }
    findings.check(MANUAL, HEADING);
}
