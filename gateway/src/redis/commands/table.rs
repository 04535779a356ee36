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
    /// It may read several elements, or one that its entry points to. All are to be of one moment.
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
    alone("hello", -1, BarrierCommand::Hello, "connection", "Negotiates the protocol version"),
    alone("auth", -2, BarrierCommand::Auth, "connection", "Authenticates with a token and selects an account"),
    session("ping", -1, client::ping, "connection", "Tests the connection"),
    session("echo", 2, client::echo, "connection", "Returns the given string"),
    session("select", 2, client::select, "connection", "Selects a database"),
    alone("quit", -1, BarrierCommand::Quit, "connection", "Closes the connection"),
    alone("reset", 1, BarrierCommand::Reset, "connection", "Resets the connection's state"),
    session("client|id", 2, client::id, "connection", "Returns the connection's ID"),
    session("client|getname", 2, client::getname, "connection", "Returns the connection's name"),
    session("client|setname", 3, client::setname, "connection", "Sets the connection's name"),
    session("client|setinfo", 4, client::setinfo, "connection", "Sets the client library's name or version"),
    session("client|no-evict", 3, client::no_evict, "connection", "Has no effect: clients are never evicted"),
    session("client|info", 2, client::info, "connection", "Describes the connection"),
    session("client|list", -2, client::list, "connection", "Lists the connections to this gateway"),
    session("command", -1, server::command, "server", "Describes all commands"),
    session("command|count", 2, server::count, "server", "Returns the number of commands"),
    session("command|info", -2, server::command_info, "server", "Returns arity and key positions of commands"),
    session("command|docs", -2, server::docs, "server", "Returns summaries of commands"),
    session("info", -1, server::info, "server", "Returns server information"),
    session("role", 1, server::role, "server", "Returns the role: master, or slave on a standby"),
    session("time", 1, server::time, "server", "Returns the cluster's time"),
    session("config|get", -3, server::config_get, "server", "Returns configuration parameters"),
    session("config|set", -4, server::config_set, "server", "Accepts parameters that have no effect here"),
    session("config|resetstat", 2, server::ok, "server", "Has no effect: no statistics are kept"),
    session("function|flush", -2, server::function_flush, "scripting", "Has no effect: functions are unsupported"),
    range("dbsize", 1, Range::DbSize, "server", "Returns the number of keys"),
    range("flushdb", -1, Range::FlushDb, "server", "Deletes all keys of the database"),
    range("flushall", -1, Range::FlushAll, "server", "Deletes all keys of all databases"),
    generic("del", -2, Changes, ALL, entries::del, "Deletes keys"),
    generic("unlink", -2, Changes, ALL, entries::del, "Deletes keys"),
    generic("exists", -2, Reads, ALL, entries::exists, "Counts the given keys that exist"),
    generic("touch", -2, Reads, ALL, entries::exists, "Counts the given keys that exist"),
    generic("type", 2, Reads, ONE, entries::type_, "Returns the type of a key's value"),
    generic("memory|usage", -3, ReadsMany, THIRD, entries::memory_usage, "Returns the size of a key in bytes"),
    generic("object|encoding", 3, Reads, THIRD, entries::object_encoding, "Returns the encoding Redis would use"),
    generic("object|refcount", 3, Reads, THIRD, entries::object_refcount, "Returns 1 if the key exists"),
    generic("rename", 3, Changes, TWO, entries::rename, "Renames a key"),
    generic("renamenx", 3, Changes, TWO, entries::renamenx, "Renames a key unless the new name exists"),
    generic("copy", -3, Changes, TWO, entries::copy, "Copies a key"),
    range("keys", 2, Range::Keys, "generic", "Returns the keys that match a pattern"),
    range("scan", -2, Range::Scan, "generic", "Iterates over keys"),
    range("randomkey", 1, Range::RandomKey, "generic", "Returns a random key"),
    generic("expire", -3, Changes, ONE, times::expire, "Sets a key's time to live in seconds"),
    generic("pexpire", -3, Changes, ONE, times::pexpire, "Sets a key's time to live in milliseconds"),
    generic("expireat", -3, Changes, ONE, times::expireat, "Expires a key at a Unix time in seconds"),
    generic("pexpireat", -3, Changes, ONE, times::pexpireat, "Expires a key at a Unix time in milliseconds"),
    generic("expiretime", 2, Reads, ONE, times::expiretime, "Returns a key's expiry as Unix time in seconds"),
    generic("pexpiretime", 2, Reads, ONE, times::pexpiretime, "Returns a key's expiry as Unix time in milliseconds"),
    generic("ttl", 2, Reads, ONE, times::ttl, "Returns a key's time to live in seconds"),
    generic("pttl", 2, Reads, ONE, times::pttl, "Returns a key's time to live in milliseconds"),
    generic("persist", 2, Changes, ONE, times::persist, "Removes a key's time to live"),
    string("get", 2, Reads, ONE, strings::get, "Returns the string at a key"),
    string("set", -3, Sets, ONE, strings::set, "Sets a key to a string"),
    string("setnx", 3, Changes, ONE, strings::setnx, "Sets a key unless it exists"),
    string("setex", 4, Sets, ONE, strings::setex, "Sets a key with a time to live in seconds"),
    string("psetex", 4, Sets, ONE, strings::psetex, "Sets a key with a time to live in milliseconds"),
    string("getset", 3, Changes, ONE, strings::getset, "Sets a key and returns its previous value"),
    string("getdel", 2, Changes, ONE, strings::getdel, "Deletes a key and returns its value"),
    string("getex", -2, Changes, ONE, strings::getex, "Returns the string at a key and sets its expiry"),
    string("mget", -2, Reads, ALL, strings::mget, "Returns the strings at several keys"),
    string("mset", -3, Sets, PAIRS, strings::mset, "Sets several keys"),
    string("msetnx", -3, Changes, PAIRS, strings::msetnx, "Sets several keys if none of them exists"),
    string("append", 3, Changes, ONE, strings::append, "Appends to the string at a key"),
    string("strlen", 2, Reads, ONE, strings::strlen, "Returns the length of the string at a key"),
    string("getrange", 4, Reads, ONE, strings::getrange, "Returns a substring of the string at a key"),
    string("setrange", 4, Changes, ONE, strings::setrange, "Overwrites a part of the string at a key"),
    string("incr", 2, Changes, ONE, strings::incr, "Increments an integer by one"),
    string("decr", 2, Changes, ONE, strings::decr, "Decrements an integer by one"),
    string("incrby", 3, Changes, ONE, strings::incrby, "Increments an integer by a given amount"),
    string("decrby", 3, Changes, ONE, strings::decrby, "Decrements an integer by a given amount"),
    string("incrbyfloat", 3, Changes, ONE, strings::incrbyfloat, "Increments a floating-point number"),
    string("setbit", 4, Changes, ONE, bitmaps::setbit, "Sets a bit of the string at a key"),
    string("getbit", 3, Reads, ONE, bitmaps::getbit, "Returns a bit of the string at a key"),
    string("bitcount", -2, Reads, ONE, bitmaps::bitcount, "Counts the set bits of a string"),
    string("bitpos", -3, Reads, ONE, bitmaps::bitpos, "Finds the first set or clear bit"),
    string("bitop", -4, Changes, BEHIND_ONE, bitmaps::bitop, "Stores the result of a bitwise operation"),
    hash("hset", -4, Changes, hashes::hset, "Sets fields of a hash"),
    hash("hsetnx", 4, Changes, hashes::hsetnx, "Sets a field unless it exists"),
    hash("hmset", -4, Changes, hashes::hmset, "Sets fields of a hash"),
    hash("hget", 3, Reads, hashes::hget, "Returns the value of a field"),
    hash("hmget", -3, ReadsMany, hashes::hmget, "Returns the values of several fields"),
    hash("hgetall", 2, ReadsMany, hashes::hgetall, "Returns all fields and values"),
    hash("hkeys", 2, ReadsMany, hashes::hkeys, "Returns all fields"),
    hash("hvals", 2, ReadsMany, hashes::hvals, "Returns all values"),
    hash("hdel", -3, Changes, hashes::hdel, "Deletes fields"),
    hash("hexists", 3, Reads, hashes::hexists, "Checks whether a field exists"),
    hash("hlen", 2, Reads, hashes::hlen, "Returns the number of fields"),
    hash("hstrlen", 3, Reads, hashes::hstrlen, "Returns the length of a field's value"),
    hash("hincrby", 4, Changes, hashes::hincrby, "Increments the integer in a field"),
    hash("hincrbyfloat", 4, Changes, hashes::hincrbyfloat, "Increments the floating-point number in a field"),
    hash("hrandfield", -2, ReadsMany, hashes::hrandfield, "Returns random fields"),
    hash("hscan", -3, ReadsMany, scans::hscan, "Iterates over fields and values"),
    set("sadd", -3, Changes, ONE, sets::sadd, "Adds members to a set"),
    set("srem", -3, Changes, ONE, sets::srem, "Removes members"),
    set("sismember", 3, Reads, ONE, sets::sismember, "Checks whether a member exists"),
    set("smismember", -3, ReadsMany, ONE, sets::smismember, "Checks whether each of several members exists"),
    set("smembers", 2, ReadsMany, ONE, sets::smembers, "Returns all members"),
    set("scard", 2, Reads, ONE, sets::scard, "Returns the number of members"),
    set("spop", -2, Changes, ONE, sets::spop, "Removes and returns random members"),
    set("srandmember", -2, ReadsMany, ONE, sets::srandmember, "Returns random members"),
    set("smove", 4, Changes, TWO, sets::smove, "Moves a member to another set"),
    set("sinter", -2, ReadsMany, ALL, sets::sinter, "Returns the intersection of sets"),
    set("sintercard", -3, ReadsMany, COUNTED, sets::sintercard, "Returns the size of the intersection of sets"),
    set("sunion", -2, ReadsMany, ALL, sets::sunion, "Returns the union of sets"),
    set("sdiff", -2, ReadsMany, ALL, sets::sdiff, "Returns the difference of sets"),
    set("sinterstore", -3, Changes, ALL, sets::sinterstore, "Stores the intersection of sets"),
    set("sunionstore", -3, Changes, ALL, sets::sunionstore, "Stores the union of sets"),
    set("sdiffstore", -3, Changes, ALL, sets::sdiffstore, "Stores the difference of sets"),
    set("sscan", -3, ReadsMany, ONE, scans::sscan, "Iterates over members"),
    list("lpush", -3, Changes, ONE, lists::lpush, "Prepends elements to a list"),
    list("rpush", -3, Changes, ONE, lists::rpush, "Appends elements to a list"),
    list("lpushx", -3, Changes, ONE, lists::lpushx, "Prepends elements to an existing list"),
    list("rpushx", -3, Changes, ONE, lists::rpushx, "Appends elements to an existing list"),
    list("lpop", -2, Changes, ONE, lists::lpop, "Removes and returns the first elements"),
    list("rpop", -2, Changes, ONE, lists::rpop, "Removes and returns the last elements"),
    list("lmpop", -4, Changes, COUNTED, lists::lmpop, "Pops elements from the first non-empty list"),
    list("llen", 2, Reads, ONE, lists::llen, "Returns the length of a list"),
    list("lrange", 4, ReadsMany, ONE, lists::lrange, "Returns the elements in a range of indexes"),
    list("lindex", 3, ReadsMany, ONE, lists::lindex, "Returns the element at an index"),
    list("lset", 4, Changes, ONE, lists::lset, "Sets the element at an index"),
    list("lrem", 4, Changes, ONE, lists::lrem, "Removes elements that are equal to a value"),
    list("ltrim", 4, Changes, ONE, lists::ltrim, "Trims a list to a range of indexes"),
    list("linsert", 5, Changes, ONE, lists::linsert, "Inserts an element before or after another"),
    list("lmove", 5, Changes, TWO, lists::lmove, "Pops an element and pushes it to a list"),
    list("rpoplpush", 3, Changes, TWO, lists::rpoplpush, "Pops the last element and prepends it to a list"),
    list("lpos", -3, ReadsMany, ONE, lists::lpos, "Returns the indexes of matching elements"),
    waits("blpop", -3, BEFORE_TIME, wait::blpop, "list", "Pops the first element; blocks if empty"),
    waits("brpop", -3, BEFORE_TIME, wait::brpop, "list", "Pops the last element; blocks if empty"),
    waits("blmpop", -5, COUNTED_BEHIND_ONE, wait::blmpop, "list", "Pops elements from a list; blocks if all are empty"),
    waits("blmove", 6, TWO, wait::blmove, "list", "Moves an element to a list; blocks if empty"),
    waits("brpoplpush", 4, TWO, wait::brpoplpush, "list", "Moves the last element to a list's head; blocks if empty"),
    zset("zadd", -4, Changes, ONE, sorted::zadd, "Adds members or updates their scores"),
    zset("zincrby", 4, Changes, ONE, sorted::zincrby, "Increments the score of a member"),
    zset("zrem", -3, Changes, ONE, sorted::zrem, "Removes members"),
    zset("zscore", 3, Reads, ONE, sorted::zscore, "Returns the score of a member"),
    zset("zmscore", -3, ReadsMany, ONE, sorted::zmscore, "Returns the scores of several members"),
    zset("zcard", 2, Reads, ONE, sorted::zcard, "Returns the number of members"),
    zset("zrank", 3, ReadsMany, ONE, score_range::zrank, "Returns a member's rank, lowest score first"),
    zset("zrevrank", 3, ReadsMany, ONE, score_range::zrevrank, "Returns a member's rank, highest score first"),
    zset("zcount", 4, ReadsMany, ONE, score_range::zcount, "Counts the members in a score range"),
    zset("zlexcount", 4, ReadsMany, ONE, score_range::zlexcount, "Counts the members in a lexicographic range"),
    zset("zrange", -4, ReadsMany, ONE, score_range::zrange, "Returns a range of members by rank, score or name"),
    zset("zrangestore", -5, Changes, TWO, score_range::zrangestore, "Stores a range of members"),
    zset("zrevrange", -4, ReadsMany, ONE, score_range::zrevrange, "Returns the members in a rank range, in reverse"),
    zset("zrangebyscore", -4, ReadsMany, ONE, score_range::zrangebyscore, "Returns the members in a score range"),
    zset(
        "zrevrangebyscore",
        -4,
        ReadsMany,
        ONE,
        score_range::zrevrangebyscore,
        "Returns a range of members in reverse order",
    ),
    zset("zrangebylex", -4, ReadsMany, ONE, score_range::zrangebylex, "Returns the members in a lexicographic range"),
    zset(
        "zrevrangebylex",
        -4,
        ReadsMany,
        ONE,
        score_range::zrevrangebylex,
        "Returns a range of members in reverse order",
    ),
    zset("zremrangebyrank", 4, Changes, ONE, score_range::zremrangebyrank, "Removes the members in a rank range"),
    zset("zremrangebyscore", 4, Changes, ONE, score_range::zremrangebyscore, "Removes the members in a score range"),
    zset(
        "zremrangebylex",
        4,
        Changes,
        ONE,
        score_range::zremrangebylex,
        "Removes the members in a lexicographic range",
    ),
    zset("zpopmin", -2, Changes, ONE, sorted::zpopmin, "Removes the members with the lowest scores"),
    zset("zpopmax", -2, Changes, ONE, sorted::zpopmax, "Removes the members with the highest scores"),
    zset("zmpop", -4, Changes, COUNTED, sorted::zmpop, "Pops members from the first non-empty sorted set"),
    zset("zrandmember", -2, ReadsMany, ONE, sorted::zrandmember, "Returns random members"),
    zset("zunion", -3, ReadsMany, COUNTED, combine::zunion, "Returns the union of sets"),
    zset("zinter", -3, ReadsMany, COUNTED, combine::zinter, "Returns the intersection of sets"),
    zset("zdiff", -3, ReadsMany, COUNTED, combine::zdiff, "Returns the difference of sets"),
    zset("zintercard", -3, ReadsMany, COUNTED, combine::zintercard, "Returns the size of the intersection of sets"),
    zset("zunionstore", -4, Changes, TARGET_AND_COUNTED, combine::zunionstore, "Stores the union of sets"),
    zset("zinterstore", -4, Changes, TARGET_AND_COUNTED, combine::zinterstore, "Stores the intersection of sets"),
    zset("zdiffstore", -4, Changes, TARGET_AND_COUNTED, combine::zdiffstore, "Stores the difference of sets"),
    zset("zscan", -3, ReadsMany, ONE, score_range::zscan, "Iterates over members and scores"),
    waits("bzpopmin", -3, BEFORE_TIME, wait::bzpopmin, "sorted-set", "Pops the lowest-scoring member; blocks if empty"),
    waits(
        "bzpopmax",
        -3,
        BEFORE_TIME,
        wait::bzpopmax,
        "sorted-set",
        "Pops the highest-scoring member; blocks if empty",
    ),
    waits("bzmpop", -5, COUNTED_BEHIND_ONE, wait::bzmpop, "sorted-set", "Pops members; blocks if all sets are empty"),
    eval("eval", false, false, "Runs a script"),
    eval("evalsha", true, false, "Runs a script by its digest"),
    eval("eval_ro", false, true, "Runs a read-only script"),
    eval("evalsha_ro", true, true, "Runs a read-only script by its digest"),
    range("script|load", 3, Range::Scripts(Memory::Load), "scripting", "Stores a script and returns its digest"),
    range("script|exists", -3, Range::Scripts(Memory::Exists), "scripting", "Checks whether scripts are stored"),
    range("script|flush", -2, Range::Scripts(Memory::Flush), "scripting", "Deletes all stored scripts"),
    alone("multi", 1, BarrierCommand::Multi, "transactions", "Begins a transaction"),
    alone("exec", 1, BarrierCommand::Exec, "transactions", "Runs the queued commands atomically"),
    alone("discard", 1, BarrierCommand::Discard, "transactions", "Discards the queued commands"),
    alone("watch", -2, BarrierCommand::Watch, "transactions", "Aborts the next EXEC if a key changes"),
    alone("unwatch", 1, BarrierCommand::Unwatch, "transactions", "Stops watching all keys"),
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
    look_up(request).map_err(|(BadCall::Unknown(text) | BadCall::Arity(text))| text)
}

/// Why a request is not a valid command, with Redis's error text.
pub(crate) enum BadCall {
    Unknown(String),
    Arity(String),
}

/// The command with this name in any case, unless it has subcommands. It is found without an allocation.
fn plain(name: &[u8]) -> Option<&'static Command> {
    let mut room = [0; 24];
    let small = room.get_mut(..name.len())?;
    small.copy_from_slice(name);
    small.make_ascii_lowercase();
    by_name(std::str::from_utf8(small).ok()?).filter(|command| command.name != "command")
}

/// As [`find`], with the kind of error.
pub(crate) fn look_up(request: &[Bytes]) -> Result<&'static Command, BadCall> {
    if let Some(command) = request.first().and_then(|name| plain(name)).filter(|command| command.takes(request.len())) {
        return Ok(command);
    }
    let text = |word: &Bytes, max: usize| String::from_utf8_lossy(word.get(..max).unwrap_or(word)).into_owned();
    let given = request.first().map(|name| text(name, 128)).unwrap_or_default();
    let name = given.to_ascii_lowercase();
    let is_container = CONTAINERS.contains(&&name[..]);
    let command = match request.get(1) {
        Some(sub) if is_container => {
            let known = by_name(&format!("{name}|{}", text(sub, 128).to_ascii_lowercase()));
            let unknown = || format!("ERR unknown subcommand '{}'. Try {} HELP.", text(sub, 128), name.to_uppercase());
            known.ok_or_else(|| BadCall::Unknown(unknown()))?
        }
        None if is_container && name != "command" => {
            return Err(BadCall::Arity(format!("ERR wrong number of arguments for '{name}' command")));
        }
        _ => by_name(&name).ok_or_else(|| {
            let mut begun = String::new();
            for word in request.iter().skip(1) {
                if begun.len() >= 128 {
                    break;
                }
                begun.push_str(&format!("'{}' ", text(word, 128 - begun.len())));
            }
            BadCall::Unknown(format!("ERR unknown command '{given}', with args beginning with: {begun}"))
        })?,
    };
    if command.takes(request.len()) {
        return Ok(command);
    }
    Err(BadCall::Arity(format!("ERR wrong number of arguments for '{}' command", command.name)))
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
        let page = include_str!("../../../../docs/redis.md");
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
