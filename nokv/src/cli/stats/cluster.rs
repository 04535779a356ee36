//! The load of a cluster: every store is sampled twice, and the difference is shown. `--watch` goes on sampling, also
//! while stores or placement are unavailable.

use std::collections::BTreeMap;
use std::io::{IsTerminal as _, Write as _};
use std::time::Duration;

use nokv_client::PlacementLink;
use nokv_proto::nokvpb::StoreStatistics;
use nokv_server::doctor::words::{agreeing, counted};
use nokv_server::statistics::Rates;
use nokv_topology::Topology;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::show::{Load, StoreLoad};
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::find_args::not_served;
use crate::cli::region::args::ClusterArgs;
use crate::cli::region::cluster_admin::{ClusterAdmin, whole_story};

/// The time between the two samples without `--watch`.
const INTERVAL: Duration = Duration::from_secs(1);
/// Moves the cursor home and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[2J";

/// Each store's statistics, or why there are none.
type Sample = BTreeMap<u64, Result<StoreStatistics, String>>;

pub(super) async fn run(args: &ClusterArgs, watch: Option<Duration>) -> Result<Answer, Failure> {
    let stores = args.find_stores().await?;
    let mut topology = stores.topology.clone();
    let mut earlier = sample(args, &topology).await?;
    sleep(INTERVAL).await;
    loop {
        let later = sample(args, &topology).await?;
        let load = load(args, &topology, &earlier, &later);
        let text = if args.output.json {
            crate::cli::json::line(&load.json())
        } else {
            load.text(&args.names_for(load.keys()).await)
        };
        let Some(interval) = watch else {
            return Ok(match later.values().filter(|statistics| statistics.is_err()).count() {
                0 => stores.noted(Answer::ok(text), None),
                n => {
                    let all = counted(later.len() as u64, "store");
                    let note = format!("{n} of {all} {} unavailable", agreeing(n as u64, "is", "are"));
                    stores.noted(Answer::ok(text).with_exit(Exit::Error), Some(note))
                }
            });
        };
        // A reader that has gone away, as in `nokv stats --watch | head`, ends the command.
        if refresh(&text, args.output.json).is_err() {
            return Ok(Answer::ok(""));
        }
        let newer = args.find.load(args.stores.scope.into(), args.stores.timeout);
        let (_, newer) = tokio::join!(sleep(interval), timeout(interval, newer));
        topology = newer.ok().and_then(Result::ok).unwrap_or(topology);
        earlier = later;
    }
}

fn refresh(text: &str, is_json: bool) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    match (is_json, out.is_terminal()) {
        (true, _) => write!(out, "{text}"),
        (false, true) => write!(out, "{CLEAR}{text}"),
        (false, false) => writeln!(out, "{text}"),
    }?;
    out.flush()
}

async fn sample(args: &ClusterArgs, topology: &Topology) -> Result<Sample, Failure> {
    let answers = ClusterAdmin::new(topology, args)?.statistics().await;
    let explain = |(store, answer): (u64, Result<_, Status>)| match answer {
        Err(status) if PlacementLink::is_refused(&status) => Err(not_served(&status)),
        Err(status) if status.code() == Code::Unimplemented => Ok((store, Err("its release has no statistics".into()))),
        answer => Ok((store, answer.map_err(|status| whole_story(&status)))),
    };
    answers.into_iter().map(explain).collect()
}

fn load<'a>(args: &ClusterArgs, topology: &'a Topology, earlier: &Sample, later: &'a Sample) -> Load<'a> {
    let stores = topology.stores.iter().filter_map(|store| {
        let id = store.store_id.0;
        let statistics = later.get(&id)?.as_ref().map_err(String::as_str);
        let before = earlier.get(&id).and_then(|before| before.as_ref().ok());
        let rates = before.zip(statistics.ok()).and_then(|(before, now)| Rates::between(before, now));
        Some(StoreLoad { id, address: store.advertised(args.stores.scope.into()).to_string(), statistics, rates })
    });
    Load { stores: stores.collect(), regions: &topology.regions }
}
