//! A fixed map of stores and regions, given by the caller or read from NoKV's `raft_config.json`.
//! The config's keys are user keys; region bounds here and on the wire are their memcomparable encoding.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use nokv_proto::metapb;
use nokv_topology::KeyText;

use super::directory::Located;
use super::region_cache::{contains, up_to};
use crate::error::{InvalidInput, Result};

/// Stores by id and regions by start key. Regions do not overlap; there may be gaps, whose keys cannot be reached.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Topology {
    pub(crate) stores: BTreeMap<u64, String>,
    regions: BTreeMap<Bytes, Located>,
    pub(crate) cluster_name: Option<String>,
}

impl Topology {
    /// A topology of `stores` (id, host:port) and `regions`, whose bounds are memcomparable-encoded.
    ///
    /// # Errors
    /// [`InvalidInput::Topology`] if ids repeat, regions overlap, or a peer's store is not listed.
    pub fn new(
        stores: impl IntoIterator<Item = (u64, String)>,
        regions: impl IntoIterator<Item = Located>,
    ) -> Result<Self> {
        let mut topology = Topology::default();
        for (id, address) in stores {
            if topology.stores.insert(id, address).is_some() {
                return Err(bad(format!("store {id} is listed twice")));
            }
        }
        let mut ids = BTreeSet::new();
        for located in regions {
            let id = located.region.id;
            if !ids.insert(id) {
                return Err(bad(format!("region {id} is listed twice")));
            }
            if located.region.peers.is_empty() {
                return Err(bad(format!("region {id} has no peers")));
            }
            for peer in &located.region.peers {
                if !topology.stores.contains_key(&peer.store_id) {
                    return Err(bad(format!("region {id} has a peer on store {}, which is not listed", peer.store_id)));
                }
            }
            if let Some(other) = topology.regions.insert(located.region.start_key.clone(), located) {
                return Err(bad(format!("regions {} and {id} have the same start key", other.region.id)));
            }
        }
        topology.check_overlaps()?;
        Ok(topology)
    }

    /// Reads the client's part of NoKV's config: `stores[]{store_id, addr}` and `regions[]{id, start_key, end_key,
    /// epoch{version, conf_version}, peers[]{store_id, peer_id}, leader_store_id}`. Keys are plain text, `hex:…`, or
    /// `-`/empty for unbounded. Other fields are ignored.
    ///
    /// # Errors
    /// [`InvalidInput::Topology`], which describes the error and its position.
    pub fn from_config_json(json: &str) -> Result<Self> {
        // The contents of a file may begin with a byte order mark.
        let json = json.strip_prefix('\u{feff}').unwrap_or(json);
        let file = nokv_topology::Topology::parse_routes(json).map_err(|finding| bad(finding.to_string()))?;
        let stores = file.stores.into_iter().map(|store| (store.store_id.0, store.addr));
        let regions =
            file.regions.iter().map(|region| Located { region: region.to_metapb(), leader: region.leader_peer() });
        Topology::new(stores, regions)
    }

    /// Restricts [`crate::Client::connect`] to a cluster whose nodes have this `--cluster-name`.
    #[must_use]
    pub fn with_cluster_name(self, name: impl Into<String>) -> Self {
        Self { cluster_name: Some(name.into()), ..self }
    }

    /// Parses a key in the config's format: plain text, or `hex:` followed by hexadecimal digits. Returns `None` for
    /// `-` or an empty string, which mean unbounded.
    ///
    /// # Errors
    /// [`InvalidInput::Topology`] if the digits are not hexadecimal.
    pub fn parse_key(text: &str) -> Result<Option<Vec<u8>>> {
        match text.parse::<KeyText>() {
            Ok(key) => Ok(key.into_key().ok()),
            Err(_) => Err(bad(format!("key {text}: expected pairs of hexadecimal digits"))),
        }
    }

    /// Returns the region that contains the memcomparable-encoded `key`.
    pub fn region(&self, key: &[u8]) -> Option<&Located> {
        let (_, located) = self.regions.range::<[u8], _>(up_to(key)).next_back()?;
        contains(&located.region, key).then_some(located)
    }

    /// All regions, by start key.
    pub fn regions(&self) -> impl Iterator<Item = &Located> {
        self.regions.values()
    }

    /// All stores and their addresses, by id.
    pub fn stores(&self) -> impl Iterator<Item = (u64, &str)> {
        self.stores.iter().map(|(id, address)| (*id, address.as_str()))
    }

    fn check_overlaps(&self) -> Result<()> {
        let mut previous: Option<&metapb::Region> = None;
        for Located { region, .. } in self.regions.values() {
            if !region.end_key.is_empty() && region.end_key <= region.start_key {
                return Err(bad(format!("region {} ends before it starts", region.id)));
            }
            if let Some(before) = previous
                && (before.end_key.is_empty() || before.end_key > region.start_key)
            {
                return Err(bad(format!("regions {} and {} overlap", before.id, region.id)));
            }
            previous = Some(region);
        }
        Ok(())
    }
}

fn bad(reason: String) -> crate::Error {
    InvalidInput::Topology(reason).into()
}

#[cfg(test)]
mod tests {
    use nokv_percolator::Key;

    use super::*;
    use crate::Error;

    const TWO_REGIONS: &str = r#"{
        "max_retries": 8, "tso": {"listen_addr": "127.0.0.1:1"},
        "stores": [{"store_id": 1, "addr": "a:1", "docker_addr": "x"}, {"store_id": 2, "addr": "b:2"}],
        "regions": [
            {"id": 7, "start_key": "-", "end_key": "m", "epoch": {"version": 3, "conf_version": 2},
             "peers": [{"store_id": 1, "peer_id": 71}, {"store_id": 2, "peer_id": 72}], "leader_store_id": 2},
            {"id": 8, "start_key": "hex:6D", "end_key": "", "epoch": {"version": 1, "conf_version": 1},
             "peers": [{"store_id": 1, "peer_id": 81}]}
        ]}"#;

    #[test]
    fn the_config_is_read_and_its_keys_encoded() {
        let topology = Topology::from_config_json(TWO_REGIONS).unwrap();
        assert_eq!(topology.stores().collect::<Vec<_>>(), [(1, "a:1"), (2, "b:2")]);
        let left = topology.region(Key::encode(b"lzz").as_encoded()).unwrap();
        assert_eq!((left.region.id, left.leader.as_ref().map(|peer| peer.id)), (7, Some(72)));
        assert_eq!(left.region.region_epoch, Some(metapb::RegionEpoch { conf_ver: 2, version: 3 }));
        let right = topology.region(Key::encode(b"m").as_encoded()).unwrap();
        assert_eq!((right.region.id, right.leader.as_ref()), (8, None));
        assert_eq!(right.region.start_key, left.region.end_key);
        assert_eq!(left.region.end_key, Key::encode(b"m").into_encoded());
        assert_eq!(Topology::from_config_json(&format!("\u{feff}{TWO_REGIONS}")).unwrap(), topology);
    }

    #[test]
    fn bad_configs_say_what_is_wrong() {
        let reason = |json: &str| match Topology::from_config_json(json) {
            Err(Error::InvalidInput(InvalidInput::Topology(reason))) => reason,
            other => panic!("{other:?}"),
        };
        assert_eq!(reason(&TWO_REGIONS.replace("hex:6D", "b")), "regions 7 and 8 overlap");
        assert_eq!(reason(&TWO_REGIONS.replace("hex:6D", "-")), "regions 7 and 8 have the same start key");
        assert_eq!(
            reason(&TWO_REGIONS.replace("hex:6D", "hex:6")),
            "7: regions[1].start_key: \"hex:6\" has an odd number of hexadecimal digits; each byte needs two"
        );
        assert_eq!(reason(&TWO_REGIONS.replace("\"id\": 8", "\"id\": 7")), "region 7 is listed twice");
        assert_eq!(
            reason(&TWO_REGIONS.replace("\"store_id\": 2, \"peer", "\"store_id\": 9, \"peer")),
            "region 7 has a peer on store 9, which is not listed"
        );
        assert!(reason("{").contains("EOF"));
    }

    #[test]
    fn a_gap_has_no_region() {
        let topology = Topology::from_config_json(&TWO_REGIONS.replace("hex:6D", "n")).unwrap();
        assert_eq!(topology.region(Key::encode(b"mm").as_encoded()), None);
    }
}
