//! The commands, in the order of the manual, which a test compares with this. Arity and places of keys are as Redis
//! counts them, the command's name included.

use std::collections::HashMap;
use std::sync::LazyLock;

use bytes::Bytes;

use super::bitmaps;
use super::client_commands as client;
use super::element_scans as scans;
use super::entries;
use super::hashes;
use super::lists;
use super::ranges::Range;
use super::score_combine as combine;
use super::score_range;
use super::scripts::{Evaluation, Memory};
use super::server_commands as server;
use super::sets;
use super::sorted_sets as sorted;
use super::strings;
use super::times;
use super::wait_commands as wait;
use crate::redis::connection::barrier::BarrierCommand;
use crate::redis::connection::session::Context;
use crate::redis::exec::view::{Outcome, Scope};
use crate::redis::protocol::number::integer;
use crate::redis::protocol::reply::Reply;

/// How a command is run.
#[derive(Clone, Copy)]
pub(crate) enum Action {
    /// At once, on the state of the connection.
    Session(fn(&mut Context<'_>, &[Bytes]) -> Reply),
    /// On single entries, with others in one transaction.
    Entries(fn(&mut Scope<'_>, &[Bytes]) -> Outcome),
    /// The same, but without a reply until there is something, unless it is part of a transaction.
    Waits(fn(&mut Scope<'_>, &[Bytes]) -> Outcome),
    /// As its script says, with others in one transaction.
    Script(Evaluation),
    /// On a whole database.
    Range(Range),
    /// When all before it is done.
    BarrierCommand(BarrierCommand),
}

/// What a command does with its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    None,
    Reads,
    /// It may read several elements, which are to be of one moment.
    ReadsMany,
    /// It reads them, and may change them.
    Changes,
    /// It writes them whatever they were, unless its options say otherwise.
    Sets,
}

/// Places of keys among the arguments: the first, the last (negative: counted from the end), and the step. A last place
/// of 0: as many keys as the argument before the first says; and then a step of 0: what stands before that is one too.
type Keys = (usize, isize, usize);

/// A row of the table.
pub(crate) struct Command {
    /// In small letters; a subcommand's has the command's before it, with a bar between.
    pub(crate) name: &'static str,
    /// Number of arguments; negative: at least so many.
    pub(crate) arity: isize,
    pub(crate) access: Access,
    pub(crate) keys: Keys,
    pub(crate) action: Action,
    pub(crate) group: &'static str,
    pub(crate) summary: &'static str,
}

const NO_KEYS: Keys = (0, 0, 0);
const ONE: Keys = (1, 1, 1);
const THIRD: Keys = (2, 2, 1);
const TWO: Keys = (1, 2, 1);
const ALL: Keys = (1, -1, 1);
const BEHIND_ONE: Keys = (2, -1, 1);
const BEFORE_TIME: Keys = (1, -2, 1);
const PAIRS: Keys = (1, -1, 2);
const COUNTED: Keys = (2, 0, 1);
const COUNTED_BEHIND_ONE: Keys = (3, 0, 1);
const TARGET_AND_COUNTED: Keys = (3, 0, 0);

impl Command {
    /// The keys among a command's arguments.
    pub(crate) fn keys_of<'a>(&self, args: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> + use<'a> {
        let (first, last, step) = self.keys;
        let behind = match last {
            ..0 => args.len().saturating_add_signed(last + 1),
            // A wrong number is the command's to refuse.
            0 if first > 0 => args
                .get(first - 1)
                .and_then(|count| integer(count))
                .map_or(first, |count| first.saturating_add(usize::try_from(count).unwrap_or(0)).min(args.len())),
            _ => last.unsigned_abs() + 1,
        };
        let places = if first == 0 { 0..0 } else { first..behind };
        let target = if (last, step) == (0, 0) { first.saturating_sub(2)..first.saturating_sub(1) } else { 0..0 };
        let keys = args.get(places).unwrap_or_default().iter().step_by(step.max(1));
        args.get(target).unwrap_or_default().iter().chain(keys)
    }

    pub(crate) fn takes(&self, args: usize) -> bool {
        if self.arity < 0 { args >= self.arity.unsigned_abs() } else { args == self.arity.unsigned_abs() }
    }

    /// Whether it has to wait once its sender's share is used up. What asks for no keys counts, but is served:
    /// libraries do not look at the reply to `SELECT`, and would go on in another database.
    pub(crate) fn waits_for_share(&self) -> bool {
        match self.action {
            Action::Session(_) => false,
            Action::BarrierCommand(alone) => alone == BarrierCommand::Exec,
            Action::Entries(_) | Action::Waits(_) | Action::Script(_) | Action::Range(_) => true,
        }
    }

    pub(crate) fn writes(&self) -> bool {
        matches!(self.access, Access::Changes | Access::Sets)
            || matches!(self.action, Action::Range(Range::FlushDb | Range::FlushAll))
    }
}

const fn session(
    name: &'static str,
    arity: isize,
    run: fn(&mut Context<'_>, &[Bytes]) -> Reply,
    group: &'static str,
    summary: &'static str,
) -> Command {
    Command { name, arity, access: Access::None, keys: NO_KEYS, action: Action::Session(run), group, summary }
}

const fn alone(
    name: &'static str,
    arity: isize,
    run: BarrierCommand,
    group: &'static str,
    summary: &'static str,
) -> Command {
    Command { name, arity, access: Access::None, keys: NO_KEYS, action: Action::BarrierCommand(run), group, summary }
}

const fn range(name: &'static str, arity: isize, run: Range, group: &'static str, summary: &'static str) -> Command {
    Command { name, arity, access: Access::None, keys: NO_KEYS, action: Action::Range(run), group, summary }
}

const fn string(
    name: &'static str,
    arity: isize,
    access: Access,
    keys: Keys,
    run: fn(&mut Scope<'_>, &[Bytes]) -> Outcome,
    summary: &'static str,
) -> Command {
    Command { name, arity, access, keys, action: Action::Entries(run), group: "string", summary }
}

const fn generic(
    name: &'static str,
    arity: isize,
    access: Access,
    keys: Keys,
    run: fn(&mut Scope<'_>, &[Bytes]) -> Outcome,
    summary: &'static str,
) -> Command {
    Command { name, arity, access, keys, action: Action::Entries(run), group: "generic", summary }
}

const fn waits(
    name: &'static str,
    arity: isize,
    keys: Keys,
    run: fn(&mut Scope<'_>, &[Bytes]) -> Outcome,
    group: &'static str,
    summary: &'static str,
) -> Command {
    Command { name, arity, access: Access::Changes, keys, action: Action::Waits(run), group, summary }
}

const fn eval(name: &'static str, by_digest: bool, is_read_only: bool, summary: &'static str) -> Command {
    let access = if is_read_only { Access::ReadsMany } else { Access::Changes };
    let action = Action::Script(Evaluation { by_digest, is_read_only });
    Command { name, arity: -3, access, keys: COUNTED_BEHIND_ONE, action, group: "scripting", summary }
}

const fn hash(
    name: &'static str,
    arity: isize,
    access: Access,
    run: fn(&mut Scope<'_>, &[Bytes]) -> Outcome,
    summary: &'static str,
) -> Command {
    Command { name, arity, access, keys: ONE, action: Action::Entries(run), group: "hash", summary }
}

const fn set(
    name: &'static str,
    arity: isize,
    access: Access,
    keys: Keys,
    run: fn(&mut Scope<'_>, &[Bytes]) -> Outcome,
    summary: &'static str,
) -> Command {
    Command { name, arity, access, keys, action: Action::Entries(run), group: "set", summary }
}

const fn list(
    name: &'static str,
    arity: isize,
    access: Access,
    keys: Keys,
    run: fn(&mut Scope<'_>, &[Bytes]) -> Outcome,
    summary: &'static str,
) -> Command {
    Command { name, arity, access, keys, action: Action::Entries(run), group: "list", summary }
}

const fn zset(
    name: &'static str,
    arity: isize,
    access: Access,
    keys: Keys,
    run: fn(&mut Scope<'_>, &[Bytes]) -> Outcome,
    summary: &'static str,
) -> Command {
    Command { name, arity, access, keys, action: Action::Entries(run), group: "sorted-set", summary }
}

use Access::{Changes, Reads, ReadsMany, Sets};

/// All commands.
pub(crate) static COMMANDS: &[Command] = &[
    alone("hello", -1, BarrierCommand::Hello, "connection", "Greets the server and chooses the protocol's version"),
    alone("auth", -2, BarrierCommand::Auth, "connection", "Chooses an account, in the name of a token"),
    session("ping", -1, client::ping, "connection", "Replies at once"),
    session("echo", 2, client::echo, "connection", "Returns the text given"),
    session("select", 2, client::select, "connection", "Chooses a database"),
    alone("quit", -1, BarrierCommand::Quit, "connection", "Ends the connection"),
    alone("reset", 1, BarrierCommand::Reset, "connection", "Makes the connection as good as new"),
    session("client|id", 2, client::id, "connection", "The connection's number"),
    session("client|getname", 2, client::getname, "connection", "The connection's name"),
    session("client|setname", 3, client::setname, "connection", "Names the connection"),
    session("client|setinfo", 4, client::setinfo, "connection", "Names the client's library and its version"),
    session(
        "client|no-evict",
        3,
        client::no_evict,
        "connection",
        "Nothing: no connection is closed for want of memory",
    ),
    session("client|info", 2, client::info, "connection", "What is known of the connection"),
    session("client|list", -2, client::list, "connection", "What is known of all connections to this gateway"),
    session("command", -1, server::command, "server", "All commands"),
    session("command|count", 2, server::count, "server", "The number of commands"),
    session("command|info", -2, server::command_info, "server", "Commands with arity and places of keys"),
    session("command|docs", -2, server::docs, "server", "Commands with a summary"),
    session("info", -1, server::info, "server", "What clients decide by"),
    session("role", 1, server::role, "server", "Says that it takes writes"),
    session("time", 1, server::time, "server", "The cluster's time"),
    session("config|get", -3, server::config_get, "server", "The values of settings"),
    session("config|set", -4, server::config_set, "server", "Sets what does not matter here"),
    session("config|resetstat", 2, server::ok, "server", "Nothing: there are no such statistics"),
    session("function|flush", -2, server::ok, "scripting", "Nothing: there are no functions"),
    range("dbsize", 1, Range::DbSize, "server", "The number of keys"),
    range("flushdb", -1, Range::FlushDb, "server", "Removes all keys of the database"),
    range("flushall", -1, Range::FlushAll, "server", "Removes all keys of all databases"),
    generic("del", -2, Changes, ALL, entries::del, "Removes keys"),
    generic("unlink", -2, Changes, ALL, entries::del, "Removes keys"),
    generic("exists", -2, Reads, ALL, entries::exists, "The number of keys that are there"),
    generic("touch", -2, Reads, ALL, entries::exists, "The number of keys that are there"),
    generic("type", 2, Reads, ONE, entries::type_, "What a key holds"),
    generic("memory|usage", -3, ReadsMany, THIRD, entries::memory_usage, "Bytes that a key takes"),
    generic("object|encoding", 3, Reads, THIRD, entries::object_encoding, "How Redis would keep a value"),
    generic("object|refcount", 3, Reads, THIRD, entries::object_refcount, "1, if there is such a key"),
    generic("rename", 3, Changes, TWO, entries::rename, "Gives a key another name"),
    generic("renamenx", 3, Changes, TWO, entries::renamenx, "Gives a key another name if that is free"),
    generic("copy", -3, Changes, TWO, entries::copy, "Copies a key"),
    range("keys", 2, Range::Keys, "generic", "The keys that match a pattern"),
    range("scan", -2, Range::Scan, "generic", "The keys, page by page"),
    range("randomkey", 1, Range::RandomKey, "generic", "Any key"),
    generic("expire", -3, Changes, ONE, times::expire, "Has a key end after seconds"),
    generic("pexpire", -3, Changes, ONE, times::pexpire, "Has a key end after milliseconds"),
    generic("expireat", -3, Changes, ONE, times::expireat, "Has a key end at a time in seconds"),
    generic("pexpireat", -3, Changes, ONE, times::pexpireat, "Has a key end at a time in milliseconds"),
    generic("expiretime", 2, Reads, ONE, times::expiretime, "When a key ends, in seconds"),
    generic("pexpiretime", 2, Reads, ONE, times::pexpiretime, "When a key ends, in milliseconds"),
    generic("ttl", 2, Reads, ONE, times::ttl, "Seconds that a key has left"),
    generic("pttl", 2, Reads, ONE, times::pttl, "Milliseconds that a key has left"),
    generic("persist", 2, Changes, ONE, times::persist, "Has a key stay"),
    string("get", 2, Reads, ONE, strings::get, "The string at a key"),
    string("set", -3, Sets, ONE, strings::set, "Sets a key to a string"),
    string("setnx", 3, Changes, ONE, strings::setnx, "Sets a key that is not there"),
    string("setex", 4, Sets, ONE, strings::setex, "Sets a key that ends after seconds"),
    string("psetex", 4, Sets, ONE, strings::psetex, "Sets a key that ends after milliseconds"),
    string("getset", 3, Changes, ONE, strings::getset, "Sets a key and returns what it was"),
    string("getdel", 2, Changes, ONE, strings::getdel, "Removes a key and returns what it was"),
    string("getex", -2, Changes, ONE, strings::getex, "The string at a key, whose end is set"),
    string("mget", -2, Reads, ALL, strings::mget, "The strings at keys"),
    string("mset", -3, Sets, PAIRS, strings::mset, "Sets keys"),
    string("msetnx", -3, Changes, PAIRS, strings::msetnx, "Sets keys if none is there"),
    string("append", 3, Changes, ONE, strings::append, "Appends to the string at a key"),
    string("strlen", 2, Reads, ONE, strings::strlen, "The length of the string at a key"),
    string("getrange", 4, Reads, ONE, strings::getrange, "A part of the string at a key"),
    string("setrange", 4, Changes, ONE, strings::setrange, "Overwrites a part of the string at a key"),
    string("incr", 2, Changes, ONE, strings::incr, "Adds one to the integer at a key"),
    string("decr", 2, Changes, ONE, strings::decr, "Subtracts one from the integer at a key"),
    string("incrby", 3, Changes, ONE, strings::incrby, "Adds to the integer at a key"),
    string("decrby", 3, Changes, ONE, strings::decrby, "Subtracts from the integer at a key"),
    string("incrbyfloat", 3, Changes, ONE, strings::incrbyfloat, "Adds to the number at a key"),
    string("setbit", 4, Changes, ONE, bitmaps::setbit, "Sets a bit of the string at a key"),
    string("getbit", 3, Reads, ONE, bitmaps::getbit, "A bit of the string at a key"),
    string("bitcount", -2, Reads, ONE, bitmaps::bitcount, "The number of bits that are set"),
    string("bitpos", -3, Reads, ONE, bitmaps::bitpos, "The first bit that is set, or that is not"),
    string("bitop", -4, Changes, BEHIND_ONE, bitmaps::bitop, "Stores what an operation makes of strings"),
    hash("hset", -4, Changes, hashes::hset, "Sets fields of a hash"),
    hash("hsetnx", 4, Changes, hashes::hsetnx, "Sets a field that is not there"),
    hash("hmset", -4, Changes, hashes::hmset, "Sets fields of a hash"),
    hash("hget", 3, Reads, hashes::hget, "The value of a field"),
    hash("hmget", -3, ReadsMany, hashes::hmget, "The values of fields"),
    hash("hgetall", 2, ReadsMany, hashes::hgetall, "All fields and their values"),
    hash("hkeys", 2, ReadsMany, hashes::hkeys, "All fields"),
    hash("hvals", 2, ReadsMany, hashes::hvals, "The values of all fields"),
    hash("hdel", -3, Changes, hashes::hdel, "Removes fields"),
    hash("hexists", 3, Reads, hashes::hexists, "Whether a field is there"),
    hash("hlen", 2, Reads, hashes::hlen, "The number of fields"),
    hash("hstrlen", 3, Reads, hashes::hstrlen, "The length of a field's value"),
    hash("hincrby", 4, Changes, hashes::hincrby, "Adds to the integer in a field"),
    hash("hincrbyfloat", 4, Changes, hashes::hincrbyfloat, "Adds to the number in a field"),
    hash("hrandfield", -2, ReadsMany, hashes::hrandfield, "Any fields"),
    hash("hscan", -3, ReadsMany, scans::hscan, "Fields and values, page by page"),
    set("sadd", -3, Changes, ONE, sets::sadd, "Adds members to a set"),
    set("srem", -3, Changes, ONE, sets::srem, "Removes members"),
    set("sismember", 3, Reads, ONE, sets::sismember, "Whether a member is there"),
    set("smismember", -3, ReadsMany, ONE, sets::smismember, "Which members are there"),
    set("smembers", 2, ReadsMany, ONE, sets::smembers, "All members"),
    set("scard", 2, Reads, ONE, sets::scard, "The number of members"),
    set("spop", -2, Changes, ONE, sets::spop, "Removes any members and returns them"),
    set("srandmember", -2, ReadsMany, ONE, sets::srandmember, "Any members"),
    set("smove", 4, Changes, TWO, sets::smove, "Moves a member to another set"),
    set("sinter", -2, ReadsMany, ALL, sets::sinter, "The members that all sets have"),
    set("sintercard", -3, ReadsMany, COUNTED, sets::sintercard, "The number of members that all sets have"),
    set("sunion", -2, ReadsMany, ALL, sets::sunion, "The members that any set has"),
    set("sdiff", -2, ReadsMany, ALL, sets::sdiff, "The members that only the first set has"),
    set("sinterstore", -3, Changes, ALL, sets::sinterstore, "Stores what all sets have"),
    set("sunionstore", -3, Changes, ALL, sets::sunionstore, "Stores what any set has"),
    set("sdiffstore", -3, Changes, ALL, sets::sdiffstore, "Stores what only the first set has"),
    set("sscan", -3, ReadsMany, ONE, scans::sscan, "Members, page by page"),
    list("lpush", -3, Changes, ONE, lists::lpush, "Puts elements before all others"),
    list("rpush", -3, Changes, ONE, lists::rpush, "Puts elements behind all others"),
    list("lpushx", -3, Changes, ONE, lists::lpushx, "Puts elements before the others of a list that is there"),
    list("rpushx", -3, Changes, ONE, lists::rpushx, "Puts elements behind the others of a list that is there"),
    list("lpop", -2, Changes, ONE, lists::lpop, "Removes the first elements and returns them"),
    list("rpop", -2, Changes, ONE, lists::rpop, "Removes the last elements and returns them"),
    list("lmpop", -4, Changes, COUNTED, lists::lmpop, "Removes elements of the first list that is there"),
    list("llen", 2, Reads, ONE, lists::llen, "The number of elements"),
    list("lrange", 4, ReadsMany, ONE, lists::lrange, "The elements between two places"),
    list("lindex", 3, Reads, ONE, lists::lindex, "The element at a place"),
    list("lset", 4, Changes, ONE, lists::lset, "Sets the element at a place"),
    list("lrem", 4, Changes, ONE, lists::lrem, "Removes elements that are equal to a value"),
    list("ltrim", 4, Changes, ONE, lists::ltrim, "Removes the elements outside two places"),
    list("linsert", 5, Changes, ONE, lists::linsert, "Puts an element beside another"),
    list("lmove", 5, Changes, TWO, lists::lmove, "Moves an element from one end to another"),
    list("rpoplpush", 3, Changes, TWO, lists::rpoplpush, "Moves the last element to the front"),
    list("lpos", -3, ReadsMany, ONE, lists::lpos, "Where elements are that are equal to a value"),
    waits("blpop", -3, BEFORE_TIME, wait::blpop, "list", "Removes the first element of a list once there is one"),
    waits("brpop", -3, BEFORE_TIME, wait::brpop, "list", "Removes the last element of a list once there is one"),
    waits("blmpop", -5, COUNTED_BEHIND_ONE, wait::blmpop, "list", "Removes elements of a list once there are any"),
    waits("blmove", 6, TWO, wait::blmove, "list", "Moves an element from one end to another once there is one"),
    waits("brpoplpush", 4, TWO, wait::brpoplpush, "list", "Moves the last element to the front once there is one"),
    zset("zadd", -4, Changes, ONE, sorted::zadd, "Sets the scores of members"),
    zset("zincrby", 4, Changes, ONE, sorted::zincrby, "Adds to the score of a member"),
    zset("zrem", -3, Changes, ONE, sorted::zrem, "Removes members"),
    zset("zscore", 3, Reads, ONE, sorted::zscore, "The score of a member"),
    zset("zmscore", -3, ReadsMany, ONE, sorted::zmscore, "The scores of members"),
    zset("zcard", 2, Reads, ONE, sorted::zcard, "The number of members"),
    zset("zrank", 3, ReadsMany, ONE, score_range::zrank, "The number of members before one"),
    zset("zrevrank", 3, ReadsMany, ONE, score_range::zrevrank, "The number of members behind one"),
    zset("zcount", 4, ReadsMany, ONE, score_range::zcount, "The number of members between two scores"),
    zset("zlexcount", 4, ReadsMany, ONE, score_range::zlexcount, "The number of members between two"),
    zset("zrange", -4, ReadsMany, ONE, score_range::zrange, "Members of a range of ranks, scores or names"),
    zset("zrangestore", -5, Changes, TWO, score_range::zrangestore, "Stores members of a range"),
    zset("zrevrange", -4, ReadsMany, ONE, score_range::zrevrange, "Members between two ranks, the last first"),
    zset("zrangebyscore", -4, ReadsMany, ONE, score_range::zrangebyscore, "Members between two scores"),
    zset("zrevrangebyscore", -4, ReadsMany, ONE, score_range::zrevrangebyscore, "The same, the last first"),
    zset("zrangebylex", -4, ReadsMany, ONE, score_range::zrangebylex, "Members between two of them"),
    zset("zrevrangebylex", -4, ReadsMany, ONE, score_range::zrevrangebylex, "The same, the last first"),
    zset("zremrangebyrank", 4, Changes, ONE, score_range::zremrangebyrank, "Removes members between two ranks"),
    zset("zremrangebyscore", 4, Changes, ONE, score_range::zremrangebyscore, "Removes members between two scores"),
    zset("zremrangebylex", 4, Changes, ONE, score_range::zremrangebylex, "Removes members between two of them"),
    zset("zpopmin", -2, Changes, ONE, sorted::zpopmin, "Removes the members with the lowest scores"),
    zset("zpopmax", -2, Changes, ONE, sorted::zpopmax, "Removes the members with the highest scores"),
    zset("zmpop", -4, Changes, COUNTED, sorted::zmpop, "Removes members of the first set that is there"),
    zset("zrandmember", -2, ReadsMany, ONE, sorted::zrandmember, "Any members"),
    zset("zunion", -3, ReadsMany, COUNTED, combine::zunion, "The members that any set has"),
    zset("zinter", -3, ReadsMany, COUNTED, combine::zinter, "The members that all sets have"),
    zset("zdiff", -3, ReadsMany, COUNTED, combine::zdiff, "The members that only the first set has"),
    zset("zintercard", -3, ReadsMany, COUNTED, combine::zintercard, "The number of members that all sets have"),
    zset("zunionstore", -4, Changes, TARGET_AND_COUNTED, combine::zunionstore, "Stores what any set has"),
    zset("zinterstore", -4, Changes, TARGET_AND_COUNTED, combine::zinterstore, "Stores what all sets have"),
    zset("zdiffstore", -4, Changes, TARGET_AND_COUNTED, combine::zdiffstore, "Stores what only the first set has"),
    zset("zscan", -3, ReadsMany, ONE, score_range::zscan, "Members and scores, page by page"),
    waits("bzpopmin", -3, BEFORE_TIME, wait::bzpopmin, "sorted-set", "Removes the lowest member once there is one"),
    waits("bzpopmax", -3, BEFORE_TIME, wait::bzpopmax, "sorted-set", "Removes the highest member once there is one"),
    waits("bzmpop", -5, COUNTED_BEHIND_ONE, wait::bzmpop, "sorted-set", "Removes members once there are any"),
    eval("eval", false, false, "Runs a script"),
    eval("evalsha", true, false, "Runs a script by its digest"),
    eval("eval_ro", false, true, "Runs a script that only reads"),
    eval("evalsha_ro", true, true, "Runs a script that only reads, by its digest"),
    range("script|load", 3, Range::Scripts(Memory::Load), "scripting", "Remembers a script, and returns its digest"),
    range("script|exists", -3, Range::Scripts(Memory::Exists), "scripting", "Which scripts are remembered"),
    range("script|flush", -2, Range::Scripts(Memory::Flush), "scripting", "Forgets all scripts"),
    alone("multi", 1, BarrierCommand::Multi, "transactions", "Begins a transaction"),
    alone("exec", 1, BarrierCommand::Exec, "transactions", "Runs the commands since MULTI as one"),
    alone("discard", 1, BarrierCommand::Discard, "transactions", "Forgets the commands since MULTI"),
    alone("watch", -2, BarrierCommand::Watch, "transactions", "Has EXEC do nothing if a key changes before it"),
    alone("unwatch", 1, BarrierCommand::Unwatch, "transactions", "Forgets the keys that are watched"),
];

/// Commands whose second word says what to do.
pub(crate) const CONTAINERS: [&str; 7] = ["client", "command", "config", "function", "memory", "object", "script"];

static BY_NAME: LazyLock<HashMap<&'static str, &'static Command>> =
    LazyLock::new(|| COMMANDS.iter().map(|command| (command.name, command)).collect());

/// The command with this name; subcommands have a bar in theirs.
pub(crate) fn by_name(name: &str) -> Option<&'static Command> {
    BY_NAME.get(name).copied()
}

/// The command that a request names, if its arguments are as many as it takes.
///
/// # Errors
/// Redis's text.
pub(crate) fn find(request: &[Bytes]) -> Result<&'static Command, String> {
    let text = |word: &Bytes, max: usize| String::from_utf8_lossy(word.get(..max).unwrap_or(word)).into_owned();
    let given = request.first().map(|name| text(name, 128)).unwrap_or_default();
    let name = given.to_ascii_lowercase();
    let is_container = CONTAINERS.contains(&&name[..]);
    let command = match request.get(1) {
        Some(sub) if is_container => {
            let known = by_name(&format!("{name}|{}", text(sub, 128).to_ascii_lowercase()));
            let unknown = || format!("ERR unknown subcommand '{}'. Try {} HELP.", text(sub, 128), name.to_uppercase());
            known.ok_or_else(unknown)?
        }
        None if is_container && name != "command" => {
            return Err(format!("ERR wrong number of arguments for '{name}' command"));
        }
        _ => by_name(&name).ok_or_else(|| {
            let mut begun = String::new();
            for word in request.iter().skip(1) {
                if begun.len() >= 128 {
                    break;
                }
                begun.push_str(&format!("'{}' ", text(word, 128 - begun.len())));
            }
            format!("ERR unknown command '{given}', with args beginning with: {begun}")
        })?,
    };
    if command.takes(request.len()) {
        return Ok(command);
    }
    Err(format!("ERR wrong number of arguments for '{}' command", command.name))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn words(line: &str) -> Vec<Bytes> {
        line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
    }

    #[test]
    fn the_manual_has_these_commands_and_no_others() {
        let page = include_str!("../../../../docs/gateway.md");
        let (_, table) = page.split_once("| command | difference to Redis |").unwrap();
        let cells = table.lines().skip(1).take_while(|line| line.is_empty() || line.starts_with('|'));
        let names = cells.filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
        let documented: BTreeSet<_> = names
            .flat_map(|cell| cell.split('`').skip(1).step_by(2))
            .map(|name| name.to_ascii_lowercase().replace(' ', "|"))
            .collect();
        assert_eq!(documented, COMMANDS.iter().map(|command| command.name.to_owned()).collect());
        assert_eq!(COMMANDS.len(), documented.len());
    }

    #[test]
    fn keys_are_found_among_the_arguments() {
        for (line, keys) in [
            ("get a", &["a"][..]),
            ("mset a 1 b 2", &["a", "b"]),
            ("del a b c", &["a", "b", "c"]),
            ("copy a b REPLACE", &["a", "b"]),
            ("set a 1 EX 5", &["a"]),
            ("sintercard 2 a b LIMIT 1", &["a", "b"]),
            ("zunionstore t 2 a b WEIGHTS 1 2", &["t", "a", "b"]),
            ("eval text 2 a b c", &["a", "b"]),
            ("sintercard 9 a b", &["a", "b"]),
            ("blpop a b 5", &["a", "b"]),
            ("blmpop 5 2 a b LEFT", &["a", "b"]),
            ("sintercard -1 a", &[]),
            ("ping a", &[]),
            ("watch a", &[]),
        ] {
            let args = words(line);
            assert_eq!(find(&args).ok().unwrap().keys_of(&args).collect::<Vec<_>>(), keys, "{line}");
        }
    }

    #[test]
    fn what_is_unknown_is_refused_in_redis_words() {
        for (line, text) in [
            ("nope 1 2", "ERR unknown command 'nope', with args beginning with: '1' '2' "),
            ("GET", "ERR wrong number of arguments for 'get' command"),
            ("client", "ERR wrong number of arguments for 'client' command"),
            ("client KILL", "ERR unknown subcommand 'KILL'. Try CLIENT HELP."),
            ("client setname", "ERR wrong number of arguments for 'client|setname' command"),
        ] {
            assert_eq!(find(&words(line)).err().unwrap(), text);
        }
    }
}
