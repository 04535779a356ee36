//! `nokv locate`: the shard, the region and the nodes that hold a key, or would hold it.
//! It reads no entry, so it says the same of a key that does not exist.

use clap::Args;
use nokv_client::{Client, KeyLocation, Replica};
use nokv_topology::KeyText;
use serde_json::{Value, json};

use super::key_set_args::KeySetArgs;
use super::write_command::definite;
use crate::cli::connect::{ConnectArgs, Timestamps};
use crate::cli::exit::{Answer, Failure};
use crate::cli::table::Table;

#[derive(Clone, Debug, Args)]
pub(crate) struct LocateArgs {
    /// Keys, as plain text or as hex:6b6579
    #[arg(required = true, value_name = "KEY")]
    keys: Vec<KeyText>,
    #[command(flatten)]
    key_set: KeySetArgs,
    #[command(flatten)]
    pub(crate) connect: ConnectArgs,
}

pub(crate) fn run(args: &LocateArgs) -> Result<Answer, Failure> {
    let keys: Vec<Vec<u8>> = args.keys.iter().map(definite).collect::<Result<_, _>>()?;
    let timestamps = if args.key_set.is_plain() { Timestamps::NotNeeded } else { Timestamps::Needed };
    args.connect.with_client(timestamps, async |client: Client| {
        let layout = match args.key_set.in_space.open(&client).await? {
            Some(space) => Some(space.layout().clone()),
            None => args.key_set.open(&client).await?.layout().cloned(),
        };
        let mut rows = Vec::new();
        for (text, key) in args.keys.iter().zip(keys) {
            let shard = layout.as_ref().map_or(Ok(None), |layout| layout.shard_of(&key));
            let shard = shard.map_err(|error| Failure::error(error.to_string()))?;
            let stored = layout.as_ref().map(|layout| layout.key_in(shard, &key)).unwrap_or_else(|| key.into());
            rows.push((text, shard, client.locate(stored).await?));
        }
        Ok(if args.connect.output.json { Answer::json(&rows.iter().map(row_json).collect()) } else { table(&rows) })
    })
}

type Row<'a> = (&'a KeyText, Option<u16>, KeyLocation);

fn row_json((key, shard, location): &Row<'_>) -> Value {
    let replica = |replica: &Replica| json!({ "store_id": replica.store_id, "address": replica.address });
    json!({
        "key": key,
        "shard": shard,
        "region_id": location.region_id,
        "leader": location.leader.as_ref().map(replica),
        "replicas": location.replicas.iter().map(replica).collect::<Value>(),
    })
}

fn table(rows: &[Row<'_>]) -> Answer {
    let mut table = Table::new(&["KEY", "SHARD", "REGION", "LEADER STORE", "LEADER ADDRESS", "STORES"]);
    for (key, shard, KeyLocation { region_id, leader, replicas, .. }) in rows {
        table.row([
            key.to_string(),
            shard.map(|shard| shard.to_string()).unwrap_or_default(),
            region_id.to_string(),
            leader.as_ref().map(|leader| leader.store_id.to_string()).unwrap_or_default(),
            leader.as_ref().map(|leader| leader.address.to_string()).unwrap_or_default(),
            replicas.iter().map(|replica| replica.store_id.to_string()).collect::<Vec<_>>().join(","),
        ]);
    }
    Answer::ok(table.render())
}
