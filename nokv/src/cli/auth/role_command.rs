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

The built-in role \"root\" has all permissions and cannot be changed.";

/// Roles define what their users may do while access control is enabled (`nokv auth enable`).
#[derive(Clone, Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct RoleCommandArgs {
    #[command(subcommand)]
    command: RoleCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum RoleCommand {
    /// Create a role with no permissions
    Create(NameArgs),
    /// Grant a role a permission on a key range or on the cluster
    Grant(GrantArgs),
    /// Revoke a permission from a role, using the same arguments that granted it
    Revoke(GrantArgs),
    /// List roles and their permissions
    List(ClusterArgs),
    /// Drop a role that is not granted to any user
    Drop(NameArgs),
}

#[derive(Clone, Debug, Args)]
struct NameArgs {
    /// Role name
    name: String,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Clone, Debug, Args)]
struct GrantArgs {
    /// Role name
    role: String,
    /// Permission. On keys: read, write, readwrite. On the cluster: monitor (view everything except values), operate
    /// (also manage regions, stores, backups and safe points), admin (also manage users and settings). audit: record
    /// the users' reads and writes in the audit log. impersonate: let a gateway act on behalf of users who present a
    /// certificate to it
    #[arg(value_enum)]
    permission: Permission,
    /// Apply to keys with this prefix
    #[arg(long, value_name = "PREFIX", conflicts_with_all = ["start", "end", "all"])]
    prefix: Option<KeyText>,
    /// Start of the key range (inclusive)
    #[arg(long, value_name = "KEY", conflicts_with = "all")]
    start: Option<KeyText>,
    /// End of the key range (exclusive) [default: no upper bound]
    #[arg(long, value_name = "KEY", conflicts_with = "all")]
    end: Option<KeyText>,
    /// Apply to all keys
    #[arg(long)]
    all: bool,
    /// Apply to transactional or raw keys only [default: both]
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
        Ok(_) => Err(Failure::exists(format!("role {:?}", args.name))),
        Err(_) => Ok(Some(Change::PutRole(new.clone()))),
    };
    args.cluster.placement()?.edit_access(edit).await?;
    let text = format!("role {} created with no permissions; see `nokv role grant --help`", args.name);
    Ok(said(args.cluster.output.json, text, &json!(RoleText::of(&new))))
}

async fn remove(args: &NameArgs) -> Result<Answer, Failure> {
    let edit = |_: &_| Ok(Some(Change::DropRole(args.name.clone())));
    args.cluster.placement()?.edit_access(edit).await?;
    let text = format!("role {} dropped", args.name);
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
            return Err(Failure::usage("this permission applies to the whole cluster and takes no key range"));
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
            return Err(Failure::usage("a key range is required: use --prefix, --start and --end, or --all"));
        }
        Ok(range)
    }
}

fn not_granted(role: &Role) -> Failure {
    let advice = "specify the permission as `nokv role list` shows it, including keys and space";
    Failure::not_found(format!("permission of role {}", role.name)).with_advice(advice)
}
