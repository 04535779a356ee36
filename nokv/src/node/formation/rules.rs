//! The decisions of a node with an empty directory. An address may lead to anybody, so they rest on what the nodes say
//! of themselves. Each error is a reason to wait, in words for the operator.

use std::collections::{BTreeMap, BTreeSet};

use nokv_client::PlacementLink;
use nokv_engine::failpoint;
use nokv_proto::nokvpb::NodeDescription;
use tonic::Status;

/// Planted bugs, which the model must find.
pub(super) const SILENCE_IS_EMPTY: &str = "init: take a silent node for empty";
pub(super) const ANYBODY_ANSWERS: &str = "init: accept an answer from another node";
pub(super) const ANYBODY_FOUNDS: &str = "init: let any node create the cluster";
pub(super) const JOIN_UNANNOUNCED: &str = "init: stay empty while registering";
pub(super) const JOIN_ANY: &str = "init: join any cluster";

/// Members outside the join list that are remembered. One is enough to prevent a second cluster.
const CALLERS_MAX: usize = 16;

/// What was answered at each address.
pub(crate) type Answers = BTreeMap<String, Result<NodeDescription, Status>>;

/// A node that waits for its cluster.
#[derive(Debug)]
pub(super) struct Applicant {
    pub(super) me: NodeDescription,
    /// Members of its cluster that have called it.
    callers: BTreeSet<String>,
    is_founding: bool,
}

impl Applicant {
    pub(super) fn new(me: NodeDescription) -> Self {
        Self { me, callers: BTreeSet::new(), is_founding: false }
    }

    /// Whom it asks.
    pub(super) fn addresses(&self) -> BTreeSet<String> {
        self.me.join.iter().chain(&self.callers).cloned().collect()
    }

    /// Remembers a member whose join list has this node.
    pub(super) fn hear(&mut self, caller: NodeDescription) {
        let is_ours = caller.join.contains(&self.me.address);
        if is_ours && caller.cluster_name == self.me.cluster_name && self.callers.len() < CALLERS_MAX {
            self.callers.insert(caller.address);
        }
    }

    /// Chooses the cluster to register with, and returns a member. No earlier registration may be under way.
    pub(super) fn choose(&mut self, answers: &Answers) -> Result<NodeDescription, String> {
        if self.is_founding {
            return Err("this node is creating the cluster".to_owned());
        }
        let member = own_cluster(&self.me, answers).cloned();
        if !failpoint::is_on(JOIN_UNANNOUNCED) {
            self.me.cluster_id = member.as_ref().map_or(0, |member| member.cluster_id);
        }
        member
    }

    /// Decides to create a cluster, if none can exist.
    pub(super) fn found(&mut self, answers: &Answers, cluster_id: u64) -> Result<(), String> {
        let NodeDescription { address, join, .. } = &self.me;
        if join.first() != Some(address) && !failpoint::is_on(ANYBODY_FOUNDS) {
            return Err(misdirected(join.first().unwrap_or(address), &self.me));
        }
        self.check_empty(address, &self.me)?;
        for entry in self.addresses() {
            match answers.get(&entry) {
                Some(Ok(node)) => self.check_empty(&entry, node)?,
                _ if failpoint::is_on(SILENCE_IS_EMPTY) => {}
                Some(Err(status)) if join.contains(&entry) => return Err(silent(&entry, status)),
                _ => {
                    return Err(format!(
                        "{entry} has called as a member of an existing cluster; start that node, or restart {address} \
                         to give that cluster up"
                    ));
                }
            }
        }
        (self.is_founding, self.me.cluster_id) = (true, cluster_id);
        Ok(())
    }

    fn check_empty(&self, entry: &str, node: &NodeDescription) -> Result<(), String> {
        if node.address != entry && !failpoint::is_on(ANYBODY_ANSWERS) {
            return Err(misdirected(entry, node));
        }
        check_name(entry, node, &self.me.cluster_name)?;
        if !node.waits || node.cluster_id != 0 {
            return Err(format!("{entry} already belongs to cluster {}", node.cluster_id));
        }
        if node.join != self.me.join {
            let (theirs, ours) = (node.join.join(","), self.me.join.join(","));
            return Err(format!("{entry} has --join {theirs}, not {ours}; give all nodes the same list"));
        }
        if !node.hosts_placement && node.join.contains(&node.address) {
            return Err(format!("{entry} has --no-placement; remove that flag, or the node from the join list"));
        }
        Ok(())
    }
}

/// Why a cluster is taken for a node's own, weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    /// The list leads to it and to nothing else, though by other names, such as that of a load balancer.
    Alias,
    /// It has a store at an address of the list.
    Entry,
    /// It has the same list, or stores at most of its addresses.
    List,
}

/// A member of the cluster that the join list and the cluster name of `me` mean.
pub(crate) fn own_cluster<'a>(me: &NodeDescription, answers: &'a Answers) -> Result<&'a NodeDescription, String> {
    let (mut members, mut reasons) = (Vec::new(), Vec::new());
    for (entry, answer) in answers {
        match answer {
            Err(status) => reasons.push(silent(entry, status)),
            Ok(node) if node.waits || node.cluster_id == 0 => {}
            Ok(node) => match (check_name(entry, node, &me.cluster_name), evidence(me, node, answers)) {
                _ if failpoint::is_on(JOIN_ANY) => return Ok(node),
                (Err(reason), _) => reasons.push(reason),
                (Ok(()), Some(evidence)) => members.push((evidence, node)),
                (Ok(()), None) => reasons.push(format!(
                    "{entry} leads to {} of cluster {}, whose advertised addresses do not match the list",
                    node.address, node.cluster_id
                )),
            },
        }
    }
    let Some((best, member)) = members.iter().max_by_key(|(evidence, _)| *evidence).copied() else {
        return Err(if reasons.is_empty() { "no listed node has a cluster".to_owned() } else { reasons.join("; ") });
    };
    match members.iter().find(|(evidence, other)| *evidence == best && other.cluster_id != member.cluster_id) {
        None => Ok(member),
        Some((_, other)) => Err(format!(
            "cluster mismatch: {} belongs to cluster {}, but {} to cluster {}",
            other.address, other.cluster_id, member.address, member.cluster_id
        )),
    }
}

fn evidence(me: &NodeDescription, member: &NodeDescription, answers: &Answers) -> Option<Evidence> {
    let is_listed = |node: &NodeDescription| node.join.contains(&node.address);
    let others = me.join.iter().filter(|entry| **entry != me.address);
    let known = others.clone().filter(|entry| member.stores.contains(entry)).count();
    if member.join == me.join || known * 2 > others.count() {
        return Some(Evidence::List);
    }
    if known > 0 {
        // A list may grow. Two lists that merely share an address are those of two clusters.
        let has_other_list = is_listed(me) && is_listed(member) && member.join.iter().any(|it| !me.join.contains(it));
        return (!has_other_list).then_some(Evidence::Entry);
    }
    let agrees = |answer: &Result<NodeDescription, Status>| match answer {
        Ok(node) if node.waits => !is_listed(node),
        Ok(node) => node.cluster_id == member.cluster_id,
        // A cluster with a list of its own is known by that list.
        Err(_) => member.join.len() <= 1,
    };
    (!is_listed(me) && answers.values().all(agrees)).then_some(Evidence::Alias)
}

/// A listed node that has the list and the name of the member `me`, but another cluster. No stale name explains that.
pub(super) fn rival<'a>(me: &NodeDescription, answers: &'a Answers) -> Option<&'a NodeDescription> {
    let themselves = answers.iter().filter_map(|(entry, node)| node.as_ref().ok().filter(|it| it.address == *entry));
    let mut alike = themselves.filter(|node| node.join == me.join && node.cluster_name == me.cluster_name);
    alike.find(|node| !node.waits && node.cluster_id != 0 && me.cluster_id != 0 && node.cluster_id != me.cluster_id)
}

/// Checks the cluster name of the node that has answered at `entry`.
pub(crate) fn check_name(entry: &str, node: &NodeDescription, name: &str) -> Result<(), String> {
    if node.cluster_name == name {
        return Ok(());
    }
    Err(format!("the node at {entry} has --cluster-name {:?}, not {name:?}", node.cluster_name))
}

fn silent(entry: &str, status: &Status) -> String {
    format!("{entry}: {}", PlacementLink::reason(status))
}

fn misdirected(entry: &str, node: &NodeDescription) -> String {
    format!("{entry} leads to the node that advertises {}; --join must list advertised addresses", node.address)
}
