//! `nokv role create|grant|revoke|list|drop`: what users may do, under a name.
//! A role has grants for ranges of keys, and a right over the cluster as a whole.

use clap::{Args, Subcommand, ValueEnum};
use nokv_access::{KeyRange, ROOT};
use nokv_proto::accesspb::access_change::Change;
use nokv_proto::accesspb::{Grant, KeySpaces, Operation, Right, Role};
use nokv_topology::KeyText;
use serde_json::{Value, json};

use super::access_calls::role;
use crate::auth_text::{RoleText, SpaceText};
use crate::cli::cluster::placement_calls::said;
use crate::cli::connect::block_on;
use crate::cli::exit::{Answer, Failure};
use crate::cli::region::args::ClusterArgs;
use crate::cli::table::Table;

/// For the end of `nokv role --help`.
const EXAMPLES: &str = "\
  nokv role create app
  nokv role grant app readwrite --prefix app/
  nokv role grant app read --start a --end c --space raw
  nokv role grant app monitor

The role \"root\" is there from the beginning: it may do everything, and cannot be changed.";

/// Roles say what their users may do, once permissions are on (`nokv auth enable`).
#[derive(Clone, Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct RoleCommandArgs {
    #[command(subcommand)]
    command: RoleCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum RoleCommand {
    /// Create a role, which allows nothing yet
    Create(NameArgs),
    /// Allow something to a role: operations with a range of keys, or a right
    Grant(GrantArgs),
    /// Take something from a role that it was granted, in the same words
    Revoke(GrantArgs),
    /// All roles, and what they allow
    List(ClusterArgs),
    /// Remove a role that no user has
    Drop(NameArgs),
}

#[derive(Clone, Debug, Args)]
struct NameArgs {
    /// Its name
    name: String,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Clone, Debug, Args)]
struct GrantArgs {
    /// The role's name
    role: String,
    /// What it may do. With keys: read, write, readwrite. With the cluster: monitor (see everything except values),
    /// operate (also regions, stores, backups, safe points), admin (also users and settings). audit: what its users
    /// read and write is written to the audit log. impersonate: for gateways, which ask for users who show them a
    /// certificate
    #[arg(value_enum)]
    permission: Permission,
    /// Keys that begin with this
    #[arg(long, value_name = "PREFIX", conflicts_with_all = ["start", "end", "all"])]
    prefix: Option<KeyText>,
    /// The first key
    #[arg(long, value_name = "KEY", conflicts_with = "all")]
    start: Option<KeyText>,
    /// The first key behind the range [default: there is no end]
    #[arg(long, value_name = "KEY", conflicts_with = "all")]
    end: Option<KeyText>,
    /// Every key there is
    #[arg(long)]
    all: bool,
    /// Transactional keys, or raw ones [default: both]
    #[arg(long, value_enum, value_name = "SPACE")]
    space: Option<SpaceText>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// What a role can be granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "lower")]
enum Permission {
    Read,
    Write,
    ReadWrite,
    Monitor,
    Operate,
    Admin,
    Audit,
    Impersonate,
}

impl RoleCommandArgs {
    pub(crate) fn json(&self) -> bool {
        match &self.command {
            RoleCommand::Create(args) | RoleCommand::Drop(args) => args.cluster.output.json,
            RoleCommand::Grant(args) | RoleCommand::Revoke(args) => args.cluster.output.json,
            RoleCommand::List(args) => args.output.json,
        }
    }
}

pub(crate) fn run(args: &RoleCommandArgs) -> Result<Answer, Failure> {
    match &args.command {
        RoleCommand::Create(args) => block_on(create(args))?,
        RoleCommand::Grant(args) => block_on(change(args, true))?,
        RoleCommand::Revoke(args) => block_on(change(args, false))?,
        RoleCommand::List(args) => block_on(list(args))?,
        RoleCommand::Drop(args) => block_on(remove(args))?,
    }
}

async fn create(args: &NameArgs) -> Result<Answer, Failure> {
    let new = Role { name: args.name.clone(), ..Role::default() };
    let edit = |table: &_| match role(table, &args.name) {
        Ok(_) => Err(Failure::refused(format!("there is a role {:?} already", args.name))),
        Err(_) => Ok(Some(Change::PutRole(new.clone()))),
    };
    args.cluster.placement()?.edit_access(edit).await?;
    let text = format!("role {} is there; it allows nothing yet: see `nokv role grant --help`", args.name);
    Ok(said(args.cluster.output.json, text, &json!(RoleText::of(&new))))
}

async fn remove(args: &NameArgs) -> Result<Answer, Failure> {
    let edit = |_: &_| Ok(Some(Change::DropRole(args.name.clone())));
    args.cluster.placement()?.edit_access(edit).await?;
    let text = format!("role {} is gone", args.name);
    Ok(said(args.cluster.output.json, text, &json!({ "name": args.name, "dropped": true })))
}

async fn change(args: &GrantArgs, adds: bool) -> Result<Answer, Failure> {
    let placement = args.cluster.placement()?;
    let edit = |table: &_| {
        let before = role(table, &args.role)?;
        let mut after = before.clone();
        args.apply(&mut after, adds)?;
        Ok((after != *before).then_some(Change::PutRole(after)))
    };
    placement.edit_access(edit).await?;
    let table = placement.access_table().await?;
    let now = RoleText::of(role(&table, &args.role)?);
    if args.cluster.output.json {
        return Ok(Answer::json(&json!(now)));
    }
    Ok(Answer::ok(describe([&now]).render()))
}

async fn list(args: &ClusterArgs) -> Result<Answer, Failure> {
    let table = args.placement()?.access_table().await?;
    let roles: Vec<RoleText> = table.roles.iter().map(RoleText::of).collect();
    if args.output.json {
        return Ok(Answer::json(&roles.iter().map(|role| json!(role)).collect::<Value>()));
    }
    let mut table = describe(&roles);
    table.row([ROOT, "admin", "", ""].map(str::to_owned));
    table.row([ROOT, "readwrite", "", "all"].map(str::to_owned));
    Ok(Answer::ok(table.render()))
}

/// A line for each thing that a role allows.
fn describe<'a>(roles: impl IntoIterator<Item = &'a RoleText>) -> Table {
    let mut table = Table::new(&["ROLE", "MAY", "SPACE", "KEYS"]);
    for role in roles {
        let row = |table: &mut Table, what: &str, space: &str, keys: &str| {
            table.row([&role.name, what, space, keys].map(str::to_owned));
        };
        if role.right.is_none() && role.audit.is_none() && !role.impersonate && role.grants.is_empty() {
            row(&mut table, "", "", "");
        }
        role.right.iter().for_each(|right| row(&mut table, right.word(), "", ""));
        role.audit.iter().for_each(|_| row(&mut table, "audit", "", ""));
        if role.impersonate {
            row(&mut table, "impersonate", "", "");
        }
        for grant in &role.grants {
            let space = grant.space.map_or("", SpaceText::word);
            row(&mut table, grant.operation.word(), space, &grant.keys());
        }
    }
    table
}

impl GrantArgs {
    /// Grants it to the role, or takes it away.
    fn apply(&self, role: &mut Role, adds: bool) -> Result<(), Failure> {
        let operation = match self.permission {
            Permission::Read => Operation::Read,
            Permission::Write => Operation::Write,
            Permission::ReadWrite => Operation::ReadWrite,
            Permission::Monitor => return self.set_right(role, Right::Monitor, adds),
            Permission::Operate => return self.set_right(role, Right::Operate, adds),
            Permission::Admin => return self.set_right(role, Right::Admin, adds),
            Permission::Audit => {
                self.check_no_keys()?;
                role.audits_data = adds;
                return Ok(());
            }
            Permission::Impersonate => {
                self.check_no_keys()?;
                role.impersonates = adds;
                return Ok(());
            }
        };
        let KeyRange { start, end } = self.range()?;
        let spaces = self.space.map_or(KeySpaces::All, SpaceText::to_wire).into();
        let grant = Grant { operation: operation.into(), spaces, start: start.into(), end: end.into() };
        match role.grants.iter().position(|there| *there == grant) {
            Some(_) if adds => {}
            None if adds => role.grants.push(grant),
            Some(at) => drop(role.grants.remove(at)),
            None => return Err(not_granted(role)),
        }
        Ok(())
    }

    fn set_right(&self, role: &mut Role, right: Right, adds: bool) -> Result<(), Failure> {
        self.check_no_keys()?;
        // Each includes those below it.
        match adds {
            true => role.right = role.right.max(right.into()),
            false if role.right == i32::from(right) => role.right = Right::None.into(),
            false => return Err(not_granted(role)),
        }
        Ok(())
    }

    fn check_no_keys(&self) -> Result<(), Failure> {
        let keys = [&self.prefix, &self.start, &self.end];
        if self.all || self.space.is_some() || keys.iter().any(|key| key.is_some()) {
            return Err(Failure::usage("this permission is about the whole cluster: leave the keys out"));
        }
        Ok(())
    }

    /// An empty key, as an unset variable of a shell gives it, must not come to mean every key.
    fn range(&self) -> Result<KeyRange, Failure> {
        let range = match (&self.prefix, &self.start, &self.end) {
            _ if self.all => return Ok(KeyRange::default()),
            (Some(prefix), ..) => KeyRange::of_prefix(prefix.as_bytes()),
            (None, start, end) => {
                let key = |key: &Option<KeyText>| key.as_ref().map(|key| key.as_bytes().to_vec()).unwrap_or_default();
                KeyRange { start: key(start), end: key(end) }
            }
        };
        if range.is_all() {
            return Err(Failure::usage("say which keys: --prefix, --start and --end, or --all for every key there is"));
        }
        Ok(range)
    }
}

fn not_granted(role: &Role) -> Failure {
    let advice = "name it as `nokv role list` shows it, keys and space included".to_owned();
    Failure { advice: Some(advice), ..Failure::refused(format!("there is no such permission in role {}", role.name)) }
}
