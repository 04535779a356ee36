//! `nokv keyspace create|list|disable|enable`: the parts of the key space that TiKV's clients open by name.
//! Created by our own call, the rest by PD's.

use clap::{Args, Subcommand};
use nokv_proto::keyspacepb::{KeyspaceMeta, KeyspaceState};
use serde_json::{Value, json};

use super::placement_calls::said;
use crate::cli::connect::block_on;
use crate::cli::exit::{Answer, Failure};
use crate::cli::region::args::ClusterArgs;
use crate::cli::table::Table;

/// A keyspace is an isolated part of the key space that TiKV clients open by name (API V2). NoKV's own client and
/// commands do not use keyspaces.
#[derive(Clone, Debug, Args)]
pub(crate) struct KeyspaceCommandArgs {
    #[command(subcommand)]
    pub(crate) command: KeyspaceCommand,
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum KeyspaceCommand {
    /// Create a keyspace with its own regions, and print its id
    Create(NameArgs),
    /// List all keyspaces, in any state
    List(ClusterArgs),
    /// Mark a keyspace as disabled for clients that check its state; stores continue to serve its keys
    Disable(NameArgs),
    /// Mark a keyspace as enabled
    Enable(NameArgs),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct NameArgs {
    /// Keyspace name: 1 to 20 letters, digits, hyphens and underscores
    name: String,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

impl KeyspaceCommandArgs {
    pub(crate) fn json(&self) -> bool {
        match &self.command {
            KeyspaceCommand::Create(args) | KeyspaceCommand::Disable(args) | KeyspaceCommand::Enable(args) => {
                args.cluster.output.json
            }
            KeyspaceCommand::List(args) => args.output.json,
        }
    }
}

pub(crate) fn run(args: &KeyspaceCommandArgs) -> Result<Answer, Failure> {
    match &args.command {
        KeyspaceCommand::Create(args) => block_on(create(args))?,
        KeyspaceCommand::List(args) => block_on(list(args))?,
        KeyspaceCommand::Disable(args) => block_on(set_state(args, KeyspaceState::Disabled))?,
        KeyspaceCommand::Enable(args) => block_on(set_state(args, KeyspaceState::Enabled))?,
    }
}

async fn create(args: &NameArgs) -> Result<Answer, Failure> {
    let keyspace = args.cluster.placement()?.create_keyspace(&args.name).await?;
    let text = format!("keyspace {} created with id {}", keyspace.name, keyspace.id());
    Ok(said(args.cluster.output.json, text, &keyspace_json(&keyspace)))
}

async fn list(args: &ClusterArgs) -> Result<Answer, Failure> {
    let keyspaces = args.placement()?.keyspaces().await?;
    if args.output.json {
        return Ok(Answer::json(&keyspaces.iter().map(keyspace_json).collect::<Value>()));
    }
    let mut table = Table::new(&["ID", "NAME", "STATE"]);
    keyspaces.iter().for_each(|it| table.row([it.id().to_string(), it.name.clone(), state(it)]));
    Ok(Answer::ok(table.render()))
}

async fn set_state(args: &NameArgs, wanted: KeyspaceState) -> Result<Answer, Failure> {
    let keyspace = args.cluster.placement()?.set_keyspace_state(&args.name, wanted).await?;
    let text = format!("keyspace {} is {}", keyspace.name, state(&keyspace));
    Ok(said(args.cluster.output.json, text, &keyspace_json(&keyspace)))
}

fn state(keyspace: &KeyspaceMeta) -> String {
    keyspace.state().as_str_name().to_lowercase()
}

fn keyspace_json(keyspace: &KeyspaceMeta) -> Value {
    json!({
        "id": keyspace.id(), "name": keyspace.name, "state": state(keyspace), "created_at": keyspace.created_at,
        "state_changed_at": keyspace.state_changed_at, "config": keyspace.config,
    })
}
