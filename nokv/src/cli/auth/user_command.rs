//! `nokv user create|grant|revoke|limit|list|drop`: who may connect, with which roles, and how much of each node they
//! may take.

use clap::{Args, Subcommand};
use nokv_proto::accesspb::access_change::Change;
use nokv_proto::accesspb::{Limits, User};
use serde_json::{Value, json};

use super::access_calls::user;
use crate::auth_text::UserText;
use crate::cli::connect::block_on;
use crate::cli::exit::{Answer, Failure};
use crate::cli::region::args::ClusterArgs;
use crate::cli::table::Table;

/// A user authenticates with a certificate in that name (`nokv cert create-client NAME`) or with a token (`nokv token
/// create NAME`).
#[derive(Clone, Debug, Args)]
pub(crate) struct UserCommandArgs {
    #[command(subcommand)]
    command: UserCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum UserCommand {
    /// Create a user
    Create(CreateArgs),
    /// Grant roles to a user
    Grant(RolesArgs),
    /// Revoke roles from a user
    Revoke(RolesArgs),
    /// Set a user's limits, which apply per node; 0 = no limit
    Limit(LimitArgs),
    /// List users
    List(ClusterArgs),
    /// Drop a user and all of the user's tokens
    Drop(NameArgs),
}

#[derive(Clone, Debug, Args)]
struct NameArgs {
    /// User name
    name: String,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Clone, Debug, Args)]
struct CreateArgs {
    /// User name, as in the user's certificate
    name: String,
    /// Role to grant; may be repeated. "root" has all permissions
    #[arg(long = "role", value_name = "ROLE")]
    roles: Vec<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Clone, Debug, Args)]
struct RolesArgs {
    /// User name
    name: String,
    /// Role names
    #[arg(required = true, value_name = "ROLE")]
    roles: Vec<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Limits that are not specified are left unchanged.
#[derive(Clone, Debug, Args)]
struct LimitArgs {
    /// User name
    name: String,
    /// Maximum requests per second
    #[arg(long, value_name = "N", required_unless_present_any = ["bytes", "connections"])]
    requests: Option<u64>,
    /// Maximum bytes per second, requests and responses combined
    #[arg(long, value_name = "BYTES")]
    bytes: Option<u64>,
    /// Maximum number of open connections
    #[arg(long, value_name = "N")]
    connections: Option<u32>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl UserCommandArgs {
    pub(crate) fn json(&self) -> bool {
        let cluster = match &self.command {
            UserCommand::Create(args) => &args.cluster,
            UserCommand::Grant(args) | UserCommand::Revoke(args) => &args.cluster,
            UserCommand::Limit(args) => &args.cluster,
            UserCommand::List(cluster) => cluster,
            UserCommand::Drop(args) => &args.cluster,
        };
        cluster.output.json
    }
}

pub(crate) fn run(args: &UserCommandArgs) -> Result<Answer, Failure> {
    match &args.command {
        UserCommand::Create(args) => block_on(create(args))?,
        UserCommand::Grant(args) => block_on(edit(&args.name, &args.cluster, |user| {
            let new: Vec<_> = args.roles.iter().filter(|role| !user.roles.contains(role)).cloned().collect();
            user.roles.extend(new);
            Ok(())
        }))?,
        UserCommand::Revoke(args) => block_on(edit(&args.name, &args.cluster, |user| {
            if let Some(role) = args.roles.iter().find(|role| !user.roles.contains(role)) {
                return Err(Failure::not_found(format!("role {role:?} of user {}", args.name)));
            }
            user.roles.retain(|role| !args.roles.contains(role));
            Ok(())
        }))?,
        UserCommand::Limit(args) => block_on(edit(&args.name, &args.cluster, |user| {
            let before = user.limits.unwrap_or_default();
            user.limits = Some(Limits {
                requests_per_s: args.requests.unwrap_or(before.requests_per_s),
                bytes_per_s: args.bytes.unwrap_or(before.bytes_per_s),
                connections: args.connections.unwrap_or(before.connections),
            });
            Ok(())
        }))?,
        UserCommand::List(cluster) => block_on(list(cluster))?,
        UserCommand::Drop(args) => block_on(remove(args))?,
    }
}

async fn create(args: &CreateArgs) -> Result<Answer, Failure> {
    let new = User { name: args.name.clone(), roles: args.roles.clone(), limits: None };
    let edit = |table: &_| match user(table, &args.name) {
        Ok(_) => Err(Failure::exists(format!("user {:?}", args.name))),
        Err(_) => Ok(Some(Change::PutUser(new.clone()))),
    };
    args.cluster.placement()?.edit_access(edit).await?;
    Ok(shown(&new, args.cluster.output.json))
}

async fn edit(
    name: &str,
    cluster: &ClusterArgs,
    change: impl Fn(&mut User) -> Result<(), Failure>,
) -> Result<Answer, Failure> {
    let placement = cluster.placement()?;
    let edit = |table: &_| {
        let before = user(table, name)?;
        let mut after = before.clone();
        change(&mut after)?;
        Ok((after != *before).then_some(Change::PutUser(after)))
    };
    placement.edit_access(edit).await?;
    let now = placement.read_back(|it| user(it, name), "the change was made; see `nokv user list`").await?;
    Ok(shown(&now, cluster.output.json))
}

async fn list(args: &ClusterArgs) -> Result<Answer, Failure> {
    let users = args.placement()?.access_table().await?.users;
    if args.output.json {
        return Ok(Answer::json(&users.iter().map(|user| json!(UserText::of(user))).collect::<Value>()));
    }
    Ok(Answer::ok(describe(&users).render()))
}

async fn remove(args: &NameArgs) -> Result<Answer, Failure> {
    let edit = |_: &_| Ok(Some(Change::DropUser(args.name.clone())));
    let placement = args.cluster.placement()?;
    placement.edit_access(edit).await?;
    let text = format!("user {} dropped, with all tokens", args.name);
    placement.revoked(args.cluster.output.json, text, &json!({ "name": args.name, "dropped": true })).await
}

fn shown(user: &User, json: bool) -> Answer {
    if json { Answer::json(&json!(UserText::of(user))) } else { Answer::ok(describe([user]).render()) }
}

fn describe<'a>(users: impl IntoIterator<Item = &'a User>) -> Table {
    let mut table = Table::new(&["USER", "ROLES", "REQUESTS/S", "BYTES/S", "CONNECTIONS"]);
    let limit = |limit: u64| if limit == 0 { String::new() } else { limit.to_string() };
    for user in users {
        let Limits { requests_per_s, bytes_per_s, connections } = user.limits.unwrap_or_default();
        let limits = [requests_per_s, bytes_per_s, connections.into()].map(limit);
        table.row([user.name.clone(), user.roles.join(",")].into_iter().chain(limits));
    }
    table
}
