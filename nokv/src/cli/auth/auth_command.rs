//! `nokv auth enable|disable|status|check|export`: whether permissions count, on which nodes, and what they come to for
//! one user and some keys.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use nokv_access::{Action, KeySpace, Rights};
use nokv_proto::accesspb::access_change::Change;
use nokv_proto::accesspb::{AccessTable, Operation};
use nokv_proto::nokvpb::AccessFollower;
use nokv_server::names::Target;
use nokv_topology::KeyText;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::access_calls::{role, rules, token, user};
use super::by_name::check_import;
use crate::auth_text::{GrantText, TableText, UserText};
use crate::cli::cluster::placement_calls::said;
use crate::cli::connect::block_on;
use crate::cli::consent::ConsentArgs;
use crate::cli::data::write_command::definite;
use crate::cli::exit::{Answer, Exit, Failure};
use crate::cli::names::{parse_bucket, parse_space};
use crate::cli::region::args::ClusterArgs;
use crate::cli::table::Table;
use crate::node::auth_file;

/// Most tokens that the note of an import names.
const NAMED_TOKENS_MAX: usize = 10;

/// For the end of `nokv auth --help`.
const STEPS: &str = "\
To create the first administrator on a cluster whose nodes all require TLS (`nokv serve --certs-dir …`):
  nokv user create alice --role root
  nokv auth enable --user alice --certs-dir certs --addr …
A node certificate always has full access, so you cannot be locked out permanently.";

/// While access control is disabled, every client that can connect has full access.
#[derive(Clone, Debug, Args)]
#[command(after_help = STEPS)]
pub(crate) struct AuthCommandArgs {
    #[command(subcommand)]
    command: AuthCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum AuthCommand {
    /// Enable access control
    ///
    /// Takes effect on all nodes within 10 s. The caller must remain an administrator afterwards.
    Enable(ClusterArgs),
    /// Disable access control; roles and users are kept
    Disable(ClusterArgs),
    /// Show whether access control is enabled, and whether all nodes have its latest revision and the same revocation
    /// lists
    Status(ClusterArgs),
    /// Check whether a user has a permission, and show the role that grants it; exit code 1 if denied
    Check(CheckArgs),
    /// Print all roles, users and tokens as JSON for `nokv auth import` or `nokv serve --auth-file`
    Export(ClusterArgs),
    /// Import roles, users and tokens atomically, replacing those with the same names and keeping the others
    Import(ImportArgs),
}

#[derive(Clone, Debug, Args)]
struct CheckArgs {
    /// User to check
    #[arg(id = "of", value_name = "USER")]
    user: String,
    /// Action to check
    #[arg(value_enum)]
    action: ActionArg,
    /// Key to check, or the start of a range
    #[arg(required_unless_present_any = ["space", "bucket"])]
    key: Option<KeyText>,
    /// End of the range (exclusive); - for no upper bound
    end: Option<KeyText>,
    /// Check raw keys instead of transactional keys
    #[arg(long)]
    raw: bool,
    /// Check all entries of this space instead of a key
    #[arg(long, value_name = "NAME", value_parser = parse_space, conflicts_with_all = ["key", "raw"])]
    space: Option<Target>,
    /// Check all entries of this bucket instead of a key
    #[arg(long, value_name = "ACCOUNT/BUCKET", value_parser = parse_bucket,
          conflicts_with_all = ["key", "raw", "space"])]
    bucket: Option<Target>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Clone, Debug, Args)]
struct ImportArgs {
    /// JSON file from `nokv auth export`; importing does not enable or disable access control
    file: PathBuf,
    #[command(flatten)]
    consent: ConsentArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ActionArg {
    Read,
    Write,
}

impl AuthCommandArgs {
    pub(crate) fn json(&self) -> bool {
        match &self.command {
            AuthCommand::Enable(cluster) | AuthCommand::Disable(cluster) | AuthCommand::Status(cluster) => {
                cluster.output.json
            }
            AuthCommand::Check(args) => args.cluster.output.json,
            AuthCommand::Import(args) => args.cluster.output.json,
            AuthCommand::Export(_) => true,
        }
    }
}

pub(crate) fn run(args: &AuthCommandArgs) -> Result<Answer, Failure> {
    match &args.command {
        AuthCommand::Enable(cluster) => block_on(switch(cluster, true))?,
        AuthCommand::Disable(cluster) => block_on(switch(cluster, false))?,
        AuthCommand::Status(cluster) => block_on(status(cluster))?,
        AuthCommand::Check(args) => block_on(check(args))?,
        AuthCommand::Import(args) => block_on(import(args))?,
        AuthCommand::Export(cluster) => block_on(async {
            let table = TableText::of(&cluster.placement()?.access_table().await?);
            let text = serde_json::to_string_pretty(&table).map_err(|error| Failure::error(error.to_string()))?;
            Ok(Answer::ok(format!("{text}\n")))
        })?,
    }
}

async fn import(args: &ImportArgs) -> Result<Answer, Failure> {
    let file = auth_file::read_part(&args.file).map_err(Failure::usage)?;
    if let Some(why) = file.blank_bounds.first().cloned().or_else(|| repeated_name(&file.table)) {
        return Err(Failure::usage(format!("{}: {why}", args.file.display())));
    }
    let new = file.table;
    check_import(&args.cluster, &new.roles).await?;
    if args.consent.shows_preview() {
        let placement = args.cluster.placement()?;
        let old = placement.check_access_change(Change::PutAll(new.clone())).await?;
        let roles = new.roles.iter().filter(|it| role(&old, &it.name).is_ok_and(|old| old != *it)).count();
        // No limits and limits of 0 are the same.
        let users = new.users.iter().map(UserText::of);
        let users = users.filter(|it| user(&old, &it.name).is_ok_and(|old| UserText::of(old) != *it)).count();
        let tokens = new.tokens.iter().filter(|it| token(&old, &it.name).is_ok_and(|old| old != *it)).count();
        let added = added_tokens(&old, &new).len();
        let preview = placement
            .preview(format!("import {}", args.file.display()))
            .await?
            .harmless_if(roles + users + tokens + added == 0);
        let preview =
            preview.item("roles to replace", roles).item("users to replace", users).item("tokens to replace", tokens);
        let preview = preview.item("tokens to add", added);
        if let Some(answer) = args.consent.confirm(&preview, args.cluster.output.json)? {
            return Ok(answer);
        }
    }
    let added = Mutex::new(Vec::new());
    let edit = |old: &AccessTable| {
        *added.lock() = added_tokens(old, &new);
        Ok(Some(Change::PutAll(new.clone())))
    };
    args.cluster.placement()?.edit_access(edit).await?;
    let [roles, users, tokens] = [new.roles.len(), new.users.len(), new.tokens.len()];
    let text = format!("imported roles: {roles}, users: {users}, tokens: {tokens}");
    let answer = said(args.cluster.output.json, text, &json!({ "roles": roles, "users": users, "tokens": tokens }));
    Ok(answer.with_notes(note_of_added(&added.into_inner())))
}

/// The names of the tokens that are in a file and not in the cluster, which may have revoked them.
fn added_tokens(old: &AccessTable, new: &AccessTable) -> Vec<String> {
    let known: BTreeSet<Vec<u8>> = old.tokens.iter().map(|it| it.hash.to_vec()).collect();
    new.tokens.iter().filter(|it| !known.contains(&it.hash[..])).map(|it| it.name.clone()).collect()
}

fn note_of_added(tokens: &[String]) -> Option<String> {
    let names = tokens.chunks(NAMED_TOKENS_MAX).next()?.join(", ");
    let more = if tokens.len() > NAMED_TOKENS_MAX { " and others (see `nokv token list`)" } else { "" };
    Some(format!("added the tokens {names}{more}; any that had been revoked is valid again, so revoke it once more"))
}

/// Describes a role, user or token that is defined twice. Placement would keep the last definition.
fn repeated_name(table: &AccessTable) -> Option<String> {
    let roles = table.roles.iter().map(|it| ("role", it.name.as_str()));
    let users = table.users.iter().map(|it| ("user", it.name.as_str()));
    let tokens = table.tokens.iter().map(|it| ("token", it.name.as_str()));
    let mut seen = BTreeSet::new();
    let (what, name) = roles.chain(users).chain(tokens).find(|it| !seen.insert(*it))?;
    Some(format!("duplicate {what} {name}; merge its definitions, or rename one"))
}

async fn switch(cluster: &ClusterArgs, on: bool) -> Result<Answer, Failure> {
    let edit = |table: &AccessTable| Ok((table.enabled != on).then_some(Change::Enable(on)));
    cluster.placement()?.edit_access(edit).await?;
    let text = format!("access control is {}; all nodes apply the change within 10 s", if on { "on" } else { "off" });
    Ok(said(cluster.output.json, text, &json!({ "enabled": on })))
}

async fn status(cluster: &ClusterArgs) -> Result<Answer, Failure> {
    let response = cluster.placement()?.access().await?;
    let table = response.table.unwrap_or_default();
    let difference = revocations_differ(&response.followers);
    if cluster.output.json {
        let nodes = response.followers.iter().map(|it| {
            let (age_ms, tls) = (it.heard_ms, it.requires_tls);
            json!({
                "store_id": it.store_id, "revision": it.revision, "requires_tls": tls, "heard_ms": age_ms,
                "revoked": it.revocations.map(|it| it.count),
                "revoked_checksum": it.revocations.map(|it| format!("{:016x}", it.checksum)),
            })
        });
        let (enabled, revision) = (table.enabled, table.revision);
        let [roles, users, tokens] = [table.roles.len(), table.users.len(), table.tokens.len()];
        return Ok(Answer::json(&json!({
            "enabled": enabled, "revision": revision, "roles": roles, "users": users, "tokens": tokens,
            "nodes": nodes.collect::<Value>(), "revocations_differ": difference.is_some(),
        })));
    }
    let mut text = format!(
        "access control is {}; revision {}; roles: {}, users: {}, tokens: {}\n",
        if table.enabled { "on" } else { "off: every client that can connect has full access" },
        table.revision,
        table.roles.len(),
        table.users.len(),
        table.tokens.len()
    );
    let mut nodes = Table::new(&["STORE", "REVISION", "TLS", "LAST-SEEN", "REVOKED"]);
    for it in &response.followers {
        let tls = if it.requires_tls { "required" } else { "not required" };
        let heard = format!("{} s ago", it.heard_ms / 1_000);
        let revoked = it.revocations.map_or_else(|| "-".to_owned(), |it| it.count.to_string());
        nodes.row([it.store_id.to_string(), it.revision.to_string(), tls.to_owned(), heard, revoked]);
    }
    text.push_str(&nodes.render());
    text.extend(difference);
    Ok(Answer::ok(text))
}

/// A warning that groups the stores by their revocation lists, if these are not all the same.
fn revocations_differ(followers: &[AccessFollower]) -> Option<String> {
    let mut stores: BTreeMap<(u64, u64), Vec<String>> = BTreeMap::new();
    for (it, store) in followers.iter().filter_map(|node| Some((node.revocations?, node.store_id))) {
        stores.entry((it.count, it.checksum)).or_default().push(store.to_string());
    }
    let groups: Vec<String> =
        stores.iter().rev().map(|((count, _), stores)| format!("{count} on store {}", stores.join(", "))).collect();
    (groups.len() > 1).then(|| {
        format!(
            "warning: the revocation lists differ ({}); run `nokv cert update-crl`, and copy ca.crl to every node\n",
            groups.join("; ")
        )
    })
}

async fn check(args: &CheckArgs) -> Result<Answer, Failure> {
    let table = args.cluster.placement()?.access_table().await?;
    let rights = rules(&table)?.user(&args.user);
    let rights = rights.ok_or_else(|| Failure::not_found(format!("user {:?}", args.user)))?;
    let (action, operation) = match args.action {
        ActionArg::Read => (Action::Read, Operation::Read),
        ActionArg::Write => (Action::Write, Operation::Write),
    };
    let space = if args.raw { KeySpace::Raw } else { KeySpace::Txn };
    let (key, target) = (args.key.clone().unwrap_or_default(), args.space.as_ref().or(args.bucket.as_ref()));
    let reasons = match (target, &args.end) {
        (Some(target), _) => {
            let needed = args.cluster.grant_on(target.clone(), operation).await?.ranges().into_iter().map(|it| {
                let action = if it.operation() == operation { action } else { Action::Read };
                deciding(&rights, action, space, &it.start, Some(&it.end))
            });
            // The grants on the entries are the ones to show.
            needed.reduce(|entries, other| entries.and_then(|grants| other.and(Ok(grants)))).unwrap_or(Err(Vec::new()))
        }
        (None, None) => deciding(&rights, action, space, &definite(&key)?, None),
        (None, Some(end)) => deciding(&rights, action, space, key.as_bytes(), Some(end.as_bytes())),
    };
    let (allowed, grants) = match &reasons {
        Ok(grants) => (true, grants),
        Err(_) => (false, &Vec::new()),
    };
    let exit = if allowed { Exit::Ok } else { Exit::Error };
    let denied_at = reasons.as_ref().err().map(|key| KeyText::from_bytes(key.clone()));
    if args.cluster.output.json {
        let grants: Value = grants.iter().map(|(role, grant)| json!({ "role": role, "grant": grant })).collect();
        let value = json!({ "allowed": allowed, "grants": grants, "denied_at": denied_at, "enabled": table.enabled });
        return Ok(Answer::json(&value).with_exit(exit));
    }
    let text = match (denied_at, target) {
        (Some(_), Some(target)) => format!("denied: no role of {} allows it in {target}\n", args.user),
        (None, Some(target)) => {
            let roles: BTreeSet<_> = grants.iter().map(|(role, _)| role).collect();
            roles.iter().map(|role| format!("allowed by role {role}: {target}\n")).collect()
        }
        (Some(key), None) => format!("denied: no role of {} allows it at key {key}\n", args.user),
        (None, None) => {
            let line = |(role, grant): &(String, GrantText)| format!("allowed by role {role}: {}\n", grant.line());
            grants.iter().map(line).collect()
        }
    };
    let answer = Answer::ok(text).with_exit(exit);
    let note = "access control is off: every client has full access until you run `nokv auth enable`";
    Ok(if table.enabled { answer } else { answer.with_note(note.to_owned()) })
}

/// The grants that allow it together, each beginning where the one before ends, or the first key that none covers.
/// Without `end`, one key is meant; with an empty one, all that follow.
fn deciding(
    rights: &Rights,
    action: Action,
    space: KeySpace,
    start: &[u8],
    end: Option<&[u8]>,
) -> Result<Vec<(String, GrantText)>, Vec<u8>> {
    let (mut at, mut found) = (start.to_vec(), Vec::new());
    loop {
        let grant = rights.why(action, space, &at).ok_or_else(|| at.clone())?;
        found.extend(
            GrantText::of_parts(grant.operation, grant.spaces, &grant.range).map(|it| (grant.role.clone(), it)),
        );
        let reaches = &grant.range.end;
        match end {
            None => return Ok(found),
            Some(_) if reaches.is_empty() => return Ok(found),
            Some(end) if !end.is_empty() && end <= reaches.as_slice() => return Ok(found),
            Some(_) => at.clone_from(reaches),
        }
    }
}
