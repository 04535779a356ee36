//! The flags of the consistency check between replicas, and the node's checker.
//! The check itself is in `nokv_server::consistency`.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use nokv_engine::RocksEngine;
use nokv_raftstore::Raftstore;
use nokv_server::consistency::{CheckOptions, Checker};
use slog::Logger;

use super::leaders::StoreLeaders;

#[derive(Clone, Debug, Args)]
pub(super) struct CheckArgs {
    /// Time between two consistency checks of a region that this store leads, in seconds; 0 = only on demand
    #[arg(long, value_name = "SECONDS", default_value_t = 604_800)]
    check_interval: u32,
    /// Maximum rate at which this store reads its replicas for consistency checks, in MiB per second; 0 = no limit
    #[arg(long, value_name = "MIB", default_value_t = 16)]
    check_rate_mib: u32,
    /// Automatically replace a replica that differs from the majority, in regions that this store leads
    #[arg(long)]
    check_auto_replace: bool,
}

impl CheckArgs {
    pub(super) fn options(&self) -> CheckOptions {
        CheckOptions {
            interval: Duration::from_secs(self.check_interval.into()),
            bytes_per_s: u64::from(self.check_rate_mib) << 20,
            replaces: self.check_auto_replace,
            verifies_values: true,
            ..CheckOptions::default()
        }
    }
}

pub(super) fn checker(
    raftstore: &Raftstore<RocksEngine>,
    stores: &Arc<StoreLeaders>,
    options: CheckOptions,
    log: &Logger,
) -> Arc<Checker<RocksEngine>> {
    let wall_ms = || {
        let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
    };
    Checker::new(raftstore.clone(), stores.clone(), options, Box::new(wall_ms), log.clone())
}
