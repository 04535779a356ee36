//! `nokv role create|grant|revoke|list|drop`: what users may do, under a name.
//! A role has grants for ranges of keys, and a right over the cluster as a whole.

use std::slice::from_ref;

use clap::{Args, Subcommand, ValueEnum};
use nokv_access::{KeyRange, ROOT};
use nokv_proto::accesspb::access_change::Change;
use nokv_proto::accesspb::{Grant, KeySpaces, Operation, Right, Role};
use nokv_server::names::{NamedGrant, Target};
use nokv_spaces::RESERVED;
use nokv_topology::{KeyText, KeyTextError};
use serde_json::{Value, json};

use super::access_calls::role;
use super::by_name::{granted_spaces, is_dropped, replace, role_json};
use crate::auth_text::{GrantText, RoleText, SpaceText, is_blank};
use crate::cli::cluster::placement_calls::said;
use crate::cli::connect::block_on;
use crate::cli::exit::{Answer, Failure};
use crate::cli::names::{parse_bucket, parse_space};
use crate::cli::region::args::ClusterArgs;
use crate::cli::table::Table;
use crate::key_view::Names;

/// For the end of `nokv role --help`.
const EXAMPLES: &str = "\
  nokv role create app
  nokv role grant app readwrite --prefix app/
  nokv role grant app readwrite --space orders
  nokv role grant app read --bucket shop/carts
  nokv role grant app read --start a --end c --space raw
  nokv role grant app monitor

The built-in role \"root\" has all permissions and cannot be changed.";
const OPEN_END: &str = "the range has no end, so it includes all spaces, buckets and Redis databases; to exclude them, \
                        revoke it, and grant it with --end hex:ff4e4b";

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
    /// Grant a role a permission on a key range, a space, a bucket or the cluster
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
    /// (also manage regions, stores and safe points), admin (also manage users, settings and backups). audit: record
    /// the users' reads and writes in the audit log. impersonate: let a gateway act on behalf of users who present a
    /// certificate to it
    #[arg(value_enum)]
    permission: Permission,
    /// Apply to keys with this prefix
    #[arg(long, value_name = "PREFIX", conflicts_with_all = ["start", "end", "all"])]
    prefix: Option<KeyText>,
    /// Start of the key range (inclusive); - for no lower bound
    #[arg(long, value_name = "KEY", conflicts_with = "all", value_parser = parse_bound)]
    start: Option<Bound>,
    /// End of the key range (exclusive); - for no upper bound [default: no upper bound]
    #[arg(long, value_name = "KEY", conflicts_with = "all", value_parser = parse_bound)]
    end: Option<Bound>,
    /// Apply to all keys
    #[arg(long)]
    all: bool,
    /// Apply to the space with this name. The words txn and raw instead restrict a key range to transactional or raw
    /// keys
    #[arg(long, value_name = "NAME", value_parser = parse_space)]
    space: Option<Target>,
    /// Apply to the space with this name, even if that is txn or raw
    #[arg(long, value_name = "NAME", value_parser = parse_space, conflicts_with = "space")]
    space_name: Option<Target>,
    /// Apply to this bucket and its indexes
    #[arg(long, value_name = "ACCOUNT/BUCKET", value_parser = parse_bucket,
          conflicts_with_all = ["space", "space_name"])]
    bucket: Option<Target>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// A value of `--start` or `--end`.
#[derive(Clone, Debug)]
struct Bound {
    key: KeyText,
    is_blank: bool,
}

fn parse_bound(text: &str) -> Result<Bound, KeyTextError> {
    Ok(Bound { key: text.parse()?, is_blank: is_blank(text) })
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
    // A revocation takes the arguments with which release 0.3 made the grant.
    if adds {
        args.refuse_blank_bounds()?;
    }
    // A revocation looks nothing up, so it also works for a space that is dropped or unavailable.
    let named = match args.target()?.zip(args.operation()).filter(|_| adds) {
        Some((target, operation)) => Some(args.cluster.grant_on(target.clone(), operation).await?),
        None => None,
    };
    let placement = args.cluster.placement()?;
    let edit = |table: &_| {
        let before = role(table, &args.role)?;
        let mut after = before.clone();
        args.apply(&mut after, adds, named.as_ref())?;
        Ok((after != *before).then_some(Change::PutRole(after)))
    };
    placement.edit_access(edit).await?;
    let now = &placement.read_back(|it| role(it, &args.role), "the change was made; see `nokv role list`").await?;
    let names = args.cluster.names_in_time(granted_spaces(from_ref(now))).await;
    let answer = match args.cluster.output.json {
        true => Answer::json(&role_json(now, names.as_ref())),
        false => Answer::ok(describe(from_ref(now), names.as_ref()).render()),
    };
    Ok(answer.with_notes((adds && args.runs_into_spaces()).then_some(OPEN_END)))
}

async fn list(args: &ClusterArgs) -> Result<Answer, Failure> {
    let roles = args.placement()?.access_table().await?.roles;
    let names = args.names_in_time(granted_spaces(&roles)).await;
    if args.output.json {
        return Ok(Answer::json(&roles.iter().map(|role| role_json(role, names.as_ref())).collect::<Value>()));
    }
    let mut table = describe(&roles, names.as_ref());
    table.row([ROOT, "admin", "", ""].map(str::to_owned));
    table.row([ROOT, "readwrite", "", "all"].map(str::to_owned));
    Ok(Answer::ok(table.render()))
}

/// A line for each thing that a role allows.
fn describe(roles: &[Role], names: Option<&Names>) -> Table {
    let mut table = Table::new(&["ROLE", "PERMISSION", "SPACE", "KEYS"]);
    for stored in roles {
        let role = RoleText::of(stored);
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
        let (mut named, mut at) = (NamedGrant::among(&stored.grants).peekable(), 0);
        while let Some(grant) = stored.grants.get(at) {
            let named = named.next_if(|(positions, _)| positions.start == at);
            at = named.as_ref().map_or(at + 1, |(positions, _)| positions.end);
            let Some(grant) = GrantText::of(grant) else { continue };
            let (space, keys) = match named {
                Some((_, it)) if is_dropped(&it, names) == Some(true) => ("", format!("{} (dropped)", it.target)),
                Some((_, it)) => ("", it.target.to_string()),
                None => (grant.space.map_or("", SpaceText::word), grant.keys()),
            };
            row(&mut table, grant.operation.word(), space, &keys);
        }
    }
    table
}

impl GrantArgs {
    /// `None` for a permission on the cluster.
    fn operation(&self) -> Option<Operation> {
        match self.permission {
            Permission::Read => Some(Operation::Read),
            Permission::Write => Some(Operation::Write),
            Permission::ReadWrite => Some(Operation::ReadWrite),
            _ => None,
        }
    }

    /// `--space txn` or `--space raw`.
    fn key_space(&self) -> Option<SpaceText> {
        SpaceText::from_str(&self.space.as_ref()?.name, false).ok()
    }

    fn has_range(&self) -> bool {
        self.all || self.prefix.is_some() || self.start.is_some() || self.end.is_some()
    }

    /// An unset variable of a shell must not open one side of a range.
    fn refuse_blank_bounds(&self) -> Result<(), Failure> {
        for (flag, bound) in [("--start", &self.start), ("--end", &self.end)] {
            if bound.as_ref().is_some_and(|it| it.is_blank) {
                let advice = format!("specify a key; for a range that is open on this side, write {flag} -");
                return Err(Failure::usage(format!("{flag} is empty")).with_advice(advice));
            }
        }
        Ok(())
    }

    /// Whether the range begins among plain keys and has no end. The keys of spaces follow them.
    fn runs_into_spaces(&self) -> bool {
        self.start.as_ref().is_some_and(|it| it.key.as_bytes() < RESERVED)
            && self.key_space() != Some(SpaceText::Raw)
            && self.range().is_ok_and(|it| it.end.is_empty())
    }

    /// The space or bucket that is named.
    fn target(&self) -> Result<Option<&Target>, Failure> {
        let space = self.space.as_ref().filter(|_| self.key_space().is_none());
        match space.or(self.space_name.as_ref()).or(self.bucket.as_ref()) {
            Some(target) if self.has_range() => Err(Failure::usage(format!(
                "{target} is granted as a whole; a key range can only be combined with --space txn or --space raw"
            ))),
            target => Ok(target),
        }
    }

    /// Grants it to the role, or takes it away.
    fn apply(&self, role: &mut Role, adds: bool, named: Option<&NamedGrant>) -> Result<(), Failure> {
        let Some(operation) = self.operation() else { return self.apply_to_cluster(role, adds) };
        if let Some(target) = self.target()? {
            return if replace(role, target, operation, named) || adds { Ok(()) } else { Err(not_granted(role)) };
        }
        let KeyRange { start, end } = self.range()?;
        let spaces = self.key_space().map_or(KeySpaces::All, SpaceText::to_wire).into();
        let grant = Grant { operation: operation.into(), spaces, start: start.into(), end: end.into() };
        match (role.grants.contains(&grant), adds) {
            (true, true) => {}
            (false, true) => role.grants.push(grant),
            // An imported role may have it more than once.
            (true, false) => role.grants.retain(|there| *there != grant),
            (false, false) => return Err(not_granted(role)),
        }
        Ok(())
    }

    fn apply_to_cluster(&self, role: &mut Role, adds: bool) -> Result<(), Failure> {
        if self.has_range() || self.space.is_some() || self.target()?.is_some() {
            return Err(Failure::usage("this permission applies to the whole cluster and takes no key range"));
        }
        match self.permission {
            Permission::Monitor => set_right(role, Right::Monitor, adds)?,
            Permission::Operate => set_right(role, Right::Operate, adds)?,
            Permission::Admin => set_right(role, Right::Admin, adds)?,
            Permission::Audit => role.audits_data = adds,
            Permission::Impersonate => role.impersonates = adds,
            Permission::Read | Permission::Write | Permission::ReadWrite => {}
        }
        Ok(())
    }

    /// An empty key, as an unset variable of a shell gives it, must not come to mean every key.
    fn range(&self) -> Result<KeyRange, Failure> {
        let range = match (&self.prefix, &self.start, &self.end) {
            _ if self.all => return Ok(KeyRange::default()),
            (Some(prefix), ..) => KeyRange::of_prefix(prefix.as_bytes()),
            (None, start, end) => {
                let key = |it: &Option<Bound>| it.as_ref().map(|it| it.key.as_bytes().to_vec()).unwrap_or_default();
                KeyRange { start: key(start), end: key(end) }
            }
        };
        if range.is_all() {
            let advice = match self.key_space().map(SpaceText::word) {
                Some(word) => format!("--space {word} means {word} keys; for a space so named use --space-name {word}"),
                None => "or name a space with --space NAME, or a bucket with --bucket ACCOUNT/BUCKET".to_owned(),
            };
            let failure = Failure::usage("a key range is required: use --prefix, --start and --end, or --all");
            return Err(failure.with_advice(advice));
        }
        Ok(range)
    }
}

fn set_right(role: &mut Role, right: Right, adds: bool) -> Result<(), Failure> {
    // Each includes those below it.
    match adds {
        true => role.right = role.right.max(right.into()),
        false if role.right == i32::from(right) => role.right = Right::None.into(),
        false => return Err(not_granted(role)),
    }
    Ok(())
}

fn not_granted(role: &Role) -> Failure {
    let advice = "specify the permission as `nokv role list` shows it, including keys and space";
    Failure::not_found(format!("permission of role {}", role.name)).with_advice(advice)
}
