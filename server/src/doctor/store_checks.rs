//! Verdicts on the stores as a group: who answers, who reaches whom, clocks, versions, certificates, and whether the
//! replicas of a region can fail together.

use std::collections::{BTreeMap, BTreeSet};

use nokv_client::PlacementLink;
use nokv_proto::errors::released::awaits_init;
use nokv_proto::nokvpb::NodeReport;
use nokv_proto::version::Version;

use super::facts::{Facts, Node, Placement, Store, is_unsupported};
use super::findings::{Findings, Verdict, failure, ok, skipped, warning};
use super::words::{counted, duration, stores};
use crate::placement::START_NODES;

const RUN_INIT: &str = "for a new cluster, run `nokv cluster init`; otherwise check the node's --join list and its log";
const SKEW_MS_MAX: u64 = 500;
const CERTIFICATE_WARNING_MS: u64 = 30 * 86_400_000;
/// Labels that name a failure domain even if the cluster has not been told to use them.
const LOCATION_LABELS: [&str; 5] = ["region", "dc", "zone", "rack", "host"];

pub(super) fn check(facts: &Facts, findings: &mut Findings) {
    findings.add("placement", None, placement(&facts.placement));
    facts.stores.iter().for_each(|store| findings.add("stores", store.id, answers(store)));
    network(facts, findings);
    for (id, node) in facts.nodes() {
        findings.add("clock", Some(id), clock(facts, node));
        findings.add("certificates", Some(id), certificate(&node.report, facts.cluster_now_ms()));
    }
    findings.add("versions", None, versions(facts));
    failure_domains(facts).into_iter().for_each(|verdict| findings.add("failure-domains", None, verdict));
}

fn placement(placement: &Placement) -> Verdict {
    match placement {
        Placement::Absent => skipped("the cluster has no placement"),
        Placement::Unavailable(reason) if awaits_init(reason) => failure(reason, RUN_INIT),
        Placement::Unavailable(reason) => failure(reason, format!("check the address; {START_NODES}")),
        Placement::Answered(facts) => ok(format!("led by store {}", facts.view.leader_store_id)),
    }
}

fn answers(Store { id, address, node }: &Store) -> Verdict {
    match node {
        Ok(node) if Some(node.ping.store_id) != *id => failure(
            format!("store {} answers at its address, {address}", node.ping.store_id),
            "start the node at an address of its own, or remove the store with `nokv store remove`",
        ),
        Ok(node) if node.ping.stopping => warning("the node is shutting down", "restart it"),
        Ok(_) => ok("the node answers"),
        Err(status) if is_unsupported(status) => skipped("the node runs a release that cannot be examined"),
        Err(status) if awaits_init(status.message()) => {
            failure(format!("{address} has not joined a cluster"), RUN_INIT)
        }
        Err(status) => failure(
            format!("no answer from {address}: {}", PlacementLink::reason(status)),
            "start the node, and check its log and the firewall; if its disk is lost, replace the store",
        ),
    }
}

/// Only between stores that answer: the others have a finding of their own.
fn network(facts: &Facts, findings: &mut Findings) {
    let answering: BTreeSet<u64> = facts.nodes().map(|(id, _)| id).collect();
    for (id, node) in facts.nodes() {
        let failed = node.report.peers.iter().filter(|it| !it.error.is_empty() && answering.contains(&it.store_id));
        let mut verdicts: Vec<_> = failed
            .map(|peer| {
                failure(
                    format!("cannot reach store {} at {}: {}", peer.store_id, peer.address, peer.error),
                    format!("check the firewall, the certificates, and --advertise-addr of store {}", peer.store_id),
                )
            })
            .collect();
        verdicts.extend(verdicts.is_empty().then(|| ok("reaches all other stores that run")));
        verdicts.into_iter().for_each(|verdict| findings.add("network", Some(id), verdict));
    }
}

fn clock(facts: &Facts, node: &Node) -> Verdict {
    let cluster_ahead_ms = facts.cluster_ahead_ms();
    // The cluster's time is itself a measurement.
    let median = facts.nodes().find(|(_, other)| other.clock_ahead_ms == cluster_ahead_ms);
    let error_ms = node.clock_error_ms.saturating_add(median.map_or(0, |(_, other)| other.clock_error_ms));
    let skew_ms = node.clock_ahead_ms.abs_diff(cluster_ahead_ms);
    if skew_ms.saturating_sub(error_ms) <= SKEW_MS_MAX {
        return ok(format!("the clock is within {SKEW_MS_MAX} ms of the other stores"));
    }
    let direction = if node.clock_ahead_ms > cluster_ahead_ms { "ahead of" } else { "behind" };
    warning(
        format!(
            "the clock is {} {direction} the other stores; keys and locks expire at the wrong time",
            duration(skew_ms)
        ),
        "run NTP on this machine, and check that it is synchronized (timedatectl, chronyc tracking)",
    )
}

fn certificate(report: &NodeReport, now_ms: u64) -> Verdict {
    const REMEDY: &str = "issue a new one with `nokv cert create-node`; the node reloads it without a restart";
    let (expires_s, error) = (report.certificate_expires, &report.certificate_error);
    if !error.is_empty() {
        let message = format!("the node rejects its new certificate files, including any revocations: {error}");
        return failure(message, "correct the files; the node reloads them without a restart");
    }
    if expires_s == 0 {
        return skipped("TLS is off");
    }
    let Some(left_ms) = expires_s.saturating_mul(1_000).checked_sub(now_ms) else {
        return failure("the node's certificate has expired", REMEDY);
    };
    let message = format!("the node's certificate expires in {}", duration(left_ms));
    if left_ms < CERTIFICATE_WARNING_MS { warning(message, REMEDY) } else { ok(message) }
}

fn versions(facts: &Facts) -> Verdict {
    let view = facts.placement().map(|placement| &placement.view);
    let listed = view.iter().flat_map(|view| &view.stores).filter(|store| !store.is_removed());
    let listed = listed.filter_map(|it| it.store.as_ref()).map(|store| (store.id, store.version.as_str()));
    let by_store: BTreeMap<u64, &str> =
        listed.chain(facts.nodes().map(|(id, node)| (id, node.report.version.as_str()))).collect();
    let mut by_version = BTreeMap::<&str, Vec<u64>>::new();
    by_store.into_iter().for_each(|(id, version)| by_version.entry(version).or_default().push(id));
    let Some(version) = by_version.keys().next() else { return skipped("no store has answered") };
    if by_version.len() > 1 {
        let groups: Vec<_> = by_version.iter().map(|(version, ids)| format!("{version} on {}", stores(ids))).collect();
        return warning(format!("the nodes run different versions: {}", groups.join("; ")), "upgrade the older nodes");
    }
    match view.map(|view| Version::of_field(&view.cluster_version)) {
        Some(cluster) if cluster < Version::of_field(version) => warning(
            format!(
                "all nodes run {version}, but the cluster version is still {cluster}, so new features are disabled"
            ),
            "run `nokv cluster upgrade finish` when you no longer need to downgrade",
        ),
        _ => ok(format!("all nodes run {version}")),
    }
}

fn failure_domains(facts: &Facts) -> Vec<Verdict> {
    let sets: Vec<_> = facts.nodes().flat_map(|(_, node)| &node.report.replica_sets).collect();
    if sets.is_empty() {
        return vec![skipped("no region has a leader that answers")];
    }
    let configured = facts.placement().and_then(|placement| placement.settings.get("location-labels"));
    let configured: Vec<&str> = configured.iter().flat_map(|labels| labels.split(',')).collect();
    let mut verdicts = Vec::new();
    for label in BTreeSet::from_iter(configured.iter().copied().chain(LOCATION_LABELS)) {
        let domains = domains(facts, |node| node.report.labels.iter().find(|it| it.key == label).map(|it| &*it.value));
        let remedy = if domains.len() < 3 {
            format!("run nodes with at least three different values of --label {label}=NAME")
        } else if configured.contains(&label) {
            "placement is moving replicas; follow it with `nokv operator list`".to_owned()
        } else {
            format!("add {label} to the location labels: `nokv cluster set location-labels {label}`")
        };
        for (value, members) in domains {
            verdicts.extend(at_risk(facts, &members).map(|lost| {
                let message = format!("{lost} would lose quorum if {label} {value} failed ({})", stores(&members));
                warning(message, &remedy)
            }));
        }
    }
    let machines =
        domains(facts, |node| node.report.machine.as_ref().map(|it| &*it.boot_id).filter(|id| !id.is_empty()));
    for members in machines.into_values() {
        verdicts.extend(at_risk(facts, &members).map(|lost| {
            let message = format!("{lost} would lose quorum if the machine of {} failed", stores(&members));
            warning(message, "run each node on a machine of its own")
        }));
    }
    let unreplicated = sets.iter().filter(|set| set.store_ids.len() < 3).map(|set| set.regions).sum::<u64>();
    if unreplicated > 0 {
        verdicts.push(warning(
            format!(
                "{} with fewer than three replicas cannot survive the loss of a node",
                counted(unreplicated, "region")
            ),
            "run at least three nodes (`nokv serve --join`), and three replicas (`nokv cluster set replicas 3`)",
        ));
    }
    verdicts.extend(verdicts.is_empty().then(|| ok("every region survives the loss of any one failure domain")));
    verdicts
}

/// The stores of each domain.
fn domains<'a>(facts: &'a Facts, domain: impl Fn(&'a Node) -> Option<&'a str>) -> BTreeMap<&'a str, Vec<u64>> {
    let mut domains = BTreeMap::<_, Vec<u64>>::new();
    for (name, id) in facts.nodes().filter_map(|(id, node)| Some((domain(node)?, id))) {
        domains.entry(name).or_default().push(id);
    }
    domains
}

/// What has several voters on `members`, and no majority without them.
fn at_risk(facts: &Facts, members: &[u64]) -> Option<String> {
    let is_lost = |voters: &[u64]| {
        let inside = voters.iter().filter(|store| members.contains(store)).count();
        inside > 1 && inside * 2 >= voters.len()
    };
    let sets = facts.nodes().flat_map(|(_, node)| &node.report.replica_sets);
    let regions: u64 = sets.filter(|set| is_lost(&set.store_ids)).map(|set| set.regions).sum();
    let placement = facts.placement().filter(|it| is_lost(&it.view.member_store_ids)).map(|_| "placement".to_owned());
    let lost: Vec<_> = (regions > 0).then(|| counted(regions, "region")).into_iter().chain(placement).collect();
    (!lost.is_empty()).then(|| lost.join(" and "))
}
