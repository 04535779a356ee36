//! `nokv space create|list|drop`, and the flag `--space` of the commands that read and write keys.
//! Only `create` creates a space: a mistyped name is an error everywhere else.

use clap::{Args, Subcommand};
use nokv_client::{Client, Sharding, Space};
use nokv_proto::text::escaped;
use nokv_spaces::Directory;
use serde_json::{Value, json};

use crate::cli::cluster::placement_calls::said;
use crate::cli::connect::{ConnectArgs, Timestamps};
use crate::cli::consent::ConsentArgs;
use crate::cli::exit::{Answer, Failure};
use crate::cli::table::Table;

#[derive(Clone, Debug, Args)]
pub(crate) struct SpaceCommandArgs {
    #[command(subcommand)]
    command: SpaceCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum SpaceCommand {
    /// Create a space
    ///
    /// Succeeds if the space already exists with the same sharding. The sharding cannot be changed later.
    Create {
        /// Space name
        name: String,
        #[command(flatten)]
        sharding: ShardingArgs,
        #[command(flatten)]
        connect: ConnectArgs,
    },
    /// List spaces and their sharding
    List(ConnectArgs),
    /// Drop a space and delete all its entries
    Drop {
        /// Space name
        name: String,
        #[command(flatten)]
        consent: ConsentArgs,
        #[command(flatten)]
        connect: ConnectArgs,
    },
}

/// How the keys of a new space are distributed.
#[derive(Clone, Debug, Args)]
pub(crate) struct ShardingArgs {
    /// Distribution of the keys: range, hash, tag, prefix:BYTES or delimiter:CHARACTER
    #[arg(long, value_name = "METHOD", default_value = "range")]
    shard_by: String,
    /// Number of shards (1 to 1024) [default: 32]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=Sharding::SHARDS_MAX.into()))]
    shards: Option<u16>,
}

/// The space that a command reads or writes.
#[derive(Clone, Debug, Args)]
pub(crate) struct InSpace {
    /// Use the entries of this space instead of plain keys
    #[arg(long, value_name = "NAME", group = "key_set")]
    pub(super) space: Option<String>,
}

impl ShardingArgs {
    /// `None` for distribution by range.
    pub(crate) fn sharding(&self) -> Result<Option<Sharding>, Failure> {
        match (self.shard_by.as_str(), self.shards) {
            ("range", None) => Ok(None),
            ("range", Some(_)) => Err(Failure::usage("--shards requires a --shard-by other than range, such as hash")),
            (method, shards) => {
                let sharding: Sharding = method.parse().map_err(|error| Failure::usage(format!("{error}")))?;
                Ok(Some(sharding.with_shards(shards.unwrap_or(Sharding::SHARDS_DEFAULT))))
            }
        }
    }
}

impl InSpace {
    /// `None` for plain keys.
    pub(super) async fn open(&self, client: &Client) -> Result<Option<Space>, Failure> {
        let Some(name) = &self.space else { return Ok(None) };
        client.existing_space(name).await?.map(Some).ok_or_else(|| not_found(name))
    }
}

impl SpaceCommandArgs {
    pub(crate) fn connect(&self) -> &ConnectArgs {
        match &self.command {
            SpaceCommand::Create { connect, .. } | SpaceCommand::List(connect) | SpaceCommand::Drop { connect, .. } => {
                connect
            }
        }
    }
}

pub(crate) fn run(args: &SpaceCommandArgs) -> Result<Answer, Failure> {
    let json = args.connect().output.json;
    args.connect().with_client(Timestamps::Needed, async |client: Client| match &args.command {
        SpaceCommand::Create { name, sharding, .. } => create(&client, name, sharding.sharding()?, json).await,
        SpaceCommand::List(_) => list(&client, json).await,
        SpaceCommand::Drop { name, consent, connect } => remove(&client, name, *consent, connect).await,
    })
}

async fn remove(client: &Client, name: &str, consent: ConsentArgs, connect: &ConnectArgs) -> Result<Answer, Failure> {
    let (space, json) = (client.existing_space(name).await?.ok_or_else(|| not_found(name))?, connect.output.json);
    if consent.shows_preview() {
        // A lock needs what a write needs: the permission, and a cluster that is no standby.
        let mut probe = client.begin_pessimistic().await?;
        probe.lock_keys([Directory::SPACES.key(name)]).await?;
        probe.rollback();
        client.drain().await;
        let (mut entries, mut count) = (space.iter(), 0_u64);
        while entries.next().await.transpose()?.is_some() {
            count += 1;
        }
        let (preview, _) = connect.preview(format!("drop space {name}")).await?;
        let preview = preview.item("entries", count).line("named snapshots do not keep these entries");
        if let Some(answer) = consent.confirm(&preview.harmless_if(count == 0), json)? {
            return Ok(answer);
        }
    }
    match client.drop_space(name).await {
        Ok(true) => Ok(said(json, format!("space {name} dropped"), &json!({ "name": name, "dropped": true }))),
        Ok(false) => Err(not_found(name)),
        Err(error) if matches!(client.existing_space(name).await, Ok(Some(_))) => Err(error.into()),
        Err(error) => Err(Failure::from(error).after_change(
            "if `nokv space list` no longer shows the space, it is dropped, and a later sweep removes its entries",
        )),
    }
}

async fn create(client: &Client, name: &str, sharding: Option<Sharding>, json: bool) -> Result<Answer, Failure> {
    let existing = client.existing_space(name).await?;
    let existed = existing.is_some();
    let space = match (existing, sharding.clone()) {
        (Some(space), _) => space,
        (None, Some(sharding)) => client.sharded_space(name, sharding).await?,
        (None, None) => client.space(name).await?,
    };
    if space.sharding() != sharding.as_ref() {
        let advice = "its sharding is different, and cannot be changed; see `nokv space list`";
        return Err(Failure::exists(format_args!("space {name:?}")).with_advice(advice));
    }
    let text = format!("space {name} {}", if existed { "already exists" } else { "created" });
    Ok(said(json, text, &space_json(&space)))
}

async fn list(client: &Client, json: bool) -> Result<Answer, Failure> {
    let mut spaces = Vec::new();
    for name in client.spaces().await? {
        spaces.extend(client.existing_space(name).await?);
    }
    if json {
        return Ok(Answer::json(&spaces.iter().map(space_json).collect()));
    }
    let mut table = Table::new(&["NAME", "ID", "SHARD BY", "SHARDS", "TWO-WAY"]);
    for space in &spaces {
        let shards = space.sharding().map(|sharding| sharding.shards().to_string()).unwrap_or_default();
        let two_way = if space.is_two_way() { "yes" } else { "no" }.to_owned();
        table.row([escaped(space.name()), id(space).to_string(), shard_by(space), shards, two_way]);
    }
    Ok(Answer::ok(table.render()))
}

fn space_json(space: &Space) -> Value {
    let (shards, two_way) = (space.sharding().map(Sharding::shards), space.is_two_way());
    json!({ "name": space.name(), "id": id(space), "shard_by": shard_by(space), "shards": shards, "two_way": two_way })
}

/// The number by which operators name it.
fn id(space: &Space) -> u32 {
    space.layout().space.id.0
}

fn shard_by(space: &Space) -> String {
    space.sharding().map_or_else(|| "range".to_owned(), Sharding::to_string)
}

pub(crate) fn not_found(name: &str) -> Failure {
    let advice = "create it with `nokv space create NAME`; `nokv space list` shows the spaces that exist";
    Failure::not_found(format_args!("space {name:?}")).with_advice(advice)
}
