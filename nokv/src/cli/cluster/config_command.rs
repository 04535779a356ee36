//! `nokv config {stores,regions,tso,check}`: what a topology file says, and what is wrong with it.
//!
//! All but `check` refuse a file with mistakes; `check` lists them as its answer.

use clap::{Args, Subcommand};
use nokv_server::doctor::words::counted;
use nokv_topology::{ConfigError, Topology};
use serde_json::{Value, json};

use crate::cli::args::{ConfigFile, OutputArgs};
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::table::Table;

#[derive(Clone, Debug, Args)]
pub(crate) struct ConfigArgs {
    #[command(subcommand)]
    command: ConfigCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum ConfigCommand {
    /// List the stores and their addresses
    Stores(Input),
    /// List the regions with their key ranges, peers and preferred leaders
    Regions(Input),
    /// Show the addresses of the timestamp server
    Tso(Input),
    /// Validate the file and report all errors; exit code 1 if there are any
    Check(Input),
}

#[derive(Clone, Debug, Args)]
struct Input {
    #[command(flatten)]
    file: ConfigFile,
    #[command(flatten)]
    output: OutputArgs,
}

impl ConfigArgs {
    pub(crate) fn json(&self) -> bool {
        let (ConfigCommand::Stores(input)
        | ConfigCommand::Regions(input)
        | ConfigCommand::Tso(input)
        | ConfigCommand::Check(input)) = &self.command;
        input.output.json
    }
}

pub(crate) fn run(args: &ConfigArgs) -> Result<Answer, Failure> {
    match &args.command {
        ConfigCommand::Stores(input) => show(input, stores_json, stores_table),
        ConfigCommand::Regions(input) => show(input, regions_json, regions_table),
        ConfigCommand::Tso(input) => show(input, tso_json, tso_table),
        ConfigCommand::Check(input) => check(input),
    }
}

fn show(input: &Input, json: fn(&Topology) -> Value, text: fn(&Topology) -> String) -> Result<Answer, Failure> {
    let topology = input.file.load()?;
    // The JSON is a part of a topology file, which may have no other fields.
    Ok(Answer::ok(if input.output.json { format!("{}\n", json(&topology)) } else { text(&topology) }))
}

fn check(input: &Input) -> Result<Answer, Failure> {
    let file = input.file.config.display();
    let findings = match input.file.load() {
        Ok(topology) => {
            let (stores, regions) = (topology.stores.len(), topology.regions.len());
            return Ok(if input.output.json {
                Answer::json(&json!({ "ok": true, "stores": stores, "regions": regions, "findings": [] }))
            } else {
                let (stores, regions) = (counted(stores as u64, "store"), counted(regions as u64, "region"));
                Answer::ok(format!("{file}: ok ({stores}, {regions})\n"))
            });
        }
        Err(ConfigError::Invalid { findings, .. }) => findings,
        Err(other) => return Err(other.into()),
    };
    let text = if input.output.json {
        format!("{}\n", json!({ "ok": false, "findings": findings }))
    } else {
        findings.iter().map(|finding| format!("{file}:{finding}\n")).collect()
    };
    Ok(Answer::ok(text).with_exit(Exit::Error))
}

fn stores_json(topology: &Topology) -> Value {
    let stores = topology.stores.iter().map(|store| {
        json!({
            "store_id": store.store_id.0,
            "addr": store.addr,
            "listen_addr": store.listen_addr,
            "docker_addr": store.docker_addr,
            "docker_listen_addr": store.docker_listen_addr,
        })
    });
    stores.collect()
}

fn stores_table(topology: &Topology) -> String {
    let mut table = Table::new(&["STORE", "ADDR", "LISTEN", "DOCKER", "DOCKER LISTEN"]);
    for store in &topology.stores {
        table.row([
            store.store_id.to_string(),
            store.addr.clone(),
            store.listen_addr.clone(),
            store.docker_addr.clone().unwrap_or_default(),
            store.docker_listen_addr.clone().unwrap_or_default(),
        ]);
    }
    table.render()
}

fn regions_json(topology: &Topology) -> Value {
    let regions = topology.regions.iter().map(|region| {
        let peers = region.peers.iter().map(|peer| json!({ "store_id": peer.store_id.0, "peer_id": peer.peer_id.0 }));
        json!({
            "id": region.id.0,
            "start_key": region.start_key,
            "end_key": region.end_key,
            "epoch": { "version": region.epoch.version, "conf_version": region.epoch.conf_version },
            "peers": peers.collect::<Value>(),
            "leader_store_id": region.leader_store_id.map(|store| store.0),
        })
    });
    regions.collect()
}

fn regions_table(topology: &Topology) -> String {
    let mut table = Table::new(&["REGION", "START", "END", "EPOCH", "PEERS (STORE:PEER)", "LEADER STORE"]);
    for region in &topology.regions {
        let peers = region.peers.iter().map(|peer| format!("{}:{}", peer.store_id, peer.peer_id));
        table.row([
            region.id.to_string(),
            region.start_key.to_string(),
            region.end_key.to_string(),
            format!("{}.{}", region.epoch.version, region.epoch.conf_version),
            peers.collect::<Vec<_>>().join(" "),
            region.leader_store_id.map(|store| store.to_string()).unwrap_or_default(),
        ]);
    }
    table.render()
}

fn tso_json(topology: &Topology) -> Value {
    topology
        .tso
        .as_ref()
        .map_or(Value::Null, |tso| json!({ "listen_addr": tso.listen_addr, "advertise_url": tso.advertise_url }))
}

fn tso_table(topology: &Topology) -> String {
    let mut table = Table::new(&["LISTEN", "ADVERTISED"]);
    match &topology.tso {
        Some(tso) => table.row([tso.listen_addr.clone(), tso.advertise_url.clone()]),
        None => return "no timestamp server is configured\n".into(),
    }
    table.render()
}
