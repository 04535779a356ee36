//! Two clusters in one run, east and west, each with its own placement, oracle, clocks and faults, and replication
//! between them. A scenario is a story that is told while the faults last, and ends after them.
//!
//! | file | what |
//! | --- | --- |
//! | `pair.rs` | the two clusters: clients near and far, faults, healing |
//! | `standby.rs` | the stories of a standby: following, switchover, forced promotion, rejoining |
//! | `traffic.rs`, `writers.rs`, `readers.rs` | the clients of a primary and its standby |
//! | `restore.rs` | a restore at the primary |
//! | `control.rs` | a replicator's calls to placement |
//! | `two_way.rs` | the story of a two-way space |

mod control;
mod pair;
mod readers;
mod restore;
mod standby;
mod traffic;
mod two_way;
mod writers;

use std::sync::Arc;

use futures_util::future::try_join;

use self::standby::Plot;
use crate::random::Random;
use crate::run::{Report, RunOptions};
use crate::scenario::{QUIET, Scenario};

pub use pair::{Side, Sites};

/// Virtual seconds of faults that cover a story.
pub const SECONDS: u64 = 3;

/// Each cluster of a run gets about half of these faults.
const HURT: Scenario = Scenario {
    name: "sites",
    stores: 4,
    regions: 2,
    placement: true,
    splits: true,
    merges: true,
    ..QUIET.everything_still().snapshots()
};

/// The scenarios with two clusters.
pub fn scenarios() -> Vec<Scenario> {
    [
        "sites_standby",
        "sites_switchover",
        "sites_promotion",
        "sites_semi_sync",
        "sites_two_way",
        "sites_restore",
        "sites_stalled",
    ]
    .map(|name| Scenario { name, ..HURT })
    .into()
}

impl Scenario {
    /// True for those of [`scenarios`].
    pub fn has_sites(&self) -> bool {
        self.name.starts_with(HURT.name)
    }
}

async fn story(name: &str, sites: &Arc<Sites>, random: &mut Random) -> Result<(), String> {
    match name {
        "sites_switchover" => standby::story(sites, Plot::Switchover, random).await,
        "sites_promotion" => standby::story(sites, Plot::Promotion, random).await,
        "sites_semi_sync" => standby::story(sites, Plot::SemiSynchronous, random).await,
        "sites_restore" => standby::story(sites, Plot::Restore, random).await,
        "sites_stalled" => standby::story(sites, Plot::Stalled, random).await,
        "sites_two_way" => two_way::story(sites, random).await,
        _ => standby::story(sites, Plot::Nothing, random).await,
    }
}

/// Runs one seed of one of [`scenarios`].
pub(crate) fn run(options: &RunOptions) -> Report {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let runtime = runtime.expect("a runtime of one thread without I/O needs nothing that could be missing");
    let (report, over) = runtime.block_on(async {
        let mut random = Random::new(options.seed, options.scenario.name);
        let sites = Sites::new(options, &mut random);
        let told = async {
            try_join(sites.start(), control::check_first_response(&sites, Side::West)).await?;
            story(options.scenario.name, &sites, &mut random).await
        };
        let violation = tokio::select! {
            biased;
            violation = sites.violated() => Some(violation),
            outcome = told => sites.worlds().find_map(|world| world.violation()).or(outcome.err()),
        };
        let mut report = Report::of(options, sites.world(Side::East), violation);
        report.add(Report::of(options, sites.world(Side::West), None));
        sites.worlds().for_each(|world| world.end());
        (report, sites.worlds().map(Arc::downgrade).collect::<Vec<_>>())
    });
    drop(runtime);
    assert!(over.iter().all(|world| world.strong_count() == 0), "something holds on to a world that is over");
    report
}
