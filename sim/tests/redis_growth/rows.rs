//! What is measured: at least one row for every command. A row can be repeated, and leaves the data about as it was.
//! It has the form `PREPARATION; PREPARATION; COMMAND # case`; `{middle}` is the number of the middle element.

/// A preparation that creates all keys again.
pub const FILL: &str = "FILL";
/// The digest of the script `return 1`.
const DIGEST: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";

/// Commands on the whole database come first, before other rows leave keys behind; flushes come last.
const ROWS: &str = r#"
DBSIZE
KEYS * # all keys
KEYS str* # a prefix
KEYS *ing # no prefix
SCAN 0
SCAN 0 MATCH str*
RANDOMKEY
HELLO 2
AUTH default anything
PING
ECHO text
SELECT 0
QUIT
RESET
CLIENT ID
CLIENT GETNAME
CLIENT SETNAME name
CLIENT SETINFO lib-name name
CLIENT NO-EVICT on
CLIENT INFO
CLIENT LIST
COMMAND
COMMAND COUNT
COMMAND INFO get
COMMAND DOCS get
INFO
ROLE
TIME
CONFIG GET maxmemory
CONFIG SET hash-max-listpack-entries 128
CONFIG RESETSTAT
FUNCTION FLUSH
MULTI
MULTI; GET string; INCR number; EXEC
MULTI; DISCARD
WATCH string hash
UNWATCH
EXISTS string hash
TOUCH string hash
TYPE hash
MEMORY USAGE hash
OBJECT ENCODING hash
OBJECT REFCOUNT hash
EXPIRE hash 100000
PEXPIRE hash 100000000
EXPIREAT hash 4000000000
PEXPIREAT hash 4000000000000
EXPIRETIME hash
PEXPIRETIME hash
TTL hash
PTTL hash
EXPIRE hash 100000; PERSIST hash
GET string
SET string text
SETNX string text
SETEX scratch 100000 text
PSETEX scratch 100000000 text
GETSET string text
SET scratch x; GETDEL scratch
GETEX string PERSIST
MGET string number
MSET string text number 1
MSETNX string text number 1
SET scratch x; APPEND scratch x
STRLEN string
GETRANGE string 0 1
SETRANGE string 0 t
INCR number
DECR number
INCRBY number 2
DECRBY number 2
INCRBYFLOAT number 1
SETBIT string 0 0
GETBIT string 0
BITCOUNT string
BITPOS string 1
BITOP AND scratch string number
HSET hash m0001 1
HSETNX hash m0001 1
HMSET hash m0001 1 m0002 1
HGET hash m0001
HMGET hash m0001 m0002
HGETALL hash
HKEYS hash
HVALS hash
HSET hash new 1; HDEL hash new
HEXISTS hash m0001
HLEN hash
HSTRLEN hash m0001
HINCRBY hash m0001 1
HINCRBYFLOAT hash m0001 1
HRANDFIELD hash
HSCAN hash 0
SREM set m0001; SADD set m0001
SADD set new; SREM set new
SISMEMBER set m0001
SMISMEMBER set m0001 m0002
SMEMBERS set
SCARD set
SRANDMEMBER set
SMOVE few set m0002; SMOVE set few m0002
SADD set m0002; SINTER set few # with a small set
SINTERCARD 2 set few # with a small set
SINTERCARD 2 set set LIMIT 1 # large sets
SUNION set few
SDIFF few set # with a small set
SDIFF set set # large sets
SSCAN set 0
LPOP list; LPUSH list m0000
RPOP list; RPUSH list last
LPOP list; LPUSHX list m0000
RPOP list; RPUSHX list last
LPUSH list new; LPOP list
RPUSH list new; RPOP list
LPUSH list new; LMPOP 1 list LEFT
LPUSH list new; BLPOP list 0
RPUSH list new; BRPOP list 0
LPUSH list new; BLMPOP 0 1 list LEFT
LLEN list
LRANGE list 0 9
LRANGE list 0 -1
LINDEX list {middle}
LSET list 1 m0001
LPUSH list new; LTRIM list 1 -1
LPOP list; LPUSH list new m0000; LREM list 1 new # a match near the end
RPOP list; RPUSH list new last; LREM list -1 new # a match near the end
LREM list 0 absent # a search of the whole list
RPOP list; LINSERT list AFTER m0001 new # a match near the end
LINSERT list AFTER absent new # a search of the whole list
LPOS list m0003 # a match near the end
LPOS list absent # a search of the whole list
LMOVE list list LEFT RIGHT
RPOPLPUSH list list
BLMOVE list list LEFT RIGHT 0
BRPOPLPUSH list list 0
ZREM zset m0001; ZADD zset 1 m0001
ZINCRBY zset -1 m0001; ZINCRBY zset 1 m0001
ZADD zset 1 new; ZREM zset new
ZSCORE zset m0001
ZMSCORE zset m0001 m0002
ZCARD zset
ZRANK zset m{middle:04}
ZREVRANK zset m{middle:04}
ZCOUNT zset -inf {middle}
ZLEXCOUNT zset - [m{middle:04}
ZRANGE zset 0 4 # a rank near an end
ZRANGE zset 0 -1 # a rank near an end
ZRANGE zset {middle} {middle} # a rank or offset in the middle
ZREVRANGE zset 0 4 # a rank near an end
ZREVRANGE zset {middle} {middle} # a rank or offset in the middle
ZRANGEBYSCORE zset -inf +inf LIMIT 0 1 # no offset
ZRANGEBYSCORE zset -inf +inf LIMIT {middle} 1 # a rank or offset in the middle
ZREVRANGEBYSCORE zset +inf -inf LIMIT 0 1 # no offset
ZREVRANGEBYSCORE zset +inf -inf LIMIT {middle} 1 # a rank or offset in the middle
ZRANGEBYLEX zset - + LIMIT 0 1 # no offset
ZRANGEBYLEX zset - + LIMIT {middle} 1 # a rank or offset in the middle
ZREVRANGEBYLEX zset + - LIMIT 0 1 # no offset
ZREVRANGEBYLEX zset + - LIMIT {middle} 1 # a rank or offset in the middle
ZADD zset -0.5 new; ZREMRANGEBYRANK zset 0 0 # a rank near an end
ZADD zset {middle} new; ZREMRANGEBYRANK zset {middle} {middle} # a rank or offset in the middle
ZADD zset -0.5 new; ZREMRANGEBYSCORE zset -inf (0
ZADD zset -0.5 b; ZREMRANGEBYLEX zset - (m
ZADD zset -0.5 new; ZPOPMIN zset
ZADD zset 1e8 new; ZPOPMAX zset
ZADD zset -0.5 new; ZMPOP 1 zset MIN
ZADD zset -0.5 new; BZPOPMIN zset 0
ZADD zset 1e8 new; BZPOPMAX zset 0
ZADD zset -0.5 new; BZMPOP 0 1 zset MIN
ZRANDMEMBER zset
ZUNION 2 zset few
ZINTER 2 zset few # with a small set
ZINTERCARD 2 zset few # with a small set
ZINTERCARD 2 zset zset LIMIT 1 # large sets
ZDIFF 2 few zset # with a small set
ZDIFF 2 zset zset # large sets
ZSCAN zset 0
EVAL "return redis.call('HINCRBY', 'hash', 'm0001', 1)" 0
EVAL_RO "return redis.call('HGET', 'hash', 'm0001')" 0
SCRIPT FLUSH
SCRIPT LOAD "return 1"
SCRIPT EXISTS {digest}
EVALSHA {digest} 0
EVALSHA_RO {digest} 0
SINTERSTORE scratch set few # with a small set
SDIFFSTORE scratch few set # with a small set
ZINTERSTORE scratch 2 zset few # with a small set
ZDIFFSTORE scratch 2 few zset # with a small set
ZRANGESTORE scratch zset 0 4 # a rank near an end
SINTERSTORE scratch set set # large sets
SDIFFSTORE scratch set few # large sets
SUNIONSTORE scratch set few # large sets
ZINTERSTORE scratch 2 zset zset # large sets
ZDIFFSTORE scratch 2 zset few # large sets
ZUNIONSTORE scratch 2 zset few # large sets
ZRANGESTORE scratch zset 0 -1 # large sets
COPY hash scratch REPLACE
COPY hash scratch REPLACE; DEL scratch
COPY hash scratch REPLACE; UNLINK scratch
COPY hash scratch REPLACE; RENAME scratch renamed
COPY hash scratch REPLACE; DEL renamed; RENAMENX scratch renamed
SADD set m0000 m0001 m0002 m0003 m0004 m0005 m0006 m0007 m0008 m0009; SPOP set
FILL; FLUSHDB
FILL; FLUSHALL
"#;

#[derive(Debug)]
pub struct Row {
    /// The command as the manual spells it.
    pub name: String,
    pub case: String,
    pub preparation: Vec<String>,
    pub command: String,
}

/// The rows for collections of `size` elements.
pub fn rows(size: usize) -> Vec<Row> {
    let middle = size / 2;
    let text = ROWS.replace("{middle}", &middle.to_string()).replace("{middle:04}", &format!("{middle:04}"));
    let row = |line: &str| {
        let (commands, case) = line.split_once(" # ").unwrap_or((line, ""));
        let mut preparation: Vec<String> = commands.split("; ").map(str::to_owned).collect();
        let command = preparation.pop().unwrap();
        let is_named = |name: &String| format!("{command} ").starts_with(&format!("{name} "));
        let name = command_names().filter(is_named).max_by_key(String::len).expect(line);
        Row { name, case: case.to_owned(), preparation, command }
    };
    text.replace("{digest}", DIGEST).trim().lines().map(row).collect()
}

/// The gateway's commands as the manual spells them.
pub fn command_names() -> impl Iterator<Item = String> {
    nokv_gateway::testing::redis_commands().map(|name| name.to_uppercase().replace('|', " "))
}
