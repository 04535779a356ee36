//! The Redis commands that users choose from, by topic. They are templates: `{v}` becomes a value that no other write
//! has, `{2}` and `{4}` a number below that, and `{t}` a time in the next seconds.

use super::Gateways;
use crate::checkers::redis::{CLAIM_SLOT, Command, TAKE_JOB};
use crate::random::Random;

const STRINGS: &[&str] = &[
    "GET string:{2}",
    "SET string:{2} {v}",
    "SET string:{2} {v} NX",
    "MSET string:0 {v} string:1 {v}",
    "MGET string:0 string:1",
    "DEL string:{2}",
];
const COUNTERS: &[&str] = &["INCRBY count {4}", "INCRBY total {4}", "GET count", "MGET count total"];
const LISTS: &[&str] = &[
    "LPUSH list:{2} {v}",
    "LPUSH list:{2} {v} {v} {v}",
    "LPOP list:{2}",
    "RPOPLPUSH list:{2} list:{2}",
    "LRANGE list:{2} 0 -1",
    "LLEN list:{2}",
    "LTRIM list:{2} 0 {4}",
    "COPY list:0 list:1 REPLACE",
    "EVAL TAKE_JOB 2 list:{2} string:{2}",
];
const QUEUE: &[&str] = &["LPUSH queue {v}", "BRPOP queue 0.05"];
const RING: &[&str] = &[
    "RPOPLPUSH list:0 list:0",
    "RPOPLPUSH list:0 list:0",
    "LINDEX list:0 -1",
    "LINDEX list:0 -1",
    "LINDEX list:0 0",
    "LPUSH list:0 {v}",
];
const HASHES: &[&str] = &[
    "HSET hash f{4} {v}",
    "HSET hash f{4} {v}",
    "HDEL hash f{4}",
    "HGET hash f{4}",
    "HGETALL hash",
    "HLEN hash",
    "DEL hash",
];
const SETS: &[&str] = &[
    "SADD set:{2} m{4}",
    "SREM set:{2} m{4}",
    "SMOVE set:0 set:1 m{4}",
    "SISMEMBER set:{2} m{4}",
    "SMEMBERS set:{2}",
    "SCARD set:{2}",
];
const SORTED_SETS: &[&str] = &[
    "ZADD zset {v} m{4}",
    "ZADD zset {4} m{4}",
    "ZREM zset m{4}",
    "ZPOPMIN zset",
    "ZSCORE zset m{4}",
    "ZRANGE zset 0 -1 WITHSCORES",
    "ZCARD zset",
];
const SLOTS: &[&str] =
    &["EVAL CLAIM_SLOT 1 slot:{4} {v}", "EVAL CLAIM_SLOT 1 slot:{4} {v}", "DEL slot:0 slot:1 slot:2 slot:3"];
const EXPIRY: &[&str] = &[
    "SET volatile:string {v} PXAT {t}",
    "SET volatile:string {v} NX",
    "GET volatile:string",
    "PERSIST volatile:string",
    "HSET volatile:hash f{4} {v}",
    "PEXPIREAT volatile:hash {t}",
    "PEXPIRETIME volatile:hash",
    "HGETALL volatile:hash",
];
const FLUSHES: &[&str] = &[
    "FLUSHDB SYNC",
    "FLUSHDB",
    "FLUSHDB ASYNC",
    "KEYS *",
    "DBSIZE",
    "LPUSH list:0 {v} {v} {v}",
    "LPUSH list:0 {v}",
    "LRANGE list:0 0 -1",
    "MSET string:0 {v} string:1 {v}",
    "MGET string:0 string:1",
    "ZADD zset {v} m{4}",
    "HSET hash f{4} {v}",
    "HGETALL hash",
];
const TOPICS: [&[&str]; 11] =
    [STRINGS, COUNTERS, LISTS, QUEUE, RING, HASHES, SETS, SORTED_SETS, SLOTS, EXPIRY, FLUSHES];

/// Reads every key.
pub(super) const READ_ALL: &[&str] = &[
    "KEYS *",
    "MGET string:0 string:1 count total slot:0 slot:1 slot:2 slot:3 volatile:string",
    "LRANGE list:0 0 -1",
    "LRANGE list:1 0 -1",
    "LRANGE queue 0 -1",
    "LRANGE jobs 0 -1",
    "LRANGE copy 0 -1",
    "HGETALL hash",
    "HGETALL volatile:hash",
    "SMEMBERS set:0",
    "SMEMBERS set:1",
    "ZRANGE zset 0 -1 WITHSCORES",
];

const READS: &str = "GET MGET KEYS DBSIZE PEXPIRETIME LINDEX LLEN LRANGE HGET HGETALL HLEN SISMEMBER SMEMBERS SCARD \
                     ZSCORE ZRANGE ZCARD";

pub(super) fn writes(command: &Command) -> bool {
    !command.first().is_some_and(|name| READS.split(' ').any(|read| read == name))
}

/// True for the reads of a whole database, each of which takes a snapshot of its own.
pub(super) fn is_on_database(command: &Command) -> bool {
    command.first().is_some_and(|name| name == "KEYS" || name == "DBSIZE")
}

/// The words of a command.
pub(super) fn command(text: &str) -> Command {
    let word = |word| match word {
        "CLAIM_SLOT" => CLAIM_SLOT,
        "TAKE_JOB" => TAKE_JOB,
        word => word,
    };
    text.split(' ').map(word).map(str::to_owned).collect()
}

impl Gateways {
    /// A command. One for a transaction sets no time to live: the model expires keys only between operations.
    pub(super) fn some_command(&self, is_for_transaction: bool, random: &mut Random) -> Command {
        let template = loop {
            let topic = usize::try_from(self.topic(TOPICS.len() as u64, random)).ok().and_then(|at| TOPICS.get(at));
            match topic.and_then(|topic| random.pick(topic)) {
                Some(template) if !(is_for_transaction && template.contains("{t}")) => break template,
                _ => {}
            }
        };
        let now_ms = self.world.invariants.timestamps.highest().physical_ms();
        let fill = |part: &str| match part {
            "v" => self.next_id().to_string(),
            "2" => random.below(2).to_string(),
            "4" => random.below(4).to_string(),
            "t" => (now_ms + random.between(0, 3_000)).to_string(),
            text => text.to_owned(),
        };
        command(&template.split(['{', '}']).map(fill).collect::<String>())
    }
}
