//! Three nodes follow the rules while init is sent to any of them at any time, and while they pause, restart and lose
//! their disks. Names lead to the wrong node, or to another cluster. No two disks may ever have different clusters.

use nokv_engine::failpoint;
use nokv_proto::nokvpb::NodeDescription;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tonic::Status;

use super::rules::*;

const LIST: [&str; 3] = ["a", "b", "c"];
const FOREIGN: u64 = u64::MAX;
const SEEDS: u64 = 300;

/// Each letter is an address.
fn waiting(address: &str, join: &str) -> NodeDescription {
    let (address, join) = (address.to_owned(), join.chars().map(String::from).collect());
    NodeDescription { address, join, waits: true, hosts_placement: true, ..NodeDescription::default() }
}

fn member(address: &str, join: &str, stores: &str, cluster_id: u64) -> NodeDescription {
    let stores = stores.chars().map(String::from).collect();
    NodeDescription { waits: false, cluster_id, stores, ..waiting(address, join) }
}

struct Node {
    applicant: Applicant,
    disk: Option<u64>,
    /// The cluster that it has created or registered with, and not written to its disk yet.
    unwritten: Option<u64>,
    /// The surveys under way: for joining, and for init.
    surveys: [Answers; 2],
    is_paused: bool,
}

impl Node {
    fn start(at: usize, disk: Option<u64>) -> Self {
        let applicant = Applicant::new(waiting(LIST[at], "abc"));
        Self { applicant, disk, unwritten: None, surveys: Default::default(), is_paused: false }
    }
}

struct World {
    nodes: [Node; 3],
    /// Whether the founder still has the disk on which it created the last cluster.
    has_founder: bool,
    created: u64,
    has_faults: bool,
    random: StdRng,
}

impl World {
    fn ask(&mut self, entry: usize) -> Result<NodeDescription, Status> {
        let at = match self.random.random_range(if self.has_faults { 0..24 } else { 23..24 }) {
            0 => return Ok(member("x", "xyz", "xyz", FOREIGN)),
            1 => return Ok(waiting("x", "xyz")),
            2 => return Ok(NodeDescription { cluster_name: "x".into(), ..member(LIST[entry], "abc", "abc", FOREIGN) }),
            3 => {
                let list = format!("{}yz", LIST[entry]);
                return Ok(member(LIST[entry], &list, &list, FOREIGN));
            }
            4..8 => self.random.random_range(0..3),
            _ => entry,
        };
        match &self.nodes[at] {
            Node { is_paused: true, .. } => Err(Status::deadline_exceeded("paused")),
            Node { disk: Some(cluster), .. } => Ok(member(LIST[at], "abc", "abc", *cluster)),
            node => Ok(node.applicant.me.clone()),
        }
    }

    fn can_register(&self, cluster: u64) -> bool {
        let disks = self.nodes.iter().filter(|node| node.disk == Some(cluster)).count();
        cluster == FOREIGN || disks >= 2 || disks == 1 && self.has_founder
    }

    /// One answer of a survey arrives, or the node decides.
    fn advance(&mut self, at: usize, is_init: bool) {
        let kind = usize::from(is_init);
        let asked = self.nodes[at].surveys[kind].len();
        if asked < LIST.len() {
            let answer = self.ask(asked);
            self.nodes[at].surveys[kind].insert(LIST[asked].to_owned(), answer);
            return;
        }
        let node = &mut self.nodes[at];
        let answers = std::mem::take(&mut node.surveys[kind]);
        if is_init {
            if node.applicant.found(&answers, self.created + 1).is_ok() {
                self.created += 1;
                (node.unwritten, self.has_founder) = (Some(self.created), true);
            }
        } else if node.unwritten.is_none()
            && let Ok(member) = node.applicant.choose(&answers)
            && self.can_register(member.cluster_id)
        {
            self.nodes[at].unwritten = Some(member.cluster_id);
        }
    }

    fn step(&mut self) {
        let at = self.random.random_range(0..3);
        let node = &mut self.nodes[at];
        match self.random.random_range(if self.has_faults { 0..100 } else { 6..100 }) {
            0..3 => (*node, self.has_founder) = (Node::start(at, None), self.has_founder && at != 0),
            3 => *node = Node::start(at, node.disk),
            4..6 => node.is_paused = true,
            6..16 => node.is_paused = false,
            _ if node.is_paused || node.disk.is_some() => {}
            16..24 => node.disk = node.unwritten,
            draw => self.advance(at, draw % 2 == 0),
        }
    }
}

fn run(seed: u64, has_faults: bool) -> Result<World, String> {
    let (nodes, random) = ([0, 1, 2].map(|at| Node::start(at, None)), StdRng::seed_from_u64(seed));
    let mut world = World { nodes, has_founder: false, created: 0, has_faults, random };
    for step in 0..1_500 {
        world.step();
        let clusters: Vec<u64> = world.nodes.iter().filter_map(|node| node.disk).collect();
        if clusters.iter().any(|cluster| *cluster == FOREIGN || *cluster != clusters[0]) {
            return Err(format!("seed {seed}, step {step}: the disks have the clusters {clusters:?}"));
        }
    }
    Ok(world)
}

#[test]
fn no_fault_leads_to_a_second_cluster() {
    let created: u64 = (0..SEEDS).map(|seed| run(seed, true).unwrap().created).sum();
    assert!(created > SEEDS, "only {created} clusters were created");
}

#[test]
fn without_faults_all_nodes_join_the_first_cluster() {
    for seed in 0..20 {
        assert_eq!(run(seed, false).unwrap().nodes.map(|node| node.disk), [Some(1); 3], "seed {seed}");
    }
}

#[test]
fn planted_bugs_are_found() {
    for bug in [SILENCE_IS_EMPTY, ANYBODY_ANSWERS, ANYBODY_FOUNDS, JOIN_UNANNOUNCED, JOIN_ANY] {
        failpoint::set(Some(bug));
        assert!((0..SEEDS).any(|seed| run(seed, true).is_err()), "{bug}");
    }
    failpoint::set(None);
}

#[test]
fn aliases_and_changed_lists_lead_to_their_cluster_and_stale_names_do_not() {
    // The answers are those of the first entries; the others are down.
    let joins = |address: &str, list: &str, nodes: &[NodeDescription]| {
        let me = waiting(address, list);
        let answer = |at: usize| nodes.get(at).cloned().ok_or_else(|| Status::unavailable("down"));
        let answers = me.join.iter().enumerate().map(|(at, entry)| (entry.clone(), answer(at))).collect();
        own_cluster(&me, &answers).ok().map(|member| member.cluster_id)
    };
    assert_eq!(joins("d", "l", &[member("a", "abc", "abc", 1)]), Some(1), "a load balancer");
    assert_eq!(joins("d", "lm", &[member("a", "", "a", 1)]), Some(1), "aliases of a first node");
    assert_eq!(joins("b", "abc", &[member("a", "", "a", 1)]), Some(1), "a first node without a list");
    assert_eq!(joins("b", "abc", &[member("a", "a", "a", 1)]), Some(1), "a list that has grown");
    assert_eq!(joins("d", "abd", &[member("a", "abc", "abc", 1)]), Some(1), "a replaced entry");
    assert_eq!(joins("c", "abc", &[member("a", "", "a", 2), member("b", "abc", "abc", 1)]), Some(1));
    assert_eq!(joins("d", "abc", &[member("x", "xyz", "xyz", 2)]), None);
    assert_eq!(joins("d", "abc", &[member("x", "", "x", 2), waiting("b", "abc")]), None);
    assert_eq!(joins("d", "ab", &[member("a", "", "a", 2), member("b", "", "b", 1)]), None);
}
