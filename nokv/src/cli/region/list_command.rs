//! `nokv regions`: the regions as they are now, with their leaders, for people and for scripts that wait for one.
//!
//! `nokv config regions` shows what the file says; this shows what the stores say.

use std::time::Duration;

use clap::Args;
use nokv_server::doctor::words::{agreeing, counted};
use nokv_topology::RegionConfig;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::args::ClusterArgs;
use super::show::{bound, bounds, short_bound};
use super::survey::{PeerState, SurveyedRegion, has_gap, survey};
use crate::cli::connect::block_on;
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::table::Table;
use crate::key_view::Names;

/// The stores do not answer at one instant, so a split or a leader transfer can look like a fault. It gets this long.
const SETTLE_MAX: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, Args)]
pub(crate) struct RegionsArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

pub(crate) fn run(args: &RegionsArgs) -> Result<Answer, Failure> {
    block_on(list(&args.cluster))?
}

async fn list(args: &ClusterArgs) -> Result<Answer, Failure> {
    let stores = args.find_stores().await?;
    let known: Vec<_> = stores.topology.regions.iter().map(RegionConfig::to_metapb).collect();
    let until = Instant::now() + SETTLE_MAX;
    let (regions, fault) = loop {
        let regions = survey(&known, &stores.admin.reports().await?);
        match fault(&regions) {
            Some(_) if Instant::now() < until => sleep(PAUSE).await,
            fault => break (regions, fault),
        }
    };
    let answer = if args.output.json {
        Answer::json(&regions.iter().map(region_json).collect())
    } else {
        Answer::ok(table(&regions, &args.names_for(regions.iter().flat_map(|it| bounds(&it.region))).await))
    };
    Ok(stores.noted(answer.with_exit(if fault.is_some() { Exit::Error } else { Exit::Ok }), fault))
}

fn fault(regions: &[SurveyedRegion]) -> Option<String> {
    let leaderless = regions.iter().filter(|region| region.leader_store().is_none()).count();
    let (all, have) = (counted(regions.len() as u64, "region"), agreeing(leaderless as u64, "has", "have"));
    let leaderless = (leaderless > 0).then(|| format!("{leaderless} of {all} {have} no leader"));
    let gap = has_gap(regions).then(|| "some key ranges are on no store that responds".to_owned());
    leaderless.into_iter().chain(gap).reduce(|one, other| format!("{one}; {other}"))
}

fn table(regions: &[SurveyedRegion], names: &Names) -> String {
    let mut table = Table::new(&["REGION", "START", "END", "EPOCH", "LEADER STORE", "PEERS (STORE:PEER)"]);
    for surveyed in regions {
        let region = &surveyed.region;
        let epoch = region.region_epoch.unwrap_or_default();
        let peers = surveyed.peers.iter().map(|(peer, state)| {
            let state = match state {
                PeerState::Leader => " leads".to_string(),
                PeerState::Follower { .. } => String::new(),
                PeerState::Unreachable { reason } => format!(" ({reason})"),
            };
            format!("{}:{}{state}", peer.store_id, peer.id)
        });
        table.row([
            region.id.to_string(),
            short_bound(&region.start_key, names),
            short_bound(&region.end_key, names),
            format!("{}.{}", epoch.version, epoch.conf_ver),
            surveyed.leader_store().map(|store| store.to_string()).unwrap_or_default(),
            peers.collect::<Vec<_>>().join(", "),
        ]);
    }
    table.render()
}

fn region_json(surveyed: &SurveyedRegion) -> Value {
    let region = &surveyed.region;
    let epoch = region.region_epoch.unwrap_or_default();
    let peers = surveyed.peers.iter().map(|(peer, state)| {
        let (name, leader_store, reason) = match state {
            PeerState::Leader => ("leader", Some(peer.store_id), None),
            PeerState::Follower { leader_store } => ("follower", *leader_store, None),
            PeerState::Unreachable { reason } => ("silent", None, Some(reason)),
        };
        json!({ "store_id": peer.store_id, "peer_id": peer.id, "state": name, "says_leader_store_id": leader_store,
                "reason": reason })
    });
    json!({
        "id": region.id,
        "start_key": bound(&region.start_key),
        "end_key": bound(&region.end_key),
        "epoch": { "version": epoch.version, "conf_version": epoch.conf_ver },
        "leader_store_id": surveyed.leader_store(),
        "peers": peers.collect::<Value>(),
    })
}
