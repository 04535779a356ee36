//! `nokv bucket create|list`.
//! The commands connect to the cluster, and need no gateway.

use clap::{Args, Subcommand};
use nokv_client::{Client, Sharding};
use nokv_gateway::{BucketInfo, create_bucket, list_buckets};
use nokv_proto::text::escaped;
use nokv_server::names::Target;
use serde_json::{Value, json};

use super::space_command::ShardingArgs;
use crate::cli::cluster::placement_calls::said;
use crate::cli::connect::{ConnectArgs, Timestamps};
use crate::cli::exit::{Answer, Failure};
use crate::cli::names::parse_bucket;
use crate::cli::table::Table;

#[derive(Clone, Debug, Args)]
pub(crate) struct BucketCommandArgs {
    #[command(subcommand)]
    command: BucketCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum BucketCommand {
    /// Create a bucket, and its account if necessary
    ///
    /// Succeeds if the bucket already exists with the same sharding. The sharding cannot be changed later.
    Create {
        /// Account and bucket name, such as shop/users
        #[arg(value_name = "ACCOUNT/BUCKET", value_parser = parse_bucket)]
        bucket: Target,
        #[command(flatten)]
        sharding: ShardingArgs,
        #[command(flatten)]
        connect: ConnectArgs,
    },
    /// List buckets with their sharding and indexes
    List {
        /// List only the buckets of this account
        account: Option<String>,
        #[command(flatten)]
        connect: ConnectArgs,
    },
}

impl BucketCommandArgs {
    pub(crate) fn connect(&self) -> &ConnectArgs {
        let (BucketCommand::Create { connect, .. } | BucketCommand::List { connect, .. }) = &self.command;
        connect
    }
}

pub(crate) fn run(args: &BucketCommandArgs) -> Result<Answer, Failure> {
    let json = args.connect().output.json;
    args.connect().with_client(Timestamps::Needed, async |client: Client| match &args.command {
        BucketCommand::Create { bucket: Target { account, name }, sharding, .. } => {
            let created = create_bucket(&client, account, name, sharding.sharding()?).await?;
            let text = format!("bucket {account}/{name} {}", if created { "created" } else { "already exists" });
            Ok(said(json, text, &json!({ "account": account, "name": name, "created": created })))
        }
        BucketCommand::List { account, .. } => {
            let buckets = list_buckets(&client, account.as_deref()).await?;
            Ok(if json { Answer::json(&buckets.iter().map(bucket_json).collect()) } else { table(&buckets) })
        }
    })
}

fn table(buckets: &[BucketInfo]) -> Answer {
    let mut table = Table::new(&["NAME", "SHARD BY", "SHARDS", "INDEXES"]);
    for bucket in buckets {
        table.row([
            format!("{}/{}", bucket.account, bucket.name),
            shard_by(bucket),
            bucket.sharding.as_ref().map(|sharding| sharding.shards().to_string()).unwrap_or_default(),
            escaped(&bucket.indexes.join(",")),
        ]);
    }
    Answer::ok(table.render())
}

fn bucket_json(bucket: &BucketInfo) -> Value {
    json!({
        "account": bucket.account,
        "name": bucket.name,
        "shard_by": shard_by(bucket),
        "shards": bucket.sharding.as_ref().map(Sharding::shards),
        "indexes": bucket.indexes,
    })
}

fn shard_by(bucket: &BucketInfo) -> String {
    bucket.sharding.as_ref().map_or_else(|| "range".to_owned(), Sharding::to_string)
}
