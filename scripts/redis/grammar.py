"""The syntax of each command that the gateway serves, and the values from which arguments are drawn.

In a syntax, `[a]` is optional, `{a}` comes one to three times, `(a|b)` is a choice, and a word in capitals stands for
itself. Other words name a pool of `POOLS` or a method of `generate.Generator`.
"""


def words(text: str, *others: bytes) -> list[bytes]:
    return [*text.encode().split(), *others]


LIMITS = words("2147483647 2147483648 -2147483649 4294967296 9223372036854775807 -9223372036854775807 "
               "-9223372036854775808 9223372036854775808 4611686018427387904 18446744073709551616")
NOT_INTEGERS = words("+1 01 -0 1.0 1e2 0x10 - abc nan", b"", b" 1", b"1 ", b"1\0")
FLOATS = words("inf -inf +inf Infinity -0 0.1 -0.3 .5 5. 1e17 1e-5 1e308 -1e308 1e400 1e-400 5e-324 9007199254740993")
MEMBERS = words("a b c d e aa ab B 0 1 2 -1 10", b"", b"\0", b"a\0", b"\xff", b"\xff\xff", b"a b\r\n", b"m" * 70)
KEYS = {
    "string": words("s1 s2 s3", b""),
    "hash": words("h1 h2", b"h1\0"),
    "set": words("t1 t2 t3", b"t\xff"),
    "list": words("l1 l2 l"),
    "zset": words("z1 z2 z3", b"z1\0\1"),
}
ALL_KEYS = [key for keys in KEYS.values() for key in keys]

# For each name: the usual values, and the boundary values, which are drawn less often.
POOLS: dict[str, tuple[list[bytes], list[bytes]]] = {
    **{name: (keys, ALL_KEYS) for name, keys in KEYS.items()},
    "key": (ALL_KEYS, words("missing")),
    "scored": (KEYS["zset"], KEYS["set"] * 3 + ALL_KEYS),
    "member": (MEMBERS[:9], MEMBERS),
    "value": (words("a b c 0 1 -1 10 1.5 hello"), MEMBERS + LIMITS + NOT_INTEGERS + words("0.1 1e3", b"v" * 300)),
    "int": (words("0 1 -1 2 5 -7 100"), LIMITS + NOT_INTEGERS),
    "index": (words("0 0 1 2 3 7 -1 -1 -2 -3 -8 40 -40 100 -100"), LIMITS + NOT_INTEGERS),
    "count": (words("0 1 1 2 3 5 50"), words("-1") + LIMITS + NOT_INTEGERS),
    "offset": (words("0 1 2 7 8 9 15 16 63 300"), words("-1") + LIMITS + NOT_INTEGERS),
    "bit": (words("0 1"), words("2 -1") + NOT_INTEGERS),
    "increment": (words("1 -1 0 0.5 -0.25 1e3 2.5e1"), FLOATS + NOT_INTEGERS),
    "score": (words("0 1 1 2 3 -1 1.5 -2.25 10"), FLOATS + NOT_INTEGERS + LIMITS),
    "bound": (words("-inf -inf +inf +inf 0 1 2 10 (0 (1 (2 -1"), words("( (inf (-inf ((1 [1") + FLOATS + NOT_INTEGERS),
    "lex": (words("- - + + [a (a [b (c [aa [e [1"), words("[ ( a -a +a", b"", b"[\0", b"(a\0", b"[\xff", b"(\xff")),
    "pattern": (words("* a* ?1 [a-c] s? *1* [^a]*"), words(r"[ [a [] [^] [a- [c-a] \ a\ \a ** *? [\]]", b"", b"*\0")),
    "type": (words("string hash set list zset"), words("ZSET stream none")),
    "cursor": (words("0"), NOT_INTEGERS + words("18446744073709551616")),
    "page": (words("1000 1000 3"), words("0 -1") + NOT_INTEGERS),
    # `Generator.restrain` replaces each positive time to live by a distant one.
    "ttl": (words("1"), words("0 -1 -100 9223372036854775") + LIMITS + NOT_INTEGERS),
    "at": (words("4102444800 4102444801 5000000000"), words("1 0 -1 9223372036854775 9223372036854776") + LIMITS),
    "at_ms": (words("4102444800000 4102444800499 4102444800500 5000000000000"), words("1 0 -1") + LIMITS[4:]),
    "timeout": (words("0 1 0.5"), words("-1 abc nan 1e400 1e17", b"", b" 1")),
    "database": (words("0"), words("16 -1") + LIMITS + NOT_INTEGERS),
    "name": (words("worker a-1"), words("é", b"", b"a b", b"a\n")),
    "command": (words("get set mset zadd blpop"), words("nothing GET")),
}
JUNK = LIMITS + NOT_INTEGERS + words("0 1 -1 2 a s1 z1 NX XX GT COUNT LIMIT WITHSCORES WEIGHTS LEFT MIN REV GET")

EXPIRY = "(EX ttl|PX ttl|EXAT at|PXAT at_ms)"
SCAN = "cursor [MATCH pattern] [COUNT page]"
END = "(LEFT|RIGHT)"
LIMIT = "[LIMIT count index]"
COMBINE = "scored_keys [WEIGHTS factors] [AGGREGATE (SUM|MIN|MAX)]"

# Commands with the same syntax share a row.
ROWS = {
    "hello": "[(2|3|4|int) [SETNAME name]]",
    "ping": "[value]",
    "echo": "value",
    "select": "database",
    "reset client|id client|getname client|info command|count role time config|resetstat dbsize randomkey": "",
    "command multi exec discard unwatch": "",
    "client|setname": "name",
    "client|no-evict": "(ON|OFF)",
    "client|list": "[(TYPE (NORMAL|MASTER|member)|ID {int})]",
    "command|info command|docs": "{command}",
    "info": "(SERVER|CLIENTS)",
    "config|get": "(DATABASES|MAXMEMORY|TIMEOUT|NOTHING)",
    "config|set": "MAXMEMORY 0",
    "flushdb flushall function|flush script|flush": "[(SYNC|ASYNC)]",
    "del unlink exists touch watch": "{key}",
    "type object|encoding object|refcount expiretime pexpiretime ttl pttl persist": "key",
    "memory|usage": "key [SAMPLES count]",
    "rename renamenx": "(key key|string string|hash hash|set set|list list|zset zset)",
    "copy": "(key key|hash hash|set set|list list|zset zset) [DB database] [REPLACE]",
    "keys": "pattern",
    "scan": f"{SCAN} [TYPE type]",
    "expire pexpire": "key ttl [(NX|XX|GT|LT) [(XX|GT|LT)]]",
    "expireat": "key at [(NX|XX|GT|LT) [(XX|GT|LT)]]",
    "pexpireat": "key at_ms [(NX|XX|GT|LT) [(XX|GT|LT)]]",
    "get getdel strlen incr decr": "string",
    "set": f"string value [(NX|XX)] [GET] [({EXPIRY}|{EXPIRY}|KEEPTTL)]",
    "setnx getset append": "string value",
    "setex psetex": "string ttl value",
    "getex": f"string [({EXPIRY}|PERSIST)]",
    "mget": "{string}",
    "mset msetnx": "{string value}",
    "getrange": "string index index",
    "setrange": "string offset value",
    "incrby decrby": "string int",
    "incrbyfloat": "string increment",
    "setbit": "string offset bit",
    "getbit": "string offset",
    "bitcount": "string [index index [(BYTE|BIT)]]",
    "bitpos": "string bit [index [index [(BYTE|BIT)]]]",
    "bitop": "(AND|OR|XOR|NOT) string {string}",
    "hset hmset": "hash {member value}",
    "hsetnx": "hash member value",
    "hget hexists hstrlen": "hash member",
    "hmget hdel": "hash {member}",
    "hgetall hkeys hvals hlen": "hash",
    "hincrby": "hash member int",
    "hincrbyfloat": "hash member increment",
    "hrandfield": "hash [int [WITHVALUES]]",
    "hscan": f"hash {SCAN}",
    "sadd srem smismember": "set {member}",
    "sismember": "set member",
    "smembers scard": "set",
    "spop": "set [count]",
    "srandmember": "set [int]",
    "smove": "set set member",
    "sinter sunion sdiff": "{set}",
    "sintercard": "set_keys [LIMIT count] [LIMIT count]",
    "sinterstore sunionstore sdiffstore": "set {set}",
    "sscan": f"set {SCAN}",
    "lpush rpush lpushx rpushx": "list {member}",
    "lpop rpop": "list [count]",
    "lmpop": f"list_keys {END} [COUNT count]",
    "llen": "list",
    "lrange ltrim": "list index index",
    "lindex": "list index",
    "lset": "list index member",
    "lrem": "list int member",
    "linsert": "list (BEFORE|AFTER) member member",
    "lmove": f"list list {END} {END}",
    "rpoplpush": "list list",
    "lpos": "list member [RANK int] [COUNT count] [MAXLEN count]",
    "blpop brpop": "{list} timeout",
    "blmpop": f"timeout list_keys {END} [COUNT count]",
    "blmove": f"list list {END} {END} timeout",
    "brpoplpush": "list list timeout",
    "zadd": "zset [[(NX|XX)] [(GT|LT)] [CH] [INCR]] {score member}",
    "zincrby": "zset score member",
    "zrem zmscore": "zset {member}",
    "zscore zrank zrevrank": "zset member",
    "zcard": "zset",
    "zcount zremrangebyscore": "zset bound bound",
    "zlexcount zremrangebylex": "zset lex lex",
    "zrange": f"zset (index index|bound bound BYSCORE {LIMIT}|lex lex BYLEX {LIMIT}) [REV] [WITHSCORES]",
    "zrangestore": f"zset zset (index index|bound bound BYSCORE {LIMIT}|lex lex BYLEX {LIMIT}) [REV]",
    "zrevrange": "zset index index [WITHSCORES]",
    "zrangebyscore zrevrangebyscore": f"zset bound bound [WITHSCORES] {LIMIT}",
    "zrangebylex zrevrangebylex": f"zset lex lex {LIMIT}",
    "zremrangebyrank": "zset index index",
    "zpopmin zpopmax": "zset [count]",
    "zmpop": "zset_keys (MIN|MAX) [COUNT count]",
    "zrandmember": "zset [int [WITHSCORES]]",
    "zunion zinter": f"{COMBINE} [WITHSCORES]",
    "zdiff": "scored_keys [WITHSCORES]",
    "zintercard": "scored_keys [LIMIT count] [LIMIT count]",
    "zunionstore zinterstore": f"zset {COMBINE}",
    "zdiffstore": "zset scored_keys",
    "zscan": f"zset {SCAN}",
    "bzpopmin bzpopmax": "{zset} timeout",
    "bzmpop": "timeout zset_keys (MIN|MAX) [COUNT count]",
    "eval eval_ro": "script key_keys {value}",
    "evalsha evalsha_ro": "digest key_keys {value}",
    "script|load": "script",
    "script|exists": "{digest}",
}
SYNTAX = {name: syntax for names, syntax in ROWS.items() for name in names.split()}

# Served commands that are not generated, each with the reason.
NOT_GENERATED = {
    "auth": "the password is a token, and the user an account",
    "client|setinfo": "Redis has it from 7.2 on",
    "quit": "it closes the connection; every case ends with it",
}

# Commands that change what other connections see, in whichever database.
GLOBAL = {"flushall", "script|flush"}
# Relative frequencies; the default is 10. Those that remove much, or cost much, are rare.
WEIGHTS = {
    **dict.fromkeys(["set", "hset", "sadd", "lpush", "rpush", "zrange"], 40),
    "zadd": 80,
    **dict.fromkeys(["flushdb", "flushall", "script|flush", "command", "reset", "info", "script|load"], 1),
    **dict.fromkeys(["del", "unlink", "spop", "hello", "client|list", "client|info", "command|docs"], 4),
}

# These pass their arguments to a command.
CALLERS = [b"return redis.call(unpack(ARGV))", b"return redis.pcall(unpack(ARGV))"]
RESP3_SCRIPTS = [b"return {big_number = '123'}", b"redis.setresp(3) return #ARGV > 1"]
SCRIPTS = RESP3_SCRIPTS + [script.encode() for script in [
    "return {KEYS, ARGV, #KEYS}",
    "return {1, 2.9, -2.9, true, false, 'a', {ARGV[1]}, nil, 3}",
    # Never NaN, which Redis converts to an integer that depends on the processor.
    "local n = tonumber(ARGV[1]) return n and n % 1000 == n % 1000 and n % 1000",
    "return {ok = ARGV[1]}",
    "return {err = 'CODE text'}",
    "return redis.error_reply('CODE text')",
    "return redis.status_reply('FINE')",
    "return {double = 1.5}",
    "return {map = {a = 1}}",
    "return {set = {a = true}}",
    "redis.setresp(3) return {redis.call('HMGET', KEYS[1], 'a', 'b'), redis.call('HLEN', KEYS[1])}",
    "return redis.sha1hex(ARGV[1])",
    "return cjson.encode({ARGV[1], 1.5, {a = true}})",
    "return cjson.decode(cjson.encode(ARGV))",
    "return cmsgpack.pack(ARGV, 1, -200, 1.5)",
    "return cmsgpack.unpack(cmsgpack.pack(ARGV))",
    "return {struct.unpack('>I2s', struct.pack('>I2s', #ARGV, 'ab'))}",
    "return bit.tohex(bit.bxor(#ARGV[1], 255))",
    "return redis.call('TYPE', KEYS[1]).ok",
    "return redis.call('INCRBY', KEYS[1], 2) + redis.call('DECR', KEYS[1])",
    "redis.call('SET', KEYS[1], 1.5) return redis.call('LPUSH', KEYS[1], ARGV[1])",
    "redis.call('DEL', KEYS[1]) redis.call('RPUSH', KEYS[1], unpack(ARGV)) return redis.call('LRANGE', KEYS[1], 0, -1)",
    "if redis.pcall('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0",
    "return redis.call('NOTHING')",
    "return redis.call('GET')",
    "return redis.call('GET', {})",
    "return redis.call('MULTI')",
    "error('failed')",
    "return undefined",
    "return (",
    "#!lua flags=no-writes\nreturn redis.call('EXISTS', KEYS[1])",
]]
