//! Runs the scripts of `testscripts/`: each is one behaviour, race or mended fault of replication, with its full trace.
//! Regenerate on purpose with UPDATE_GOLDENFILES=1, and read what changed.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::time::Duration;

use futures_channel::oneshot::Receiver;
use goldenscript::{Command, Context, Runner};
use nokv_engine::{Cursor as _, Engine as _, KeyRange, ReadView as _, WriteBatch};
use nokv_proto::metapb::{PeerRole, Region};
use nokv_raftstore::message::StoreMessage;
use nokv_raftstore::records::Liveness;
use nokv_raftstore::{Config, MemberChange, MonotonicTime, RegionError, RegionExt, Role};
use nokv_transport::{PeerId, RegionId, StoreId};
use test_each_file::test_each_path;

use crate::cluster::Cluster;
use crate::lives;

test_each_path! { in "raftstore/testscripts" as scripts => run_script }

fn run_script(path: &std::path::Path) {
    goldenscript::run(&mut Script::default(), path).expect("the script's trace is as recorded");
}

/// A cluster, and what the script waits for.
#[derive(Default)]
struct Script {
    cluster: Option<Cluster>,
    writes: BTreeMap<String, Receiver<Result<(), RegionError>>>,
    reads: BTreeMap<String, Receiver<Result<u64, RegionError>>>,
}

impl Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let mut number = |key: &str, default: u64| -> Result<u64, Box<dyn Error>> {
            Ok(args.take_key(key).map(str::parse).transpose()?.unwrap_or(default))
        };
        let (store, region) = (number("store", 1)?, number("region", 1)?);
        let new = number("new", 0)?;
        let (to, keep, ms) = (number("to", 0)?, number("keep", 0)?, number("ms", 0)?);
        let (slack, term, lose) = (number("slack", 4096)?, number("term", 0)?, number("lose", 0)?);
        let (max, count, under_way) = (number("max", 65_536)?, number("count", 1)?, number("under-way", 256)?);
        let (hibernate, lag, bytes) = (number("hibernate", 0)?, number("lag", 0)?, number("slack-bytes", 8 << 20)?);
        let mut words = BTreeMap::new();
        while let Some((key, value)) = args.next_key() {
            words.insert(key.to_owned(), value.to_owned());
        }
        while let Some(word) = args.next_pos() {
            words.insert("name".to_owned(), word.to_owned());
        }
        args.reject_next()?;
        let word = |key: &str| words.get(key).cloned().unwrap_or_default();
        match command.name.as_str() {
            "cluster" => {
                let bounds = [slack, bytes, max, under_way, hibernate, lag];
                self.begin(if to == 0 { 3 } else { to }, words.get("split"), bounds);
                Ok(String::new())
            }
            "elect" => Ok(format!("store {} leads region {region}\n", self.cluster().elect(region))),
            "campaign" | "await-first" => self.first_leader(command.name == "campaign", store, region),
            "run" => {
                self.cluster().run(Duration::from_millis(ms));
                self.outcomes()
            }
            "stabilize" => {
                self.cluster().stabilize();
                self.outcomes()
            }
            "put" => self.put(store, region, term, &word("name"), &word("value")),
            "split" => self.split(store, region, new, &word("name")),
            "regions" => self.regions(),
            "oversized" => self.oversized(store, region),
            "get" => Ok(match self.cluster().node(store).value(word("name").as_bytes()) {
                Some(value) => format!("{}\n", String::from_utf8_lossy(&value)),
                None => "none\n".to_owned(),
            }),
            "view" => self.view(store, region),
            "read" => self.read(store, region, ms, &word("name")),
            "replica-read" => self.replica_read(store, region, to),
            "partition" | "mend" | "isolate" | "heal" => {
                self.link(command.name.as_str(), store, to);
                Ok(String::new())
            }
            "crash" => self.crash(store, keep, lose),
            "start" => {
                self.cluster().start(store);
                Ok(String::new())
            }
            "hold" | "let-go" => {
                self.cluster().node(store).held = command.name == "hold";
                Ok(String::new())
            }
            "transfer" => self.transfer(store, region, (to != 0).then_some(StoreId(to))),
            "pause-before" => self.pause_before(store, &word("name")),
            "status" => self.status(region),
            "log" => self.log(region),
            name => self.run_on_replicas(name, store, region, to, count, &words),
        }
    }
}

impl Script {
    /// A cluster of `stores` stores, with two regions if there is a key to split at, else with one.
    /// The log may keep `slack` applied entries, of `bytes` in all, and have `max`, of which some may be under way;
    /// regions hibernate after `hibernate` ticks, if not 0. Followers may lag by `lag` ms.
    fn begin(&mut self, stores: u64, split: Option<&String>, [slack, bytes, max, under_way, hibernate, lag]: [u64; 6]) {
        let config = Config {
            seed: 7,
            snapshot_chunk_bytes: 64,
            log_entries_slack: slack,
            log_bytes_slack: bytes,
            log_entries_max: max,
            entries_under_way_max: under_way,
            hibernate_after_ticks: usize::try_from(hibernate).unwrap_or(usize::MAX),
            follower_lag_max: Duration::from_millis(lag),
            defer_batch_size_min: 1,
            ..Config::default()
        };
        let splits: Vec<&[u8]> = split.into_iter().map(String::as_bytes).collect();
        self.cluster = Some(Cluster::new(stores, &splits, config));
    }

    /// Whether `store` is the one to lead a new region first, or waits for another.
    fn first_leader(&mut self, itself: bool, store: u64, region: u64) -> Result<String, Box<dyn Error>> {
        let (store, region) = (&mut self.cluster().node(store).parts.store, RegionId(region));
        if itself {
            store.campaign_first(region)?;
        } else {
            store.await_first_leader(region);
        }
        Ok(String::new())
    }

    fn cluster(&mut self) -> &mut Cluster {
        self.cluster.as_mut().expect("the script begins with `cluster`")
    }

    fn put(&mut self, store: u64, region: u64, term: u64, key: &str, value: &str) -> Result<String, Box<dyn Error>> {
        let node = self.cluster().node(store);
        let result = if term == 0 {
            node.put(region, key.as_bytes(), value.as_bytes())
        } else {
            let mut batch = WriteBatch::new();
            batch.put(nokv_engine::Cf::Raw, key.as_bytes(), value.as_bytes());
            let epoch = node.state(region).region.epoch();
            node.propose(region, term, epoch, batch)
        };
        self.writes.insert(format!("put {key}={value} at {store}"), result);
        self.outcomes()
    }

    fn split(&mut self, store: u64, region: u64, new: u64, key: &str) -> Result<String, Box<dyn Error>> {
        let result = self.cluster().node(store).split(region, new, key.as_bytes());
        self.writes.insert(format!("split {region} at {key}"), result);
        self.outcomes()
    }

    fn regions(&mut self) -> Result<String, Box<dyn Error>> {
        let mut out = String::new();
        for node in self.cluster().up() {
            let regions = node.handle.regions().into_iter().map(|status| {
                let region = &status.state.region;
                let leads = if status.state.role == Role::Leader { "*" } else { "" };
                let key = |key: &[u8]| String::from_utf8_lossy(key).into_owned();
                let epoch = region.epoch();
                let members = if epoch.conf_ver == 1 { String::new() } else { members(region) };
                let range = format!("[{},{})", key(&region.start_key), key(&region.end_key));
                format!("{}{leads}{range} v{}{members}", region.id, epoch.version)
            });
            writeln!(out, "store {}: {}", node.store, regions.collect::<Vec<_>>().join(" "))?;
        }
        Ok(out)
    }

    /// Writes `count` keys, each waited for.
    fn fill(&mut self, store: u64, region: u64, count: u64, prefix: &str) -> Result<String, Box<dyn Error>> {
        for number in 0..count {
            let key = format!("{prefix}{number:03}");
            self.cluster().node(store).put(region, key.as_bytes(), b"some value").try_recv()?;
            self.cluster().run(Duration::from_millis(5));
        }
        let last = format!("{prefix}{:03}", count - 1);
        let arrived = self.cluster().node(store).value(last.as_bytes()).is_some();
        Ok(if arrived { String::new() } else { "not all was written\n".to_owned() })
    }

    /// Commands about snapshots and members.
    fn run_on_replicas(
        &mut self,
        name: &str,
        store: u64,
        region: u64,
        to: u64,
        count: u64,
        words: &BTreeMap<String, String>,
    ) -> Result<String, Box<dyn Error>> {
        match name {
            "join" => {
                self.cluster().join(store);
                Ok(String::new())
            }
            "merge" => {
                let result = self.cluster().node(store).merge(region, to);
                self.writes.insert(format!("merge {region} into {to}"), result);
                self.cluster().stabilize();
                self.outcomes()
            }
            "snapshots" => Ok(format!("{} snapshots begun\n", self.cluster().node(store).snapshots_begun)),
            "await-snapshot" => self.await_snapshot(store),
            "fill" => self.fill(store, region, count, words.get("name").map_or("", String::as_str)),
            "members" => self.members(store, region, words),
            "same" => self.same(region),
            "flip-snapshots" => {
                self.cluster().node(store).flips_snapshots = to == 1;
                Ok(String::new())
            }
            "late-reports" => {
                let reports = self.cluster().node(store).late_reports.take().unwrap_or_default();
                self.cluster().node(store).late_reports = (to == 1).then(Vec::new);
                self.cluster().node(store).report(reports)?;
                Ok(String::new())
            }
            "imports" => Ok(format!("{:?}\n", self.cluster().node(store).engine.imports()?)),
            "records" => self.records(store, region),
            "log-on-disk" => Ok(match self.cluster().bounds_on_disk(store, region) {
                Some((first, last)) => format!("entries {first} to {last}\n"),
                None => "no entries\n".to_owned(),
            }),
            "safe-point" => self.safe_point(store, region, to),
            "safe-points" => self.safe_points(),
            _ => Err(format!("unknown command {name}").into()),
        }
    }

    /// Raises the safe point in a region's log.
    fn safe_point(&mut self, store: u64, region: u64, to: u64) -> Result<String, Box<dyn Error>> {
        let result = self.cluster().node(store).raise_safe_point(region, to);
        self.writes.insert(format!("safe point {to} in region {region} at {store}"), result);
        self.outcomes()
    }

    fn safe_points(&mut self) -> Result<String, Box<dyn Error>> {
        let shown = self.cluster().up().map(|node| format!("store {}: {}", node.store, node.handle.safe_point()));
        Ok(shown.collect::<Vec<_>>().join(", ") + "\n")
    }

    /// Runs until the store begins to send a snapshot.
    fn await_snapshot(&mut self, store: u64) -> Result<String, Box<dyn Error>> {
        let before = self.cluster().node(store).snapshots_begun;
        for _ in 0..5_000 {
            self.cluster().run(Duration::from_millis(1));
            if self.cluster().node(store).snapshots_begun > before {
                return self.outcomes();
            }
        }
        Err("no snapshot is sent within five seconds".into())
    }

    fn members(&mut self, store: u64, region: u64, words: &BTreeMap<String, String>) -> Result<String, Box<dyn Error>> {
        // The id of a peer is region * 10 + store, and a second digit for those that come again: 3.2 is 1032.
        let parse = |text: &str| -> Result<(StoreId, PeerId), Box<dyn Error>> {
            let (store, again) = text.split_once('.').unwrap_or((text, "0"));
            let (store, again): (u64, u64) = (store.parse()?, again.parse()?);
            Ok((StoreId(store), PeerId(if again == 0 { region * 10 + store } else { 1000 + store * 10 + again })))
        };
        let mut changes = Vec::new();
        for (what, text) in words {
            if what == "name" || what == "forced" {
                continue;
            }
            let (store, peer) = parse(text)?;
            changes.push(match what.as_str() {
                "learner" => MemberChange::AddLearner { store, peer },
                "voter" => MemberChange::AddVoter { store, peer },
                "demote" => MemberChange::Demote(peer),
                "remove" => MemberChange::Remove(peer),
                _ => return Err(format!("unknown change {what}").into()),
            });
        }
        let forced = words.contains_key("forced");
        let result = self.cluster().node(store).change_members(region, changes, forced);
        let shown: Vec<String> =
            words.iter().filter(|(what, _)| *what != "forced").map(|(what, of)| format!("{what} {of}")).collect();
        self.writes.insert(format!("members {region}: {}", shown.join(", ")), result);
        self.cluster().stabilize();
        self.outcomes()
    }

    /// Whether all replicas hold the same bytes at the same index.
    fn same(&mut self, region: u64) -> Result<String, Box<dyn Error>> {
        let digests: Vec<_> = self.cluster().up().filter_map(|node| Some((node.store, node.digest(region)?))).collect();
        let first = digests.first().map(|(_, digest)| *digest);
        let stores: Vec<String> = digests.iter().map(|(store, _)| store.to_string()).collect();
        let same = digests.iter().all(|(_, digest)| Some(*digest) == first);
        let records = first.map_or(0, |digest| digest.records);
        Ok(if same {
            format!("stores {} hold the same {records} records\n", stores.join(", "))
        } else {
            format!("different: {digests:?}\n")
        })
    }

    /// A region on a store's disk: its record's kind, and records within all ranges.
    fn records(&mut self, store: u64, region: u64) -> Result<String, Box<dyn Error>> {
        let engine = &self.cluster().node(store).engine;
        let kept = nokv_raftstore::load_regions(engine)?;
        let kind = kept.get(&RegionId(region)).map(|record| match &record.liveness {
            Liveness::Normal => "normal",
            Liveness::Tombstone => "tombstone",
            Liveness::Applying(_) => "applying",
            Liveness::Removing => "removing",
            Liveness::Merging(_) => "merging",
            Liveness::Merged(_) => "merged",
        });
        let view = engine.view();
        let mut cursor = view.cursor(nokv_engine::Cf::Raw, KeyRange::ALL)?;
        cursor.seek_to_first()?;
        let mut count = 0;
        while cursor.key().is_some() {
            count += 1;
            cursor.next()?;
        }
        Ok(format!("{}, {count} records in the engine\n", kind.unwrap_or("unknown")))
    }

    fn oversized(&mut self, store: u64, region: u64) -> Result<String, Box<dyn Error>> {
        let result = self.cluster().node(store).put(region, b"large", &vec![0; 9 << 20]);
        self.writes.insert("put large".to_owned(), result);
        self.cluster().stabilize();
        self.outcomes()
    }

    /// Keeps `keep` of the unsynced writes, or all but the last `lose` of them.
    fn crash(&mut self, store: u64, keep: u64, lose: u64) -> Result<String, Box<dyn Error>> {
        let kept = if lose == 0 { keep } else { self.cluster().unsynced(store).saturating_sub(lose) };
        self.cluster().crash(store, usize::try_from(kept)?);
        self.outcomes()
    }

    fn transfer(&mut self, store: u64, region: u64, to: Option<StoreId>) -> Result<String, Box<dyn Error>> {
        let (done, _result) = futures_channel::oneshot::channel();
        self.cluster().node(store).send(StoreMessage::TransferLeader { region: RegionId(region), to, done });
        self.cluster().stabilize();
        self.outcomes()
    }

    fn view(&mut self, store: u64, region: u64) -> Result<String, Box<dyn Error>> {
        Ok(match self.cluster().node(store).lease_view(region) {
            Some(Ok(view)) => format!("view under the lease, term {}\n", view.term),
            Some(Err(error)) => format!("{error}\n"),
            None => "must ask the quorum\n".to_owned(),
        })
    }

    fn read(&mut self, store: u64, region: u64, ms: u64, name: &str) -> Result<String, Box<dyn Error>> {
        let timeout = Duration::from_millis(if ms == 0 { 5_000 } else { ms });
        let deadline = nokv_raftstore::Clock::now(self.cluster().clock.as_ref()) + timeout;
        let result = self.cluster().node(store).quorum_read(region, deadline);
        self.reads.insert(format!("read {name}"), result);
        self.outcomes()
    }

    /// Asks the leader at `store` for its read index, and runs until the replica at `to` has applied as much.
    fn replica_read(&mut self, store: u64, region: u64, to: u64) -> Result<String, Box<dyn Error>> {
        let index = self.cluster().node(store).read_index(region)??;
        let context = nokv_raftstore::RequestContext { region_id: RegionId(region), ..Default::default() };
        for ms in 0..1_000 {
            if self.cluster().node(to).handle.replica_view(&context, index)?.is_some() {
                return Ok(format!("store {to} shows entry {index} after {ms} ms\n"));
            }
            self.cluster().run(Duration::from_millis(1));
        }
        Err(format!("store {to} does not show entry {index} within a second").into())
    }

    fn link(&mut self, what: &str, store: u64, to: u64) {
        let network = self.cluster().network.clone();
        match what {
            "partition" => network.partition(StoreId(store), StoreId(to)),
            "mend" => network.mend(StoreId(store), StoreId(to)),
            "heal" => network.heal(),
            _ => {
                for other in (1..=5).filter(|other| *other != store) {
                    network.partition(StoreId(store), StoreId(other));
                    network.partition(StoreId(other), StoreId(store));
                }
            }
        }
    }

    /// Runs a loop iteration by hand and stops before the named step, where a `crash` may follow.
    fn pause_before(&mut self, store: u64, step: &str) -> Result<String, Box<dyn Error>> {
        let node = self.cluster().node(store);
        node.take_in()?;
        let mut batch = node.collect()?;
        // An apply loop may also be slow: what is stopped before it applies has not applied anything.
        let first = std::mem::take(&mut batch.apply_first);
        let mut reports = if step == "apply" { Vec::new() } else { node.apply(first)? };
        if step == "write" {
            return self.outcomes();
        }
        node.write(&batch)?;
        if step == "finish" {
            return self.outcomes();
        }
        let tasks = node.finish(&mut batch);
        if step == "apply" {
            return self.outcomes();
        }
        reports.extend(node.apply(tasks)?);
        node.report(reports)?;
        self.outcomes()
    }

    /// Outcomes of the script's requests since it last looked.
    fn outcomes(&mut self) -> Result<String, Box<dyn Error>> {
        let mut out = String::new();
        let mut show = |name: &str, outcome: Option<Result<String, RegionError>>| match outcome {
            None => writeln!(out, "{name}: no answer, its node is gone"),
            Some(Ok(text)) => writeln!(out, "{name}: ok{text}"),
            Some(Err(error)) => writeln!(out, "{name}: {error}"),
        };
        let mut failed = Ok(());
        self.writes.retain(|name, result| match result.try_recv() {
            Ok(None) => true,
            outcome => {
                failed = show(name, outcome.ok().flatten().map(|result| result.map(|()| String::new())));
                false
            }
        });
        self.reads.retain(|name, result| match result.try_recv() {
            Ok(None) => true,
            outcome => {
                failed = show(name, outcome.ok().flatten().map(|result| result.map(|term| format!(", term {term}"))));
                false
            }
        });
        failed?;
        Ok(out)
    }

    fn status(&mut self, region: u64) -> Result<String, Box<dyn Error>> {
        let mut out = String::new();
        for node in self.cluster().up() {
            let Some(status) = node.find(region) else {
                writeln!(out, "store {}: none", node.store)?;
                continue;
            };
            let role = match status.state.role {
                Role::Leader => "leads",
                Role::Follower => "follows",
                Role::Candidate => "campaigns",
            };
            let leader = status.state.leader.map_or("nobody".to_owned(), |peer| peer.store_id.to_string());
            writeln!(
                out,
                "store {}: {role} term={} leader={leader} applied={} committed={} last={} lease={}{}",
                node.store,
                status.state.term,
                status.applied_index,
                status.committed_index,
                status.last_index,
                if status.lease_ms == 0 { "none" } else { "held" },
                if status.is_hibernated { ", hibernated" } else { "" },
            )?;
        }
        Ok(out)
    }

    fn log(&mut self, region: u64) -> Result<String, Box<dyn Error>> {
        let mut out = String::new();
        for node in self.cluster().up() {
            let peer = node.parts.store.peers().find(|peer| peer.region_id() == RegionId(region));
            let Some(status) = node.find(region) else { continue };
            let (first, now) = (peer.map(|peer| peer.first_index()), status.last_index);
            let on_disk = node.log.bounds(region)?.map_or(0, |(first, _)| first);
            writeln!(out, "store {}: log from {} to {now}, on disk from {on_disk}", node.store, first.unwrap_or(0))?;
        }
        Ok(out)
    }
}

/// The members of a region whose members were changed.
fn members(region: &Region) -> String {
    let shown = region.peers.iter().map(|peer| {
        let role = match peer.role() {
            PeerRole::Voter => "",
            PeerRole::Learner => "(learner)",
            PeerRole::IncomingVoter => "(incoming)",
            PeerRole::DemotingVoter => "(demoting)",
        };
        format!("{}{role}", peer.id)
    });
    format!(" c{} {}", region.epoch().conf_ver, shown.collect::<Vec<_>>().join(" "))
}

#[test]
fn time_never_runs_for_a_stopped_store() {
    let mut cluster = Cluster::new(1, &[], Config::default());
    let before = cluster.node(1).parts.store.next_tick();
    cluster.node(1).parts.store.tick(MonotonicTime(before.0 + 60_000_000_000));
    let after = cluster.node(1).parts.store.next_tick();
    assert!(after.0 > before.0 + 60_000_000_000, "one tick, and the next one is in the future");
}

/// Seeds that once failed, and what was wrong.
const SEEDS_MENDED: [(u64, &str); 3] = [
    (3, "a removed peer made a member that was only behind believe that it was removed as well"),
    (1_001, "a source went although its target was still to be created here, by the split of a third region"),
    (1_004, "snapshots that nobody needed any more held all places for a minute"),
];

/// Seeds to live, by default so many; more if NOKV_LIVES says so.
fn seeds(default: u64) -> std::ops::Range<u64> {
    match std::env::var("NOKV_LIVES").ok().and_then(|text| text.parse::<u64>().ok()) {
        Some(count) => 1_000..1_000 + count,
        None => 0..default,
    }
}

#[test]
fn whoever_dies_in_the_night_every_region_has_a_leader_again() {
    let hibernated: usize =
        seeds(16).map(|seed| lives::hibernate::run(seed).unwrap_or_else(|error| panic!("{error}"))).sum();
    assert!(hibernated > 0, "nobody ever hibernated");
}

/// Logs may be on a drive of their own, which a crash leaves further than the data.
#[test]
fn a_log_that_a_crash_left_without_its_data_is_nobodys() {
    let mut cluster = Cluster::new(3, &[], Config::default());
    cluster.join(4);
    let leader = cluster.elect(1);
    let mut left = nokv_engine::LogBatch::default();
    let entry = nokv_engine::LogEntry { index: 7, encoded: bytes::Bytes::new() };
    left.ops.push(nokv_engine::LogOp::Append { group: 1, entries: vec![entry], stale_last: 6 });
    cluster.node(4).log.write(&left, true).unwrap();
    let learner = MemberChange::AddLearner { store: StoreId(4), peer: PeerId(14) };
    drop(cluster.node(leader).change_members(1, vec![learner], false));
    cluster.run(Duration::from_secs(2));
    assert!(cluster.node(4).find(1).is_none(), "it waits for whatever brings the data back");
}

#[test]
fn where_very_many_are_active_quiet_regions_hibernate_sooner() {
    let hibernated_after_a_while = |active_max| {
        let config = Config { hibernate_after_ticks: 100, active_max, ..Config::default() };
        let mut cluster = Cluster::new(3, &[b"c", b"f", b"i"], config);
        cluster.run(Duration::from_secs(8));
        cluster.up().flat_map(|node| node.handle.regions()).filter(|status| status.is_hibernated).count()
    };
    assert_eq!((hibernated_after_a_while(1_000), hibernated_after_a_while(1)), (0, 12));
}

#[test]
fn random_lives_lose_nothing() {
    let seeds = seeds(24);
    let mut tally = lives::Tally::default();
    for (seed, mended) in SEEDS_MENDED.into_iter().chain(seeds.map(|seed| (seed, ""))) {
        tally += lives::live(seed).unwrap_or_else(|error| panic!("{error}\n{mended}"));
    }
    println!("{tally:?}");
    let all = [tally.splits, tally.merges, tally.rolled_back, tally.members];
    assert!(all.iter().all(|count| *count > 0), "some change never happened: {tally:?}");
}

/// A script that stays as it is whatever the code does shows nothing: these failpoints change these traces.
#[cfg(feature = "failpoints")]
#[test]
fn failpoints_are_seen() {
    use nokv_engine::failpoint;

    let seen_by = [
        (failpoint::KEEP_LEASE_THROUGH_SPLIT, "split/the_parents_lease_says_nothing_about_the_new_range"),
        (failpoint::READ_BEFORE_OWN_TERM, "read/a_new_leader_has_no_lease_before_it_has_applied"),
        (failpoint::RESTORE_WITHOUT_RECORD, "snapshot/a_crash_at_any_step_of_applying_a_snapshot"),
        (failpoint::SERVE_FROZEN_REGION, "merge/a_crash_of_all_behind_the_freezing_goes_on"),
        (failpoint::WRITE_TO_FROZEN_REGION, "merge/merge_against_split_of_the_source"),
        (failpoint::FORGET_COMMIT_BEHIND_CONF_CHANGE, "members/members_change_twice_while_a_follower_stands_still"),
        (failpoint::SEND_CONF_CHANGE_BEFORE_DURABLE, "members/a_follower_remembers_that_members_changed"),
        (failpoint::SEND_CONF_CHANGE_BEFORE_DURABLE, "members/the_last_member_needs_no_vote_of_a_removed_one"),
    ];
    for (name, script) in seen_by {
        let recorded = std::fs::read_to_string(format!("testscripts/{script}")).expect("the script is there");
        failpoint::set(Some(name));
        let trace = std::panic::catch_unwind(|| goldenscript::generate(&mut Script::default(), &recorded));
        failpoint::set(None);
        assert!(trace.is_err() || trace.is_ok_and(|it| it.is_ok_and(|it| it != recorded)), "{script}: {name}");
    }
}
