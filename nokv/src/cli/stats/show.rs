//! The load of a cluster as tables and as JSON: its stores, its busiest regions and its hottest keys.
//! A figure that is not known is `-` or `null`.

use std::collections::BTreeMap;

use nokv_proto::metapb::Region;
use nokv_proto::nokvpb::{HotKey, StoreStatistics};
use nokv_proto::text::escaped;
use nokv_server::statistics::{CallRates, Rates, RegionRates};
use nokv_topology::RegionConfig;
use serde_json::{Value, json};

use crate::cli::cluster::placement_calls::mib;
use crate::cli::region::show::{bound, bounds, short_bound, short_key};
use crate::cli::table::Table;
use crate::key_view::Names;
use crate::node::statistics::expvar::{hot_key, key_text};

/// Rows of the tables of regions and of keys.
const ROWS: usize = 10;

/// What was measured in one interval.
pub(super) struct Load<'a> {
    pub(super) stores: Vec<StoreLoad<'a>>,
    pub(super) regions: &'a [RegionConfig],
}

pub(super) struct StoreLoad<'a> {
    pub(super) id: u64,
    pub(super) address: String,
    /// At the end of the interval, or why there are none.
    pub(super) statistics: Result<&'a StoreStatistics, &'a str>,
    /// `None` unless it responded at both ends without a restart in between.
    pub(super) rates: Option<Rates>,
}

/// A region's load over all its replicas.
#[derive(Default)]
struct Busy {
    rates: RegionRates,
    leader: Option<u64>,
    region: Option<Region>,
}

impl Load<'_> {
    /// The keys that its tables may show.
    pub(super) fn keys(&self) -> Vec<Vec<u8>> {
        let stores = self.stores.iter().filter_map(|store| store.statistics.ok());
        let hot = stores.flat_map(|it| it.hot_reads.iter().chain(&it.hot_writes)).map(|hot| hot.key.to_vec());
        hot.chain(self.busiest().iter().filter_map(|busy| busy.region.as_ref()).flat_map(bounds)).collect()
    }

    pub(super) fn text(&self, names: &Names) -> String {
        let mut text = self.store_table();
        for store in &self.stores {
            match (store.statistics, store.rates.as_ref().map(|rates| rates.limited_per_second)) {
                (Err(reason), _) => text += &format!("store {} is unavailable: {}\n", store.id, escaped(reason)),
                (_, Some(limited)) if limited > 0.0 => {
                    text += &format!("store {} rejects {limited:.1} writes/s by --max-writes-per-key\n", store.id);
                }
                _ => {}
            }
        }
        [Some(text), self.region_table(names), self.key_table(names)]
            .into_iter()
            .flatten()
            .collect::<Vec<_>>()
            .join("\n")
    }

    pub(super) fn json(&self) -> Value {
        let region = |Busy { rates, leader, region }: Busy| {
            json!({
                "id": rates.region_id,
                "start_key": region.as_ref().map(|region| bound(&region.start_key)),
                "end_key": region.as_ref().map(|region| bound(&region.end_key)),
                "leader_store_id": leader,
                "keys_read_per_second": rates.keys_read_per_second,
                "bytes_read_per_second": rates.bytes_read_per_second,
                "records_written_per_second": rates.records_written_per_second,
                "bytes_written_per_second": rates.bytes_written_per_second,
            })
        };
        json!({
            "stores": self.stores.iter().map(StoreLoad::json).collect::<Value>(),
            "busiest_regions": self.busiest().into_iter().map(region).collect::<Value>(),
        })
    }

    fn store_table(&self) -> String {
        let mut table = Table::new(&[
            "STORE", "ADDRESS", "READS/S", "P50 MS", "P99 MS", "WRITES/S", "P50 MS", "P99 MS", "ERRORS/S", "LEADERS",
            "REGIONS", "DATA", "FREE",
        ]);
        let ms = |ms: Option<f64>| ms.map(|ms| format!("{ms:.2}")).unwrap_or_default();
        let calls = |calls: CallRates| [format!("{:.0}", calls.per_second), ms(calls.p50_ms), ms(calls.p99_ms)];
        for store in &self.stores {
            let (rates, now) = (store.rates.as_ref(), store.statistics.ok());
            let errors =
                |it: &Rates| [it.reads, it.writes, it.other].iter().map(|it| it.errors_per_second).sum::<f64>();
            let mut cells = vec![store.id.to_string(), store.address.clone()];
            cells.extend(rates.map(|rates| calls(rates.reads)).unwrap_or_default());
            cells.extend(rates.map(|rates| calls(rates.writes)).unwrap_or_default());
            cells.push(rates.map(|rates| format!("{:.0}", errors(rates))).unwrap_or_default());
            cells.extend(now.map(|now| [now.leaders, now.regions].map(|count| count.to_string())).unwrap_or_default());
            cells.push(now.map(|now| mib(now.data_bytes)).unwrap_or_default());
            cells.push(now.and_then(disk).map(|(free, _)| mib(free)).unwrap_or_default());
            table.row(cells);
        }
        table.render()
    }

    /// Reads add up over a region's replicas. Each replica applies all writes, so they count once.
    fn busiest(&self) -> Vec<Busy> {
        let mut regions: BTreeMap<u64, Busy> = BTreeMap::new();
        for replica in self.stores.iter().filter_map(|store| store.rates.as_ref()).flat_map(|rates| &rates.regions) {
            let sum = &mut regions.entry(replica.region_id).or_default().rates;
            *sum = RegionRates {
                region_id: replica.region_id,
                keys_read_per_second: sum.keys_read_per_second + replica.keys_read_per_second,
                bytes_read_per_second: sum.bytes_read_per_second + replica.bytes_read_per_second,
                records_written_per_second: sum.records_written_per_second.max(replica.records_written_per_second),
                bytes_written_per_second: sum.bytes_written_per_second.max(replica.bytes_written_per_second),
            };
        }
        let requests = |busy: &Busy| busy.rates.keys_read_per_second + busy.rates.records_written_per_second;
        let mut busiest: Vec<Busy> = regions.into_values().collect();
        busiest.sort_by(|one, other| requests(other).total_cmp(&requests(one)));
        busiest.truncate(ROWS);
        for busy in &mut busiest {
            let id = busy.rates.region_id;
            let leads = |now: &StoreStatistics| now.region_loads.iter().any(|it| it.region_id == id && it.is_leader);
            busy.leader = self.stores.iter().find(|store| store.statistics.is_ok_and(leads)).map(|store| store.id);
            busy.region = self.regions.iter().find(|region| region.id.0 == id).map(RegionConfig::to_metapb);
        }
        busiest
    }

    fn region_table(&self, names: &Names) -> Option<String> {
        let busiest = Some(self.busiest()).filter(|busiest| !busiest.is_empty())?;
        let mut table = Table::new(&[
            "BUSIEST REGION",
            "START",
            "END",
            "LEADER STORE",
            "KEYS READ/S",
            "RECORDS WRITTEN/S",
            "KIB WRITTEN/S",
        ]);
        for Busy { rates, leader, region } in busiest {
            let [start, end] =
                region.map(|it| [it.start_key, it.end_key].map(|key| short_bound(&key, names))).unwrap_or_default();
            let place = [rates.region_id.to_string(), start, end, leader.map(|id| id.to_string()).unwrap_or_default()];
            let load =
                [rates.keys_read_per_second, rates.records_written_per_second, rates.bytes_written_per_second / 1024.0];
            table.row(place.into_iter().chain(load.map(|rate| format!("{rate:.0}"))));
        }
        Some(table.render())
    }

    fn key_table(&self, names: &Names) -> Option<String> {
        let mut keys: Vec<(f64, &str, u64, &HotKey)> = Vec::new();
        for now in self.stores.iter().filter_map(|store| store.statistics.ok()) {
            for (access, list) in [("read", &now.hot_reads), ("write", &now.hot_writes)] {
                let per_second = |hot: &HotKey| 1e3 * hot.count as f64 / hot.window_ms.min(now.uptime_ms).max(1) as f64;
                keys.extend(list.iter().map(|hot| (per_second(hot), access, now.store_id, hot)));
            }
        }
        keys.sort_by(|one, other| other.0.total_cmp(&one.0));
        let mut table = Table::new(&["HOTTEST KEY", "ACCESS", "PER SECOND", "REGION", "STORE"]);
        for (per_second, access, store, hot) in keys.iter().take(ROWS) {
            let access = if hot.is_raw { format!("raw {access}") } else { (*access).to_owned() };
            let key =
                if hot.key.is_empty() { key_text(hot) } else { short_key(names.view(&hot.key, hot.is_truncated)) };
            table.row([key, access, format!("{per_second:.1}"), hot.region_id.to_string(), store.to_string()]);
        }
        (!keys.is_empty()).then(|| table.render())
    }
}

impl StoreLoad<'_> {
    fn json(&self) -> Value {
        let (rates, now) = (self.rates.as_ref(), self.statistics.ok());
        let keys = |keys: &[HotKey]| keys.iter().map(hot_key).collect::<Value>();
        json!({
            "id": self.id,
            "address": self.address,
            "error": self.statistics.err(),
            "seconds": rates.map(|rates| rates.seconds),
            "reads": rates.map(|rates| rates.reads),
            "writes": rates.map(|rates| rates.writes),
            "other": rates.map(|rates| rates.other),
            "limited_per_second": rates.map(|rates| rates.limited_per_second),
            "leaders": now.map(|now| now.leaders),
            "regions": now.map(|now| now.regions),
            "data_bytes": now.map(|now| now.data_bytes),
            "disk_free_bytes": now.and_then(disk).map(|(free, _)| free),
            "disk_total_bytes": now.and_then(disk).map(|(_, total)| total),
            "hot": now.map(|now| json!({ "read_keys": keys(&now.hot_reads), "write_keys": keys(&now.hot_writes) })),
        })
    }
}

/// Free and total bytes, if the store knows them.
fn disk(now: &StoreStatistics) -> Option<(u64, u64)> {
    (now.disk_total_bytes > 0).then_some((now.disk_free_bytes, now.disk_total_bytes))
}

#[cfg(test)]
mod tests {
    use nokv_proto::nokvpb::ReplicaLoad;

    use super::*;

    #[test]
    fn a_regions_reads_add_up_over_its_replicas_and_its_writes_count_once() {
        let store = |is_leader, keys_read| {
            let load = ReplicaLoad { region_id: 7, is_leader, keys_read, records_written: 50, ..Default::default() };
            let calm = ReplicaLoad { region_id: 3, keys_read: 1, ..Default::default() };
            StoreStatistics { uptime_ms: 1_000, region_loads: vec![calm, load], ..Default::default() }
        };
        let now = [store(false, 5), store(true, 20)];
        let stores = (1..).zip(&now).map(|(id, now)| {
            let rates = Rates::between(&StoreStatistics::default(), now);
            StoreLoad { id, address: "node".into(), statistics: Ok(now), rates }
        });
        let down = StoreLoad { id: 3, address: "down".into(), statistics: Err("refused"), rates: None };
        let load = Load { stores: stores.chain([down]).collect(), regions: &[] };
        let lines: Vec<_> = load
            .text(&Names::default())
            .lines()
            .map(|it| it.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect();
        assert_eq!(lines[3..5], ["3 down - - - - - - - - - - -", "store 3 is unavailable: refused"]);
        assert_eq!(lines[7..], ["7 - - 2 25 50 0", "3 - - - 2 0 0"]);
    }
}
