//! What placement and the stores have answered.
//! A call that failed is a fact too.

use std::collections::BTreeMap;
use std::time::Duration;

use nokv_proto::nokvpb::{
    BackupInfo, BackupScheduleResponse, LogBackupResponse, NodeReport, PingResponse, ViewResponse,
};
use tonic::{Code, Status};

#[derive(Clone, Debug)]
pub struct Facts {
    /// This machine's clock, in milliseconds since 1970.
    pub now_ms: i64,
    pub placement: Placement,
    pub stores: Vec<Store>,
}

#[derive(Clone, Debug)]
pub enum Placement {
    /// A static cluster.
    Absent,
    Unavailable(String),
    Answered(Box<PlacementFacts>),
}

#[derive(Clone, Debug)]
pub struct PlacementFacts {
    pub view: ViewResponse,
    /// By name; empty if the leader does not report them.
    pub settings: BTreeMap<String, String>,
    /// The setting `gc-life`.
    pub gc_life: Option<Duration>,
    pub schedule: Result<BackupScheduleResponse, Status>,
    pub backups: Result<Vec<BackupInfo>, Status>,
    pub log_backup: Result<LogBackupResponse, Status>,
}

#[derive(Clone, Debug)]
pub struct Store {
    /// Unknown for an address from the command line at which nobody answers.
    pub id: Option<u64>,
    pub address: String,
    pub node: Result<Node, Status>,
}

#[derive(Clone, Debug, Default)]
pub struct Node {
    pub ping: PingResponse,
    /// How far its clock is ahead of this machine's, give or take `clock_error_ms`.
    pub clock_ahead_ms: i64,
    pub clock_error_ms: u64,
    pub report: NodeReport,
}

impl Facts {
    /// The stores that have answered.
    pub fn nodes(&self) -> impl Iterator<Item = (u64, &Node)> {
        self.stores.iter().filter_map(|store| store.node.as_ref().ok()).map(|node| (node.ping.store_id, node))
    }

    pub fn placement(&self) -> Option<&PlacementFacts> {
        if let Placement::Answered(facts) = &self.placement { Some(facts) } else { None }
    }

    /// How far the cluster's time is ahead of this machine's: the median of the stores' clocks. This machine's own
    /// clock breaks a tie.
    pub fn cluster_ahead_ms(&self) -> i64 {
        let mut clocks: Vec<i64> = self.nodes().map(|(_, node)| node.clock_ahead_ms).collect();
        clocks.extend(clocks.len().is_multiple_of(2).then_some(0));
        clocks.sort_unstable();
        clocks.get(clocks.len() / 2).copied().unwrap_or_default()
    }

    pub fn cluster_now_ms(&self) -> u64 {
        u64::try_from(self.now_ms.saturating_add(self.cluster_ahead_ms())).unwrap_or_default()
    }
}

/// True if the node is of a release that does not have the call.
pub fn is_unsupported(status: &Status) -> bool {
    status.code() == Code::Unimplemented
}
