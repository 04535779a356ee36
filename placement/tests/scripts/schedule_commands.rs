//! Commands of scripts that make the scheduler decide: heartbeats, ticks, and the steps of operators. `cluster` makes
//! many stores at once; `work` executes steps as real leaders would, until nothing is left to do.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use bytes::Bytes;
use nokv_engine::{Engine as _, WriteBatch};
use nokv_placement::regions::{DownPeer, Flow, Report};
use nokv_placement::schedule::{CpuReport, NextStep, OperatorStep, StoreReport};
use nokv_placement::state::{Command, Reply, Settings};
use nokv_proto::metapb::{Peer, PeerRole, Region, Store};
use nokv_raftstore::{PeerId, RegionId, StoreId};

use crate::scripts::arguments::Arguments;
use crate::scripts::{Output, World, show};

const MIB: u64 = 1 << 20;
/// Peer ids that scripts see given to new peers.
const NEW_PEERS_FROM: u64 = 900;

impl World {
    pub fn run_on_schedule(&mut self, name: &str, arguments: &mut Arguments) -> Option<Output> {
        Some(match name {
            "cluster" => self.cluster(arguments),
            "many" => self.many(arguments),
            "set" => self.set(arguments),
            "heard" => self.heard(arguments),
            "beat" => self.beat(arguments),
            "tick" => self.tick(arguments),
            "resume" => Ok(self.resume().iter().map(show_step).collect()),
            "rush" => self.rush(),
            "work" => self.work(arguments),
            "scatter" => self.scatter(arguments),
            "split" => self.split(arguments),
            "pause" => self.pause(arguments),
            "blocked" => Ok(self.blocked()),
            "operators" => Ok(self.scheduler.operators().map(|it| format!("{it}\n")).collect()),
            "ended" => Ok(self.ended()),
            "loads" => Ok(self.loads()),
            "conditions" => Ok(self.conditions()),
            _ => return None,
        })
    }

    /// A cluster of `stores` stores that all send heartbeats; `zones` of them share a label each.
    fn cluster(&mut self, arguments: &mut Arguments) -> Output {
        let (stores, zones): (u64, u64) = (arguments.number("stores")?, arguments.number("zones")?);
        let store = |id: u64| Store {
            id,
            address: format!("store-{id}:1"),
            labels: (zones != 0)
                .then(|| nokv_proto::metapb::StoreLabel { key: "zone".into(), value: format!("z{}", id % zones) })
                .into_iter()
                .collect(),
            ..Store::default()
        };
        self.quietly(Command::Initialize { cluster_id: 7 })?;
        self.quietly(Command::Bootstrap { store: store(1), region: None })?;
        for id in 1..=stores {
            self.quietly(Command::PutStore { store: store(id), directory: id })?;
        }
        let first = self.state.regions().iter().map(|info| info.id()).next();
        assert_eq!(first, Some(RegionId(2)));
        self.all_heard();
        Ok(String::new())
    }

    /// `regions` regions of one size that have all their peers on the first stores; the leaders take turns unless one
    /// store has them all.
    fn many(&mut self, arguments: &mut Arguments) -> Output {
        let (regions, stores): (u64, u64) = (arguments.number("regions")?, arguments.number("stores")?);
        let (size, leads): (u64, u64) = (arguments.number("size")?, arguments.number("leader")?);
        let key = |at: u64| if at == 0 || at == regions { Vec::new() } else { format!("k{at:04}").into_bytes() };
        for at in 0..regions {
            let id = 10_000 + at * 10;
            let peers: Vec<Peer> =
                (1..=stores).map(|store_id| Peer { id: id + store_id, store_id, ..Peer::default() }).collect();
            let leader_store = if leads == 0 { at % stores + 1 } else { leads };
            let leader = peers.iter().find(|peer| peer.store_id == leader_store).copied();
            let region = Region {
                id,
                start_key: key(at).into(),
                end_key: key(at + 1).into(),
                region_epoch: Some(nokv_proto::metapb::RegionEpoch { conf_ver: 1, version: 2 }),
                peers,
                ..Region::default()
            };
            let report = Report { region: region.into(), leader, size_bytes: size * MIB, ..Report::default() };
            self.quietly(Command::Report(Box::new(report)))?;
        }
        Ok(String::new())
    }

    fn quietly(&mut self, command: Command) -> Result<Reply, Box<dyn std::error::Error>> {
        let mut batch = WriteBatch::new();
        let reply = self.state.decide(command, self.now_ms, &mut batch)?;
        self.engine.write(&batch, false)?;
        Ok(reply)
    }

    fn all_heard(&mut self) {
        let stores: Vec<StoreId> = self.state.stores().map(|record| record.id()).collect();
        for store in stores.into_iter().filter(|store| !self.mute.contains(store)) {
            let (report, _) = self.scheduler.last_word(store, self.now_ms).unwrap_or_default();
            self.scheduler.on_store(store, report, self.now_ms);
        }
    }

    fn set(&mut self, arguments: &mut Arguments) -> Output {
        let mut settings = self.state.settings().clone();
        let labels = arguments.list("labels");
        if !labels.is_empty() {
            settings.location_labels = labels;
        }
        let mut number = |key: &str, now: u64| -> Result<u64, Box<dyn std::error::Error>> {
            if arguments.has(key) { arguments.number(key) } else { Ok(now) }
        };
        settings.replicas = u32::try_from(number("replicas", settings.replicas.into())?)?;
        settings.moves_per_store = u32::try_from(number("moves", settings.moves_per_store.into())?)?;
        settings.hot_bytes_min = number("hot", settings.hot_bytes_min)?;
        settings.merge_bytes_max = number("merge", settings.merge_bytes_max / MIB)? * MIB;
        settings.balance_paused = number("paused", settings.balance_paused.into())? != 0;
        settings.tolerance_permille = u32::try_from(number("tolerance", settings.tolerance_permille.into())?)?;
        self.decide(Command::PutSettings(Settings { ..settings })).map(|text| text.replace("  put settings\n", ""))
    }

    /// Heartbeats of stores: of all that are not mute, or of one with its report.
    fn heard(&mut self, arguments: &mut Arguments) -> Output {
        if arguments.flag("all") {
            self.all_heard();
            return Ok(String::new());
        }
        let store = StoreId(arguments.word()?);
        if arguments.flag("mute") {
            self.mute.insert(store);
            return Ok(String::new());
        }
        self.mute.remove(&store);
        let report = StoreReport {
            capacity_bytes: arguments.number("capacity")?,
            available_bytes: arguments.number("free")?,
            peers: arguments.number("peers")?,
            busy: arguments.flag("busy"),
            stopping: arguments.flag("stopping"),
            slow_score: arguments.number("slow")?,
        };
        self.scheduler.on_store(store, report, self.now_ms);
        let has_cpu = arguments.has("thread");
        let cpu = CpuReport::new(arguments.number("thread")?, arguments.number("idle")?);
        self.scheduler.on_store_cpu(store, has_cpu.then_some(cpu));
        self.scheduler.on_store_flow(store, Flow { write_bytes: arguments.number("write")?, ..Flow::default() });
        Ok(String::new())
    }

    /// Heartbeat of a region's leader; shows its next step.
    fn beat(&mut self, arguments: &mut Arguments) -> Output {
        let pending = arguments.list("pending").iter().map(|id| id.parse().map(PeerId)).collect::<Result<_, _>>()?;
        let down = arguments.list("down").iter().map(|id| id.parse()).collect::<Result<Vec<u64>, _>>()?;
        let down = down.into_iter().map(|id| DownPeer { peer: PeerId(id), seconds: 60 }).collect();
        let flow = Flow {
            write_bytes: arguments.number("write")?,
            records: arguments.number("records")?,
            read_bytes: arguments.number("read")?,
            lookups: arguments.number("lookups")?,
        };
        let keys = arguments.number("keys")?;
        let report = Report { pending, down, flow, keys, ..self.report_of(arguments)? };
        let id = RegionId(report.region.id);
        if let Err(refusal) = self.quietly(Command::Report(Box::new(report))) {
            return Ok(format!("refused: {refusal}\n"));
        }
        let next = self.hear(id);
        let Some(next) = next else { return Ok("nothing to do\n".to_owned()) };
        let demoted = self.scheduler.demoted_by(&self.state, &next);
        let demotion = demoted.map(|peer| format!(", demote {}@{}", peer.id, peer.store_id)).unwrap_or_default();
        Ok(format!("{}{demotion}\n", show_step(&next).trim_end()))
    }

    fn pause(&mut self, arguments: &mut Arguments) -> Output {
        let (region, seconds): (_, u64) = (RegionId(arguments.word()?), arguments.number("seconds")?);
        Ok(format!(
            "paused for {} ms\n",
            self.scheduler.pause_region(&self.state, region, seconds * 1_000, self.now_ms)
        ))
    }

    /// The stores whose removal is blocked.
    fn blocked(&self) -> String {
        let stores = self.state.stores().map(|record| record.id());
        let blocked = stores.filter(|store| self.scheduler.is_removal_blocked(&self.state, *store, self.now_ms));
        format!("blocked: {:?}\n", Vec::from_iter(blocked.map(|store| store.0)))
    }

    fn hear(&mut self, id: RegionId) -> Option<NextStep> {
        let next = &mut self.next_peer;
        self.scheduler.on_region(&self.state, id, self.now_ms, &mut || {
            *next = (*next).max(NEW_PEERS_FROM) + 1;
            Some(PeerId(*next))
        })
    }

    /// Ticks, and shows the decisions.
    fn tick(&mut self, arguments: &mut Arguments) -> Output {
        let without_ids = arguments.flag("without-ids");
        let before: Vec<RegionId> = self.scheduler.operators().map(|it| it.region).collect();
        let next = &mut self.next_peer;
        let tick = self.scheduler.tick(&self.state, self.now_ms, &mut || {
            *next = (*next).max(NEW_PEERS_FROM) + 1;
            (!without_ids).then_some(PeerId(*next))
        });
        let mut text = String::new();
        for operator in self.scheduler.operators().filter(|it| !before.contains(&it.region)) {
            writeln!(text, "{operator}")?;
        }
        for command in tick.commands {
            writeln!(text, "{command:?}: {}", show::reply(&Ok(self.quietly(command.clone())?)).trim_end())?;
        }
        Ok(text)
    }

    /// Request to scatter regions: `scatter GROUP ID…`.
    fn scatter(&mut self, arguments: &mut Arguments) -> Output {
        let group: String = arguments.word()?;
        let next = &mut self.next_peer;
        let mut text = String::new();
        for id in arguments.list("regions") {
            let id = RegionId(id.parse()?);
            let asked = self.scheduler.scatter(&self.state, id, &group, self.now_ms, &mut || {
                *next = (*next).max(NEW_PEERS_FROM) + 1;
                Some(PeerId(*next))
            });
            match (asked, self.scheduler.operator(id)) {
                (Err(why), _) => writeln!(text, "region {id}: {why}")?,
                (Ok(()), Some(operator)) => writeln!(text, "{operator}")?,
                (Ok(()), None) => writeln!(text, "region {id} is where it should be")?,
            }
        }
        Ok(text)
    }

    /// Request to split a region: `split ID keys=…`.
    fn split(&mut self, arguments: &mut Arguments) -> Output {
        let id = RegionId(arguments.word()?);
        let keys = arguments.list("keys").into_iter().map(|key| key.into_bytes().into()).collect();
        Ok(match self.scheduler.split(&self.state, id, keys, self.now_ms) {
            Ok(_) => self.scheduler.operator(id).map(|it| format!("{it}\n")).unwrap_or_default(),
            Err(why) => format!("region {id}: {why}\n"),
        })
    }

    /// Ticks and executes every step at once, up to `ticks` times or until a tick decides nothing.
    fn work(&mut self, arguments: &mut Arguments) -> Output {
        let ticks: u64 = arguments.number("ticks")?;
        let mut done: BTreeMap<String, usize> = BTreeMap::new();
        for _ in 0..ticks {
            self.now_ms += 10_000;
            self.all_heard();
            self.tick(&mut Arguments::none())?;
            let busy: Vec<RegionId> = self.scheduler.operators().map(|it| it.region).collect();
            for id in busy {
                for _ in 0..8 {
                    let Some(next) = self.hear(id) else { break };
                    *done.entry(kind_of(&next.step).to_owned()).or_default() += 1;
                    if !self.execute(&next)? {
                        break;
                    }
                }
            }
        }
        Ok(done.iter().map(|(what, count)| format!("{count} times: {what}\n")).collect())
    }

    fn resume(&mut self) -> Vec<NextStep> {
        let next = &mut self.next_peer;
        self.scheduler.resume(&self.state, self.now_ms, &mut || {
            *next = (*next).max(NEW_PEERS_FROM) + 1;
            Some(PeerId(*next))
        })
    }

    /// Executes operators until none is left. No time passes, there is no tick, and only their regions are heard of.
    fn rush(&mut self) -> Output {
        let mut done: BTreeMap<String, usize> = BTreeMap::new();
        let mut at_once = 0;
        loop {
            let busy: Vec<RegionId> = self.scheduler.operators().map(|it| it.region).collect();
            if busy.is_empty() {
                let done: String = done.iter().map(|(what, count)| format!("{count} times: {what}\n")).collect();
                return Ok(format!("{done}at most {at_once} operators at once\n"));
            }
            at_once = at_once.max(busy.len());
            for id in busy {
                if let Some(next) = self.hear(id) {
                    *done.entry(kind_of(&next.step).to_owned()).or_default() += 1;
                    self.execute(&next)?;
                }
                self.resume();
            }
        }
    }

    /// Executes a step as a region's leader would, and reports. Returns true if the region is still there.
    fn execute(&mut self, next: &NextStep) -> Result<bool, Box<dyn std::error::Error>> {
        let info = self.state.regions().get(next.region).expect("it was sent a step").clone();
        let mut region = Region::clone(&info.region);
        let mut leader = info.leader;
        let mut remains = true;
        match &next.step {
            OperatorStep::AddLearner(peer) => region.peers.push(*peer),
            OperatorStep::Promote(peer) => {
                region.peers.iter_mut().filter(|it| it.id == peer.id).for_each(|it| it.set_role(PeerRole::Voter));
                if let Some(demoted) = self.scheduler.demoted_by(&self.state, next) {
                    region
                        .peers
                        .iter_mut()
                        .filter(|it| it.id == demoted.id)
                        .for_each(|it| it.set_role(PeerRole::Learner));
                    region.region_epoch.as_mut().unwrap().conf_ver += 2;
                    leader = leader.map(|leader| if leader.id == demoted.id { *peer } else { leader });
                }
                let voters = |peers: &[Peer]| peers.iter().filter(|it| it.role() == PeerRole::Voter).count();
                let most = voters(&info.region.peers).max(self.state.settings().replicas as usize);
                assert!(voters(&region.peers) <= most, "a move has made one voter too many: {region:?}");
            }
            OperatorStep::Remove(peer) => region.peers.retain(|it| it.id != peer.id),
            OperatorStep::Transfer(peer) => leader = Some(*peer),
            OperatorStep::Split(keys) => return self.execute_split(&region, leader, keys).map(|()| true),
            OperatorStep::MergeInto(target) => {
                let mut merged = target.clone();
                merged.start_key = merged.start_key.min(region.start_key.clone());
                if merged.end_key == region.start_key {
                    merged.end_key = region.end_key.clone();
                }
                let version = region.region_epoch.unwrap().version.max(target.region_epoch.unwrap().version) + 1;
                merged.region_epoch.as_mut().unwrap().version = version;
                leader = self.state.regions().get(RegionId(target.id)).unwrap().leader;
                region = merged;
                remains = false;
            }
        }
        if matches!(next.step, OperatorStep::AddLearner(_) | OperatorStep::Promote(_) | OperatorStep::Remove(_)) {
            region.region_epoch.as_mut().unwrap().conf_ver += 1;
        }
        let id = RegionId(region.id);
        let report = Report { region: region.into(), leader, pending: Vec::new(), down: Vec::new(), ..info.report };
        self.quietly(Command::Report(Box::new(report)))?;
        if !remains {
            self.hear(id);
        }
        Ok(remains)
    }

    /// The region keeps what is before the first key; each key begins a region of its own, led by the same store.
    fn execute_split(
        &mut self,
        region: &Region,
        leader: Option<Peer>,
        keys: &[Bytes],
    ) -> Result<(), Box<dyn std::error::Error>> {
        let starts = [region.start_key.clone()].into_iter().chain(keys.iter().cloned());
        let ends = keys.iter().cloned().chain([region.end_key.clone()]);
        let mut epoch = region.region_epoch.unwrap();
        epoch.version += keys.len() as u64;
        for (at, (start_key, end_key)) in (0..).zip(starts.zip(ends)) {
            let offset = if at == 0 { 0 } else { self.state.next_id() * 10 };
            let named = |peer: &Peer| Peer { id: peer.id + offset, ..*peer };
            let region = Region {
                id: region.id + offset,
                start_key,
                end_key,
                region_epoch: Some(epoch),
                peers: region.peers.iter().map(named).collect(),
                encodes_raw_v2: region.encodes_raw_v2,
                ..Region::default()
            };
            let report = Report { region: region.into(), leader: leader.as_ref().map(named), ..Report::default() };
            self.quietly(Command::Report(Box::new(report)))?;
        }
        Ok(())
    }

    fn ended(&self) -> String {
        self.scheduler
            .ended()
            .map(|ended| {
                let why = if ended.why.is_empty() { String::new() } else { format!(": {}", ended.why) };
                let operator = &ended.operator;
                format!("region {} {} ({}) {}{why}\n", operator.region, operator.kind, operator.reason, ended.outcome)
            })
            .collect()
    }

    /// Peers, leaders and MiB of each store.
    fn loads(&self) -> String {
        let line = |store: StoreId| {
            let sums = self.state.regions().on_store(store);
            let (peers, leaders) = (sums.peers(), sums.leaders.len());
            format!("store {store}: {peers} peers, {leaders} leaders, {} MiB\n", sums.load_bytes / MIB)
        };
        self.state.stores().map(|record| line(record.id())).collect()
    }

    fn conditions(&self) -> String {
        let condition = |store| self.scheduler.condition(&self.state, store, self.now_ms);
        self.state.stores().map(|record| format!("store {}: {:?}\n", record.id(), condition(record.id()))).collect()
    }
}

fn kind_of(step: &OperatorStep) -> &'static str {
    match step {
        OperatorStep::AddLearner(_) => "add a learner",
        OperatorStep::Promote(_) => "promote",
        OperatorStep::Remove(_) => "remove",
        OperatorStep::Transfer(_) => "transfer",
        OperatorStep::Split(_) => "split",
        OperatorStep::MergeInto(_) => "merge",
    }
}

pub fn show_step(next: &NextStep) -> String {
    let peer = |peer: &Peer| format!("{}@{}", peer.id, peer.store_id);
    let what = match &next.step {
        OperatorStep::AddLearner(it)
        | OperatorStep::Promote(it)
        | OperatorStep::Remove(it)
        | OperatorStep::Transfer(it) => peer(it),
        OperatorStep::Split(keys) => keys.iter().map(|key| format!("{} ", key.escape_ascii())).collect(),
        OperatorStep::MergeInto(region) => format!("region {}", region.id),
    };
    let text = format!("to {}: {} {what}", peer(&next.leader), kind_of(&next.step));
    text.trim_end().to_owned() + "\n"
}
