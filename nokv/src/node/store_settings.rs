//! The settings of a store that `nokv store set` changes, and how each takes effect.
//! Each begins with the value of its flag, and returns to it at a restart.

use std::ops::RangeInclusive;

use clap::ValueEnum as _;
use nokv_engine::RocksEngine;
use nokv_placement::quantity::Quantity;
use nokv_server::backup::BackupRate;
use nokv_server::store_settings::StoreSetting;

use crate::log_level;
use crate::logging::LogLevel;

/// One TiB, in MiB.
const MIB_MAX: u32 = 1 << 20;

pub(super) fn all(engine: &RocksEngine, backup_rate: &BackupRate) -> Vec<StoreSetting> {
    let (cache_bytes, rate_bytes) = (engine.block_cache_capacity(), backup_rate.bytes_per_s());
    let (engine, backup_rate) = (engine.clone(), backup_rate.clone());
    let resize = move |bytes| engine.set_block_cache_bytes(usize::try_from(bytes).unwrap_or(usize::MAX));
    let limit = move |bytes| backup_rate.set(bytes);
    vec![
        StoreSetting::new("log-level", "Minimum severity of the log", name(log_level::get()), Box::new(set_log_level)),
        in_mib("block-cache-mib", "Size of the RocksDB block cache", cache_bytes, 1..=MIB_MAX, resize),
        in_mib("backup-mib-per-second", "Rate limit of backups; 0 = none", rate_bytes, 0..=MIB_MAX, limit),
    ]
}

fn name(level: LogLevel) -> String {
    level.to_possible_value().map(|it| it.get_name().to_owned()).unwrap_or_default()
}

fn set_log_level(text: &str) -> Result<String, String> {
    let expected = |_| {
        let names: Vec<String> = LogLevel::value_variants().iter().copied().map(name).collect();
        format!("one of {}", names.join(", "))
    };
    let level = LogLevel::from_str(if text == "warn" { "warning" } else { text }, true).map_err(expected)?;
    log_level::set(level);
    Ok(name(level))
}

/// A setting in MiB that is now `bytes`; `apply` gets bytes too. Its first value is accepted even outside `range`.
fn in_mib(
    name: &str,
    description: &str,
    bytes: u64,
    range: RangeInclusive<u32>,
    apply: impl Fn(u64) + Send + Sync + 'static,
) -> StoreSetting {
    let first = bytes >> 20;
    let set = move |text: &str| {
        let mib = Quantity::Mib.parse(text).ok().and_then(|mib| u32::try_from(mib).ok());
        let mib = mib.filter(|mib| range.contains(mib) || u64::from(*mib) == first);
        let mib = mib.ok_or_else(|| {
            format!("a whole number from {} to {} MiB, such as 64 or 1GiB", range.start(), range.end())
        })?;
        apply(u64::from(mib) << 20);
        Ok(mib.to_string())
    };
    StoreSetting::new(name, description, first.to_string(), Box::new(set))
}
