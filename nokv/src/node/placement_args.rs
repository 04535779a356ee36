//! The flags of `nokv serve` that have to do with placement: whether it is hosted, whom to join, and how a new cluster
//! is to be run.

use std::time::Duration;

use clap::Args;
use nokv_placement::state::Settings;
use nokv_proto::metapb::StoreLabel;
use nokv_server::placement::StatedSetting;
use nokv_transport::StoreId;

use super::{NodeError, NodeOptions, PeerFlag};

/// Placement flags of `nokv serve`: whether to host it, which cluster to join, and the settings of a new cluster.
#[derive(Clone, Debug, Args)]
pub(super) struct PlacementArgs {
    /// Host the placement service, which provides timestamps, ids, the region map and scheduling. With a topology file,
    /// all stores must be started with this flag [default: on, unless --config is given]
    #[arg(long)]
    placement: bool,
    /// Do not host the placement service. In a cluster without that service, regions are not moved or repaired, and
    /// timestamps come from --tso
    #[arg(long, conflicts_with_all = ["placement", "initial_cluster"])]
    no_placement: bool,
    /// Advertised addresses of some nodes of the cluster, separated by commas; use the same list on all nodes. A new
    /// directory waits until they have a cluster, which `nokv cluster init` creates
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["config", "peers", "initial_cluster"])]
    #[arg(value_delimiter = ',')]
    join: Vec<String>,
    /// Name of the cluster. A new directory joins only nodes that have the same name
    #[arg(long, value_name = "NAME", value_parser = super::formation::parse_name)]
    #[arg(help_heading = "Identity and addresses")]
    pub(super) cluster_name: Option<String>,
    /// All stores of a new cluster, including this one; must be the same on each of them
    #[arg(long, value_name = "ID=HOST:PORT", value_delimiter = ',', conflicts_with = "config")]
    initial_cluster: Vec<PeerFlag>,
    /// Location label of this store, such as zone=east or host=a7; may be repeated, or separated by commas
    #[arg(long = "label", value_name = "NAME=VALUE", value_parser = labels)]
    labels: Vec<Labels>,
    /// Labels across which a region's replicas are spread, most significant first, such as zone,host. New clusters only
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    location_labels: Vec<String>,
    /// Number of replicas per region. New clusters only [default: 3, or the initial number of stores if larger]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=15))]
    replicas: Option<u32>,
    /// Time without a heartbeat, in seconds, after which a store is considered down and its replicas are recreated
    /// elsewhere. New clusters only [default: 1800]
    #[arg(long, value_name = "SECONDS")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=31_536_000))]
    store_down_after: Option<u64>,
    /// Free disk space, in percent, below which replicas leave a store for others that have more. New clusters only
    /// [default: 10]
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(0..=90))]
    min_free_percent: Option<u32>,
    /// Size in MiB below which a region is merged with an adjacent one; 0 = never. New clusters only [default: 20]
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(0..=1_024))]
    region_min_mib: Option<u32>,
    /// Traffic in KiB per second at which a region is considered hot, and is moved or split; 0 = never. New clusters
    /// only [default: 1024]
    #[arg(long, value_name = "KIB")]
    #[arg(value_parser = clap::value_parser!(u32).range(0..=1_048_576))]
    hot_flow_kib: Option<u32>,
    /// Retention time of old versions, in seconds; longer transactions are aborted. 0 = keep until `nokv gc`. New
    /// clusters only [default: 600]
    #[arg(long, value_name = "SECONDS")]
    #[arg(value_parser = clap::value_parser!(u64).range(0..=31_536_000))]
    gc_life: Option<u64>,
    /// Time in seconds during which a moved region is not moved again unless necessary. New clusters only [default:
    /// 300]
    #[arg(long, value_name = "SECONDS")]
    #[arg(value_parser = clap::value_parser!(u64).range(0..=86_400))]
    move_pause: Option<u64>,
}

/// One value of `--label`.
#[derive(Clone, Debug)]
struct Labels(Vec<StoreLabel>);

impl PlacementArgs {
    /// The other stores of `--initial-cluster`.
    pub(super) fn initial_peers(&self, store: Option<StoreId>) -> Result<Vec<PeerFlag>, NodeError> {
        let all = &self.initial_cluster;
        if all.is_empty() {
            return Ok(Vec::new());
        }
        let here = store.ok_or_else(|| wrong("--initial-cluster requires --store-id"))?;
        if all.iter().all(|flag| flag.id != here.0) {
            return Err(wrong(&format!("--initial-cluster does not include this store ({here})")));
        }
        Ok(all.iter().filter(|flag| flag.id != here.0).cloned().collect())
    }

    /// Where `--initial-cluster` has this store.
    pub(super) fn initial_address(&self, store: Option<StoreId>) -> Option<String> {
        let here = self.initial_cluster.iter().find(|flag| Some(StoreId(flag.id)) == store);
        here.map(|flag| flag.address.clone())
    }

    /// Takes them over.
    pub(super) fn apply(&self, has_topology: bool, options: &mut NodeOptions) {
        options.join.clone_from(&self.join);
        options.names_cluster = !self.initial_cluster.is_empty();
        options.labels = self.labels.iter().flat_map(|it| it.0.iter().cloned()).collect();
        let by_default = !has_topology && !self.no_placement;
        if self.placement || by_default {
            options.placement = Some(self.settings(options));
            options.stated_settings = self.stated();
        }
    }

    fn settings(&self, options: &NodeOptions) -> Settings {
        let initial = Settings::initial();
        let regions = options.regions.iter().flatten().map(|region| region.peers.len());
        let most = regions.max().unwrap_or(options.peers.len() + 1);
        let region_min_mib = u64::from(self.region_min_mib.unwrap_or(20));
        let down_ms = millis(self.store_down_after.unwrap_or(1_800));
        Settings {
            replicas: self.replicas.unwrap_or_else(|| initial.replicas.max(u32::try_from(most).unwrap_or(0))),
            location_labels: self.location_labels.iter().map(|it| it.trim().to_owned()).collect(),
            store_down_ms: down_ms,
            store_disconnected_ms: initial.store_disconnected_ms.min(down_ms),
            free_permille_min: self.min_free_percent.unwrap_or(10) * 10,
            merge_bytes_max: region_min_mib << 20,
            merged_bytes_max: initial.merged_bytes_max.max(region_min_mib << 21),
            hot_bytes_min: u64::from(self.hot_flow_kib.unwrap_or(1_024)) << 10,
            cooldown_ms: millis(self.move_pause.unwrap_or(300)),
            gc_life_ms: millis(self.gc_life.unwrap_or(600)),
            ..initial
        }
    }
}

impl PlacementArgs {
    /// The flags of a new cluster that were given.
    fn stated(&self) -> Vec<StatedSetting> {
        let flags: [(bool, StatedSetting); 8] = [
            (self.replicas.is_some(), ("--replicas", |it| it.replicas.to_string())),
            (!self.location_labels.is_empty(), ("--location-labels", |it| it.location_labels.join(","))),
            (self.store_down_after.is_some(), ("--store-down-after", |it| seconds(it.store_down_ms))),
            (self.min_free_percent.is_some(), ("--min-free-percent", |it| (it.free_permille_min / 10).to_string())),
            (self.region_min_mib.is_some(), ("--region-min-mib", |it| (it.merge_bytes_max >> 20).to_string())),
            (self.hot_flow_kib.is_some(), ("--hot-flow-kib", |it| (it.hot_bytes_min >> 10).to_string())),
            (self.gc_life.is_some(), ("--gc-life", |it| seconds(it.gc_life_ms))),
            (self.move_pause.is_some(), ("--move-pause", |it| seconds(it.cooldown_ms))),
        ];
        flags.into_iter().filter_map(|(is_given, flag)| is_given.then_some(flag)).collect()
    }
}

fn seconds(ms: u64) -> String {
    (ms / 1_000).to_string()
}

/// Release 0.3 accepts commas in a value, so they separate labels only if each part has a name.
fn labels(text: &str) -> Result<Labels, String> {
    let is_list = text.split_terminator(',').all(|part| part.contains('='));
    let parts = if is_list && !text.is_empty() { Vec::from_iter(text.split_terminator(',')) } else { vec![text] };
    parts.into_iter().map(label).collect::<Result<Vec<_>, _>>().map(Labels)
}

fn label(text: &str) -> Result<StoreLabel, String> {
    let found = text.split_once('=').map(|(key, value)| (key.trim(), value.trim()));
    let found = found.filter(|(key, value)| !key.is_empty() && !value.is_empty());
    let (key, value) = found.ok_or_else(|| format!("invalid label {text:?}: expected NAME=VALUE"))?;
    Ok(StoreLabel { key: key.to_owned(), value: value.to_owned() })
}

fn millis(seconds: u64) -> u64 {
    u64::try_from(Duration::from_secs(seconds).as_millis()).unwrap_or(u64::MAX)
}

fn wrong(text: &str) -> NodeError {
    NodeError::Flags(text.to_owned())
}
