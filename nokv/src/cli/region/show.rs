//! One region as its stores have it, for people and as JSON.
//! The newest word counts for range and members; how far a peer is, its own store says, and the leader beside it. How
//! large the region is, its leader knows about.

use nokv_percolator::Key;
use nokv_proto::metapb::{self, PeerRole};
use nokv_proto::nokvpb::peer_progress::State;
use nokv_proto::nokvpb::{PeerProgress, RaftRole, RegionOnStore};
use nokv_server::doctor::words::counted;
use nokv_topology::KeyText;
use serde_json::{Value, json};

use super::cluster_admin::{Picture, Sighting};
use crate::cli::table::Table;
use crate::key_view::{KeyView, Names};

/// For people.
pub(crate) fn text(region_id: u64, picture: &Picture, names: &Names) -> String {
    let Some(best) = picture.best() else { return format!("region {region_id} not found on any reachable store\n") };
    let region = &best.region;
    let epoch = region.region_epoch.unwrap_or_default();
    let mut out = format!(
        "region {region_id}: {} up to {}, epoch {}.{}, {}\n",
        short_bound(&region.start_key, names),
        short_bound(&region.end_key, names),
        epoch.version,
        epoch.conf_ver,
        match picture.leader() {
            Some(leader) => format!("led by store {} in term {}", leader.store, leader.said.term),
            None => "no leader".to_owned(),
        }
    );
    out.push_str(&match picture.leader().and_then(size) {
        Some((bytes, records)) => format!("about {} in {}\n", mebibytes(bytes), counted(records, "record")),
        None => "size not known yet\n".to_owned(),
    });
    let mut table =
        Table::new(&["STORE", "PEER", "MEMBER", "STATE", "APPLIED", "COMMITTED", "LAST", "MATCHED", "PROGRESS"]);
    for peer in peers(best, picture) {
        let Shown { peer, role, said, progress, unreachable } = peer;
        let number = |of: fn(&Sighting) -> u64| said.map(|said| of(said).to_string()).unwrap_or_default();
        table.row([
            peer.store_id.to_string(),
            peer.id.to_string(),
            role.to_owned(),
            said.map_or_else(|| unreachable.unwrap_or("missing").to_owned(), |said| state(said).to_owned()),
            number(|said| said.said.applied_index),
            number(|said| said.said.committed_index),
            number(|said| said.said.last_index),
            progress.map(|progress| progress.matched_index.to_string()).unwrap_or_default(),
            progress.map(|progress| progress_state(progress).to_owned()).unwrap_or_default(),
        ]);
    }
    out.push_str(&table.render());
    out
}

/// For programs.
pub(crate) fn json(region_id: u64, picture: &Picture) -> Value {
    let Some(best) = picture.best() else { return json!({ "id": region_id, "peers": [] }) };
    let region = &best.region;
    let epoch = region.region_epoch.unwrap_or_default();
    let size = picture.leader().and_then(size);
    let peers = peers(best, picture).into_iter().map(|Shown { peer, role, said, progress, unreachable }| {
        json!({
            "store_id": peer.store_id,
            "peer_id": peer.id,
            "member": role,
            "state": said.map(state),
            "unreachable": unreachable,
            "silent": unreachable,
            "term": said.map(|said| said.said.term),
            "applied_index": said.map(|said| said.said.applied_index),
            "committed_index": said.map(|said| said.said.committed_index),
            "last_index": said.map(|said| said.said.last_index),
            "matched_index": progress.map(|progress| progress.matched_index),
            "progress": progress.map(progress_state),
            "fed": progress.map(fed),
            "active": progress.map(|progress| progress.active),
        })
    });
    json!({
        "id": region_id,
        "start_key": bound(&region.start_key),
        "end_key": bound(&region.end_key),
        "epoch": { "version": epoch.version, "conf_version": epoch.conf_ver },
        "leader_store_id": picture.leader().map(|leader| leader.store),
        "approximate_bytes": size.map(|(bytes, _)| bytes),
        "approximate_records": size.map(|(_, records)| records),
        "peers": peers.collect::<Value>(),
    })
}

/// A bound as the user knows it. One that no user key encodes to is shown as the bytes that it is.
pub(crate) fn bound(encoded: &[u8]) -> String {
    if encoded.is_empty() {
        return KeyText::default().to_string();
    }
    match Key::decode_encoded(encoded) {
        Ok(key) => KeyText::from_bytes(key).to_string(),
        Err(_) => format!("encoded {}", KeyText::from_bytes(encoded)),
    }
}

/// Characters of a bound that a table has room for.
const SHORT_MAX: usize = 48;

/// The same for people's eyes: of a long one the beginning, and how long it is. JSON has it whole.
pub(crate) fn short_bound(encoded: &[u8], names: &Names) -> String {
    Key::decode_encoded(encoded).map_or_else(|_| shortened(bound(encoded)), |key| short_key(names.view(&key, false)))
}

/// The user keys at which a region begins and ends.
pub(crate) fn bounds(region: &metapb::Region) -> Vec<Vec<u8>> {
    [&region.start_key, &region.end_key].into_iter().filter_map(|bound| Key::decode_encoded(bound).ok()).collect()
}

/// A key, cut to what a table has room for, and the whole name of its space.
pub(crate) fn short_key(key: KeyView) -> String {
    KeyView { own: shortened(key.own), ..key }.line()
}

fn shortened(text: String) -> String {
    let count = text.chars().count();
    if count <= SHORT_MAX {
        return text;
    }
    let beginning: String = text.chars().take(SHORT_MAX - 16).collect();
    format!("{beginning}…({count} characters)")
}

/// Bytes and records of a region, about, if its leader has looked.
fn size(leader: &Sighting) -> Option<(u64, u64)> {
    let RegionOnStore { approximate_bytes, approximate_records, .. } = leader.said;
    Some((approximate_bytes?, approximate_records?))
}

/// Rounded up to a tenth: what is there is never shown as nothing.
fn mebibytes(bytes: u64) -> String {
    let tenths = bytes.saturating_mul(10).div_ceil(1 << 20);
    format!("{}.{} MiB", tenths / 10, tenths % 10)
}

struct Shown<'a> {
    peer: metapb::Peer,
    role: &'static str,
    said: Option<&'a Sighting>,
    progress: Option<&'a PeerProgress>,
    unreachable: Option<&'a str>,
}

/// The members, then peers that stores have without being members (any more).
fn peers<'a>(best: &'a Sighting, picture: &'a Picture) -> Vec<Shown<'a>> {
    let on = |store: u64| picture.sightings.iter().find(|sighting| sighting.store == store);
    let leader = picture.leader();
    let members = best.region.peers.iter().map(|peer| {
        let its = |progress: &&PeerProgress| progress.peer.is_some_and(|known| known.id == peer.id);
        Shown {
            peer: *peer,
            role: role(peer),
            said: on(peer.store_id).filter(|said| said.said.peer.is_some_and(|own| own.id == peer.id)),
            progress: leader.and_then(|leader| leader.said.progress.iter().find(its)),
            unreachable: picture.unreachable.get(&peer.store_id).map(String::as_str),
        }
    });
    let is_member = |own: metapb::Peer| best.region.peers.iter().any(|peer| peer.id == own.id);
    let strangers = picture.sightings.iter().filter_map(|said| {
        let peer = said.said.peer.filter(|own| !is_member(*own))?;
        Some(Shown { peer, role: "none", said: Some(said), progress: None, unreachable: None })
    });
    members.chain(strangers).collect()
}

fn role(peer: &metapb::Peer) -> &'static str {
    match peer.role() {
        PeerRole::Voter => "voter",
        PeerRole::Learner => "learner",
        PeerRole::IncomingVoter => "incoming voter",
        PeerRole::DemotingVoter => "demoting voter",
    }
}

fn state(said: &Sighting) -> &'static str {
    match said.said.role() {
        RaftRole::Leader => "leader",
        RaftRole::Follower => "follower",
        RaftRole::Candidate => "candidate",
    }
}

fn progress_state(progress: &PeerProgress) -> &'static str {
    match progress.state() {
        State::Probe => "probe",
        State::Replicate => "replicate",
        State::Snapshot => "snapshot",
    }
}

/// The same in its first words, for programs that compare them.
fn fed(progress: &PeerProgress) -> &'static str {
    match progress.state() {
        State::Replicate => "from the log",
        State::Snapshot => "by an image",
        State::Probe => "probed",
    }
}

#[cfg(test)]
mod tests {
    use nokv_proto::metapb::Region;

    use super::*;

    #[test]
    fn a_long_bound_is_shortened_for_people_and_whole_for_programs() {
        let encoded = |bytes| Key::encode("k".repeat(bytes).as_bytes()).into_encoded();
        assert_eq!(short_bound(&encoded(SHORT_MAX), &Names::default()), "k".repeat(SHORT_MAX));
        assert_eq!(short_bound(&encoded(65_536), &Names::default()), format!("{}…(65536 characters)", "k".repeat(32)));
        assert_eq!(bound(&encoded(65_536)).len(), 65_536);
    }

    #[test]
    fn a_regions_size_is_its_leaders_word() {
        let sighting = |store, role: RaftRole, approximate_bytes| Sighting {
            store,
            said: RegionOnStore {
                role: role.into(),
                approximate_bytes,
                approximate_records: approximate_bytes.map(|bytes| bytes / 100),
                ..Default::default()
            },
            region: Region { id: 7, ..Default::default() },
        };
        let picture = |known| Picture {
            sightings: vec![sighting(1, RaftRole::Follower, Some(5)), sighting(2, RaftRole::Leader, known)],
            ..Default::default()
        };
        let shown = json(7, &picture(Some(1_200_000)));
        assert_eq!((&shown["approximate_bytes"], &shown["approximate_records"]), (&json!(1_200_000), &json!(12_000)));
        assert!(text(7, &picture(Some(1_200_000)), &Names::default()).contains("about 1.2 MiB in 12000 records"));
        assert_eq!(json(7, &picture(None))["approximate_bytes"], Value::Null);
        assert!(text(7, &picture(None), &Names::default()).contains("size not known yet"));
    }
}
