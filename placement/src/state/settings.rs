//! Settings that administrators may change: number of replicas, labels that keep them apart, and limits of scheduling.
//! They are written when the cluster is initialized, and by `change_setting.rs`; a setting that is 0 is off.

use prost::Message;

/// Settings of scheduling and garbage collection. Times in milliseconds, sizes in bytes.
// Tags 18 and 19 of the same record belong to `VersionRecord`.
#[derive(Clone, PartialEq, Message)]
pub struct Settings {
    /// Number of voters of a region.
    #[prost(uint32, tag = "1")]
    pub replicas: u32,
    /// The labels that keep replicas apart, the strongest first, such as `zone`, `host`.
    #[prost(string, repeated, tag = "2")]
    pub location_labels: Vec<String>,
    /// Time without a heartbeat after which a store is down: its replicas are made anew elsewhere.
    #[prost(uint64, tag = "3")]
    pub store_down_ms: u64,
    /// Time without a heartbeat after which a store is disconnected, and gets nothing new.
    #[prost(uint64, tag = "4")]
    pub store_disconnected_ms: u64,
    /// Maximum number of peers that come to a store at a time, and of peers that leave it.
    #[prost(uint32, tag = "5")]
    pub moves_per_store: u32,
    /// Maximum number of leaders that come to a store at a time.
    #[prost(uint32, tag = "6")]
    pub transfers_per_store: u32,
    /// Maximum number of merges at a time.
    #[prost(uint32, tag = "7")]
    pub merges: u32,
    /// Cooldown after an operator, during which only repairs move the region.
    #[prost(uint64, tag = "8")]
    pub cooldown_ms: u64,
    /// Size below which a region is merged with a neighbour; 0 = none is.
    #[prost(uint64, tag = "9")]
    pub merge_bytes_max: u64,
    /// Maximum size of a merged region.
    #[prost(uint64, tag = "10")]
    pub merged_bytes_max: u64,
    /// Time after a split during which a region is not merged.
    #[prost(uint64, tag = "11")]
    pub merge_after_split_ms: u64,
    /// Load in bytes a second from which a region is hot; 0 = none is.
    #[prost(uint64, tag = "12")]
    pub hot_bytes_min: u64,
    /// Difference from the mean load, in thousandths, below which a store is left alone.
    #[prost(uint32, tag = "13")]
    pub tolerance_permille: u32,
    /// Free space, in thousandths, below which peers leave a store, and none comes unless `free_bytes_enough` are free.
    #[prost(uint32, tag = "14")]
    pub free_permille_min: u32,
    /// True if balancing, hot regions and merging are paused; replicas are still repaired.
    #[prost(bool, tag = "15")]
    pub balance_paused: bool,
    /// Free space that is enough on any disk.
    #[prost(uint64, tag = "16")]
    pub free_bytes_enough: u64,
    /// Time for which old versions are kept, in milliseconds; 0 = until an administrator sets the safe point by hand.
    #[prost(uint64, tag = "17")]
    pub gc_life_ms: u64,
}

impl Settings {
    /// Default settings.
    pub fn initial() -> Self {
        Self {
            replicas: 3,
            location_labels: Vec::new(),
            store_down_ms: 30 * 60_000,
            store_disconnected_ms: 20_000,
            moves_per_store: 8,
            transfers_per_store: 8,
            merges: 8,
            cooldown_ms: 5 * 60_000,
            merge_bytes_max: 20 << 20,
            merged_bytes_max: 64 << 20,
            merge_after_split_ms: 60 * 60_000,
            hot_bytes_min: 1 << 20,
            tolerance_permille: 10,
            free_permille_min: 100,
            balance_paused: false,
            free_bytes_enough: 4 << 30,
            gc_life_ms: 10 * 60_000,
        }
    }

    /// Checks that scheduling can work with these settings; an error text for people if not.
    pub(super) fn check(&self) -> Result<(), &'static str> {
        if self.replicas == 0 || self.replicas > 15 {
            return Err("the number of replicas must be between 1 and 15");
        }
        if self.moves_per_store == 0 || self.transfers_per_store == 0 {
            return Err(
                "the limits of concurrent moves and leader transfers per store must be at least 1, or replicas could \
                 never be repaired",
            );
        }
        if self.store_disconnected_ms == 0 || self.store_down_ms < self.store_disconnected_ms {
            return Err(
                "the time until a store is disconnected must be greater than 0, and not greater than the time until it \
                 is down",
            );
        }
        if self.merge_bytes_max > self.merged_bytes_max {
            return Err("the maximum size of a region to merge must not exceed the maximum size of a merged region");
        }
        if self.tolerance_permille > 500 || self.free_permille_min > 900 {
            return Err("the tolerance must not exceed 500 per mille, and the minimum free space 900 per mille");
        }
        if self.location_labels.len() > 8 || self.location_labels.iter().any(String::is_empty) {
            return Err("at most 8 location labels are allowed, and none may be empty");
        }
        Ok(())
    }
}
