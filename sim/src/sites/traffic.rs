//! The clients of a primary and its standby. Both clusters have writers and readers all the time, which do not know
//! the roles. The story says which cluster must refuse writes; a commit there is a violation at once.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use nokv_client::{Error, ErrorCode};
use nokv_percolator::Timestamp;
use nokv_raftstore::RegionExt as _;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{Side, Sites};
use crate::checkers::Moment;
use crate::checkers::ledger::Entries;
use crate::checkers::replicated::{Call, Commit, History};
use crate::random::Random;
use crate::workloads::Ended;
use crate::world::Node;

/// Number of ledgers that all writers share. Callers of `mutate` have one more.
pub(super) const LEDGERS: u64 = 2;
/// The name of the sharded space.
pub(super) const SPACE: &str = "sharded";
/// Keys that are deleted by range, which also changes what earlier snapshots show.
pub(super) const DOOMED: &str = "r/";
/// Writers of each cluster.
const WRITERS: usize = 2;

/// What the story knows of one cluster.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Role {
    /// Since when it must refuse writes.
    pub(super) closed_since: Option<Moment>,
    /// Since when it takes over in a switchover: once it has committed a later call, the other cluster must not commit.
    pub(super) takes_over_since: Option<Moment>,
}

/// The clients' common state.
#[derive(Debug)]
pub(super) struct Traffic {
    pub(super) sites: Arc<Sites>,
    pub(super) history: Mutex<History>,
    /// The last call to the west that may have reached a replica which had never applied a standby mark.
    pub(super) unmarked_until: Mutex<Moment>,
    roles: [Mutex<Role>; 2],
    is_stopping: watch::Sender<bool>,
}

impl Traffic {
    pub(super) fn new(sites: &Arc<Sites>) -> Arc<Self> {
        let (history, unmarked_until, roles, is_stopping) = Default::default();
        Arc::new(Traffic { sites: sites.clone(), history, unmarked_until, roles, is_stopping })
    }

    /// Sets the clients of one cluster to work.
    pub(super) fn begin(self: &Arc<Self>, side: Side, tasks: &mut JoinSet<()>, random: &mut Random) {
        for _ in 0..WRITERS {
            tasks.spawn(self.clone().write(side, random.fork()));
        }
        tasks.spawn(self.clone().run_episodes(side, random.fork()));
        tasks.spawn(self.clone().read(side, random.fork()));
        if random.chance(500) {
            tasks.spawn(self.clone().delete_ranges(side, random.fork()));
        }
    }

    /// Has the clients begin nothing new.
    pub(super) fn stop(&self) {
        self.is_stopping.send_replace(true);
    }

    pub(super) fn is_stopping(&self) -> bool {
        *self.is_stopping.borrow()
    }

    pub(super) fn role(&self, side: Side) -> &Mutex<Role> {
        side.of(&self.roles)
    }

    pub(super) fn is_closed(&self, side: Side) -> bool {
        self.role(side).lock().closed_since.is_some()
    }

    /// A pause of a client. Without faults it is longer, which keeps a run small.
    pub(super) async fn think(&self, longest_ms: u64, random: &mut Random) {
        let pause = random.millis(1, if self.sites.has_faults() { longest_ms } else { longest_ms * 3 });
        let _ = timeout(pause, self.is_stopping.subscribe().wait_for(|is_stopping| *is_stopping)).await;
    }

    /// From now on, `side` must refuse writes.
    pub(super) fn close(&self, side: Side) {
        self.role(side).lock().closed_since.get_or_insert_with(|| self.moment());
    }

    /// The number of the next event at either site.
    pub(super) fn moment(&self) -> Moment {
        self.sites.world(Side::East).moment()
    }

    /// Counts an operation that is called now.
    pub(super) fn call(&self, side: Side) -> Call {
        self.sites.world(side).counts.operations.fetch_add(1, Ordering::Relaxed);
        let at = self.moment();
        let is_unmarked = |node: &Arc<Node>| {
            node.handle.regions().iter().any(|it| node.handle.standby_mark(it.state.region.region_id()).epoch == 0)
        };
        if side == Side::West && self.sites.world(side).nodes().iter().any(is_unmarked) {
            *self.unmarked_until.lock() = at;
        }
        Call { side, at }
    }

    /// True if the cluster has had to refuse writes ever since `call`.
    pub(super) fn was_closed(&self, call: Call) -> bool {
        self.role(call.side).lock().closed_since.is_some_and(|since| since < call.at)
    }

    /// Records a commit that was acknowledged, or else reported as not confirmed by the standby.
    pub(super) fn committed(
        &self,
        call: Call,
        commit_ts: Timestamp,
        is_acknowledged: bool,
        transfer: Option<(u64, Entries)>,
    ) {
        let (world, role) = (self.sites.world(call.side), *self.role(call.side).lock());
        world.note(format_args!("committed at {commit_ts}, acknowledged: {is_acknowledged}, {transfer:?}"));
        if self.was_closed(call) {
            world.violate("only the primary accepts writes", format!("{} committed at {commit_ts}", call.side));
        }
        if role.takes_over_since.is_some_and(|since| since < call.at) {
            self.close(call.side.other());
        }
        self.history.lock().commits.push(Commit {
            call,
            acknowledged: is_acknowledged.then(|| self.moment()),
            commit_ts: commit_ts.0,
            transfer,
        });
    }

    /// The outcome of the operation `name` after an error.
    pub(super) fn ended(&self, call: Call, name: &str, error: &Error) -> Ended {
        let cluster = self.sites.cluster(call.side);
        if error.code() != ErrorCode::ReadOnly {
            return cluster.ended(name, error);
        }
        cluster.world.note(format_args!("{name}: {error}"));
        cluster.world.counts.refused.fetch_add(1, Ordering::Relaxed);
        Ended::Without
    }
}
