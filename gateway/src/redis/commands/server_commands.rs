//! Commands about the gateway: what clients ask before they begin, to decide what they may use.
//! Settings that have no meaning here have the values by which clients leave them alone.

use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use nokv_spaces::Counts;

use super::table::{COMMANDS, CONTAINERS, Command, by_name};
use crate::accept::CONNECTIONS_MAX;
use crate::redis::connection::session::Context;
use crate::redis::exec::database::DATABASES;
use crate::redis::protocol::glob::matches;
use crate::redis::protocol::reply::Reply;

/// The release of Redis whose commands and error texts these are.
pub(crate) const REDIS_VERSION: &str = "7.0.15";

pub(crate) fn ok(_: &mut Context<'_>, _: &[Bytes]) -> Reply {
    Reply::OK
}

/// There are no functions to remove.
pub(crate) fn function_flush(_: &mut Context<'_>, args: &[Bytes]) -> Reply {
    match args {
        [_, _, mode] if !mode.eq_ignore_ascii_case(b"sync") && !mode.eq_ignore_ascii_case(b"async") => {
            Reply::error("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
        }
        [_, name, _, _, ..] => Reply::error(format!(
            "ERR unknown subcommand or wrong number of arguments for '{}'. Try FUNCTION HELP.",
            String::from_utf8_lossy(name)
        )),
        _ => Reply::OK,
    }
}

/// A gateway takes writes, and has no replicas that clients could read from.
pub(crate) fn role(context: &mut Context<'_>, _: &[Bytes]) -> Reply {
    if context.shared.gateway.client().is_standby() {
        // Clients cannot connect to the primary through an address that the gateway would know.
        let [host, port, offset] = [Reply::text(""), Reply::Integer(0), Reply::Integer(0)];
        return Reply::Array(vec![Reply::text("slave"), host, port, Reply::text("connected"), offset]);
    }
    Reply::Array(vec![Reply::text("master"), Reply::Integer(0), Reply::Array(Vec::new())])
}

pub(crate) fn time(context: &mut Context<'_>, _: &[Bytes]) -> Reply {
    // A gateway that has just begun knows no other time than its machine's.
    let here = || u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros());
    time_reply(context.shared.clock.guess_us().unwrap_or_else(|| here().unwrap_or_default()))
}

/// The reply to `TIME`.
pub(super) fn time_reply(now_us: u64) -> Reply {
    Reply::Array([now_us / 1_000_000, now_us % 1_000_000].map(|part| Reply::text(part.to_string())).into())
}

/// Names of all commands, without subcommands.
fn names() -> impl Iterator<Item = &'static str> {
    let others = CONTAINERS.iter().copied().filter(|name| by_name(name).is_none());
    COMMANDS.iter().map(|command| command.name).filter(|name| !name.contains('|')).chain(others)
}

/// The subcommands of a command.
fn within(name: &str) -> impl Iterator<Item = &'static Command> {
    COMMANDS.iter().filter(move |command| command.name.split_once('|').is_some_and(|(container, _)| container == name))
}

pub(crate) fn command(_: &mut Context<'_>, _: &[Bytes]) -> Reply {
    Reply::Array(names().map(info_of).collect())
}

pub(crate) fn count(_: &mut Context<'_>, _: &[Bytes]) -> Reply {
    Reply::length(names().count())
}

pub(crate) fn command_info(_: &mut Context<'_>, args: &[Bytes]) -> Reply {
    let asked = args.get(2..).unwrap_or_default();
    if asked.is_empty() {
        return Reply::Array(names().map(info_of).collect());
    }
    Reply::Array(asked.iter().map(|name| info_of(&String::from_utf8_lossy(name).to_ascii_lowercase())).collect())
}

fn info_of(name: &str) -> Reply {
    let known = by_name(name);
    if known.is_none() && !CONTAINERS.contains(&name) {
        return Reply::Nil;
    }
    // Of keys whose number is among the arguments, no place is named.
    let (first, last, step) = known.map(|command| command.keys).filter(|keys| keys.1 != 0).unwrap_or_default();
    let access = known.filter(|command| command.keys.0 > 0).map(|command| command.writes());
    let flags = access.map(|writes| if writes { ("write", "@write") } else { ("readonly", "@read") });
    let place = |place: isize| Reply::Integer(i64::try_from(place).unwrap_or_default());
    Reply::Array(vec![
        Reply::text(name.to_owned()),
        place(known.map_or(-2, |command| command.arity)),
        Reply::Set(flags.iter().map(|(flag, _)| Reply::Simple(flag)).collect()),
        Reply::length(first),
        place(last),
        Reply::length(step),
        Reply::Set(flags.iter().map(|(_, category)| Reply::Simple(category)).collect()),
        Reply::Array(Vec::new()),
        Reply::Array(Vec::new()),
        Reply::Array(if name.contains('|') { Vec::new() } else { within(name).map(|sub| info_of(sub.name)).collect() }),
    ])
}

pub(crate) fn docs(_: &mut Context<'_>, args: &[Bytes]) -> Reply {
    let asked: Vec<String> =
        args.iter().skip(2).map(|name| String::from_utf8_lossy(name).to_ascii_lowercase()).collect();
    let wanted = names().filter(|name| asked.is_empty() || asked.iter().any(|asked| asked == name));
    Reply::Map(wanted.map(|name| (Reply::text(name), docs_of(name))).collect())
}

fn docs_of(name: &str) -> Reply {
    let described = by_name(name).or_else(|| within(name).next());
    let summary = by_name(name).map_or("A container for subcommands", |command| command.summary);
    let mut docs = vec![
        (Reply::text("summary"), Reply::text(summary)),
        (Reply::text("group"), Reply::text(described.map_or("server", |command| command.group))),
    ];
    if !name.contains('|') && within(name).next().is_some() {
        let subs = within(name).map(|sub| (Reply::text(sub.name), docs_of(sub.name))).collect();
        docs.push((Reply::text("subcommands"), Reply::Map(subs)));
    }
    Reply::Map(docs)
}

pub(crate) fn info(context: &mut Context<'_>, args: &[Bytes]) -> Reply {
    let shared = context.shared;
    let uptime = shared.began.elapsed().as_secs();
    let clients = shared.sessions.all.lock().len();
    let waiting = shared.waiters.count();
    let port = context.session.shown.local.port();
    let role = if shared.gateway.client().is_standby() { "slave" } else { "master" };
    let sections = [
        (
            "Server",
            format!(
                "redis_version:{REDIS_VERSION}\r\nredis_mode:standalone\r\nos:{}\r\narch_bits:64\r\nprocess_id:{}\r\n\
                 tcp_port:{port}\r\nuptime_in_seconds:{uptime}\r\nuptime_in_days:{}\r\n",
                std::env::consts::OS,
                std::process::id(),
                uptime / 86_400
            ),
        ),
        (
            "Clients",
            format!("connected_clients:{clients}\r\nmaxclients:{CONNECTIONS_MAX}\r\nblocked_clients:{waiting}\r\n"),
        ),
        ("Persistence", "loading:0\r\nasync_loading:0\r\naof_enabled:1\r\n".to_owned()),
        ("Replication", format!("role:{role}\r\nconnected_slaves:0\r\n")),
        ("Cluster", "cluster_enabled:0\r\n".to_owned()),
        ("Keyspace", keyspace(context)),
    ];
    let wanted = sections.iter().filter(|(name, _)| wants_section(args, name));
    let text: Vec<_> = wanted.map(|(name, text)| format!("# {name}\r\n{text}")).collect();
    Reply::Verbatim(text.join("\r\n").into())
}

/// True if `INFO` with these arguments shows `section`.
pub(crate) fn wants_section(args: &[Bytes], section: &str) -> bool {
    let names = [section, "all", "default", "everything"];
    let is_named = |asked: &Bytes| names.iter().any(|name| asked.eq_ignore_ascii_case(name.as_bytes()));
    args.len() <= 1 || args.iter().skip(1).any(is_named)
}

/// A line for each database that had keys when it was last swept.
fn keyspace(context: &Context<'_>) -> String {
    let counts = context.shared.counts.lock();
    let line = |(number, counts): (&usize, &Counts)| {
        format!("db{number}:keys={},expires={},avg_ttl=0\r\n", counts.entries, counts.ending)
    };
    counts.iter().filter(|(_, counts)| counts.entries > 0).map(line).collect()
}

/// Settings as they are, and stay.
fn settings(context: &Context<'_>) -> [(&'static str, String); 9] {
    [
        ("appendfsync", "always".to_owned()),
        ("appendonly", "yes".to_owned()),
        ("databases", DATABASES.to_string()),
        ("maxclients", CONNECTIONS_MAX.to_string()),
        ("maxmemory", "0".to_owned()),
        ("maxmemory-policy", "noeviction".to_owned()),
        ("proto-max-bulk-len", context.shared.limits.string_bytes.to_string()),
        ("save", String::new()),
        ("timeout", "0".to_owned()),
    ]
}

pub(crate) fn config_get(context: &mut Context<'_>, args: &[Bytes]) -> Reply {
    let wanted = settings(context).into_iter().filter_map(|(name, value)| {
        let asked = args.iter().skip(2).find(|pattern| matches(&pattern.to_ascii_lowercase(), name.as_bytes()))?;
        // A name that is no pattern is returned as it was spelt.
        let name = if asked.eq_ignore_ascii_case(name.as_bytes()) { asked.clone() } else { name.into() };
        Some((Reply::Bulk(name), Reply::text(value)))
    });
    Reply::Map(wanted.collect())
}

/// Nothing can be changed. Allowed is what changes nothing: the value that a setting has, and how Redis keeps small
/// collections in memory.
pub(crate) fn config_set(context: &mut Context<'_>, args: &[Bytes]) -> Reply {
    const IN_MEMORY: [&str; 5] = ["hash-max-*", "set-max-*", "zset-max-*", "list-max-*", "list-compress-depth"];
    let (pairs, rest) = args.get(2..).unwrap_or_default().as_chunks();
    if !rest.is_empty() {
        return Reply::error("ERR wrong number of arguments for 'config|set' command");
    }
    let settings = settings(context);
    let is_allowed = |[name, value]: &[Bytes; 2]| {
        let name = name.to_ascii_lowercase();
        IN_MEMORY.iter().any(|pattern| matches(pattern.as_bytes(), &name))
            || settings.iter().any(|(known, has)| known.as_bytes() == name && has.as_bytes() == value)
    };
    match pairs.iter().find(|pair| !is_allowed(pair)) {
        Some([name, _]) => Reply::error(format!(
            "ERR CONFIG SET failed (possibly related to argument '{}') - can't set immutable config",
            String::from_utf8_lossy(name)
        )),
        None => Reply::OK,
    }
}
