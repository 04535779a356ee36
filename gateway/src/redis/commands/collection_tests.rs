//! Commands on collections with their edge cases, in memory as in `command_tests`: what Redis 7.0 replies to the same
//! lines, with elements in order. What is in the store besides is looked at too: only heads change when a whole
//! collection goes, and commands on one element read no others.

use bytes::{Bytes, BytesMut};
use nokv_client::Timestamp;
use nokv_spaces::{Type, Value};

use super::command_tests::Store;
use crate::redis::exec::view::View;
use crate::redis::protocol::reply::{Protocol, Reply};

const WRONG: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

#[test]
fn hashes_have_fields() {
    Store::new().play(
        "
        HSET h a 1 b 2 a 3 -> :2
        HGETALL h -> *4 $1 a $1 3 $1 b $1 2
        HSET h a 4 c 5 -> :1
        HSET h a -> -ERR wrong number of arguments for 'hset' command
        HSET h a 1 b -> -ERR wrong number of arguments for 'hset' command
        HMSET h a 1 b -> -ERR wrong number of arguments for 'hmset' command
        HMSET h '' empty -> +OK
        HGET h '' -> $5 empty
        HDEL h '' -> :1
        HSETNX h a 9 -> :0
        HSETNX h d 9 -> :1
        HGET h a -> $1 4
        HGET h z -> $-1
        HGET nothing a -> $-1
        HMGET h a z d -> *3 $1 4 $-1 $1 9
        HMGET nothing a b -> *2 $-1 $-1
        HEXISTS h a -> :1
        HEXISTS h z -> :0
        HLEN h -> :4
        HLEN nothing -> :0
        HSTRLEN h a -> :1
        HSTRLEN h z -> :0
        HKEYS h -> *4 $1 a $1 b $1 c $1 d
        HVALS h -> *4 $1 4 $1 2 $1 5 $1 9
        HDEL h a a z -> :1
        HDEL nothing a -> :0
        HDEL h b c d -> :3
        EXISTS h -> :0
        HGETALL h -> *0
        ",
    );
}

#[test]
fn fields_are_counted() {
    Store::new().play(
        "
        HINCRBY h n 5 -> :5
        HINCRBY h n -7 -> :-2
        HINCRBY h n 1.5 -> -ERR value is not an integer or out of range
        HINCRBYFLOAT h n 2.5 -> $3 0.5
        HINCRBY h n 1 -> -ERR hash value is not an integer
        HINCRBYFLOAT h n x -> -ERR value is not a valid float
        HINCRBYFLOAT h n inf -> -ERR value is NaN or Infinity
        HSET h t text m 9223372036854775807 -> :2
        HINCRBY h m 1 -> -ERR increment or decrement would overflow
        HINCRBYFLOAT h t 1 -> -ERR hash value is not a float
        HGET h m -> $19 9223372036854775807
        ",
    );
}

#[test]
fn sets_have_members() {
    Store::new().play(
        "
        SADD s b a b -> :2
        SADD s a -> :0
        SMEMBERS s -> *2 $1 a $1 b
        SISMEMBER s a -> :1
        SISMEMBER s z -> :0
        SMISMEMBER s a z b -> *3 :1 :0 :1
        SMISMEMBER nothing a -> *1 :0
        SCARD s -> :2
        SMOVE s t a -> :1
        SMOVE s t z -> :0
        SMOVE nothing t a -> :0
        SMEMBERS t -> *1 $1 a
        SMOVE t t a -> :1
        SMOVE s t b -> :1
        EXISTS s -> :0
        SREM t a z a -> :1
        SPOP t -> $1 b
        SPOP t -> $-1
        SPOP t 3 -> *0
        SPOP t -1 -> -ERR value is out of range, must be positive
        EXISTS t -> :0
        ",
    );
}

#[test]
fn sets_are_combined() {
    Store::new().play(
        "
        SADD a 1 2 3 4 -> :4
        SADD b 2 3 9 -> :3
        SADD c 3 -> :1
        SINTER a b c -> *1 $1 3
        SINTER a b nothing -> *0
        SUNION b c nothing -> *3 $1 2 $1 3 $1 9
        SDIFF a b nothing -> *2 $1 1 $1 4
        SDIFF nothing a -> *0
        SDIFF a a -> *0
        SINTERCARD 2 a b -> :2
        SINTERCARD 2 a b LIMIT 1 -> :1
        SINTERCARD 2 a b LIMIT 0 -> :2
        SINTERCARD 0 a b -> -ERR numkeys should be greater than 0
        SINTERCARD 3 a b -> -ERR Number of keys can't be greater than number of args
        SINTERCARD 1 a b -> -ERR syntax error
        SINTERCARD 1 a LIMIT -1 -> -ERR LIMIT can't be negative
        SUNIONSTORE a a c b -> :5
        SMEMBERS a -> *5 $1 1 $1 2 $1 3 $1 4 $1 9
        SET d text EX 100 -> +OK
        SDIFFSTORE d a b -> :2
        TTL d -> :-1
        SMEMBERS d -> *2 $1 1 $1 4
        SINTERSTORE d a nothing -> :0
        EXISTS d -> :0
        ",
    );
}

#[test]
fn collections_live_and_move_as_other_entries() {
    Store::new().play(
        "
        HSET h a 1 b 2 -> :2
        EXPIRE h 10 -> :1
        HSET h a 3 -> :0
        TTL h -> :10
        RENAME h k -> +OK
        TTL k -> :10
        HGETALL k -> *4 $1 a $1 3 $1 b $1 2
        HGETALL h -> *0
        COPY k h -> :1
        HDEL h a -> :1
        HGETALL k -> *4 $1 a $1 3 $1 b $1 2
        HGETALL h -> *2 $1 b $1 2
        SADD s x -> :1
        COPY s h -> :0
        COPY s h REPLACE -> :1
        OBJECT ENCODING h -> $9 hashtable
        OBJECT REFCOUNT h -> :1
        OBJECT ENCODING none -> $-1
        MEMORY USAGE h -> :49
        MEMORY USAGE none -> $-1
        TYPE h -> +set
        TYPE k -> +hash
        COPY k k DB 1 -> :1
        wait 10000
        HGET k a -> $-1
        HSET k b 9 -> :1
        HGETALL k -> *2 $1 b $1 9
        TTL k -> :-1
        SET k text -> +OK
        GET k -> $4 text
        DEL k h s -> :3
        SCARD s -> :0
        SADD s y -> :1
        SMEMBERS s -> *1 $1 y
        ",
    );
}

#[test]
fn each_kind_has_its_own_commands() {
    let mut store = Store::new();
    store.play("SET string 1 -> +OK\nHSET hash a 1 -> :1\nSADD set a -> :1");
    for line in ["HGET string a", "HSET set a 1", "HLEN set", "HGETALL string", "HINCRBY set a 1", "HSCAN set 0"] {
        store.play(&format!("{line} -> {WRONG}"));
    }
    for line in
        ["SADD hash a", "SINTER set hash", "SINTER nothing hash", "SMOVE set hash a", "SUNIONSTORE x set string"]
    {
        store.play(&format!("{line} -> {WRONG}"));
    }
    store.play(&format!("INCR hash -> {WRONG}\nMGET hash string -> *2 $-1 $1 1\nSCARD set -> :1"));
    // Somebody else has put a head there.
    let key = store.databases.known(0).unwrap().entry(b"odd");
    let odd = Value { type_: Type::Hash, ..Value::bytes("".into(), None) };
    store.entries.insert(key, odd.encode());
    assert!(matches!(store.run("HGET odd a"), Reply::Error(text) if text.contains("overwrite or delete it")));
    store.play("DEL odd -> :1\nHSET odd a 1 -> :1");
}

#[test]
fn one_element_costs_one_read_and_a_deletion_writes_the_head() {
    let mut store = Store::new();
    let fields: String = (0..20).map(|number| format!(" f{number} {number}")).collect();
    store.run(&format!("HSET h{fields}"));
    assert_eq!(store.entries.len(), 21);
    for line in ["HGET h f7", "HSET h f8 new", "HDEL h f9", "HINCRBY h f10 1", "HEXISTS h none"] {
        store.read = 0;
        assert!(!matches!(store.run(line), Reply::Error(_)));
        assert_eq!(store.read, 1, "{line}");
    }
    store.read = 0;
    store.play("HLEN h -> :19\nDEL h -> :1\nHSET h new 1 -> :1\nHGETALL h -> *2 $3 new $1 1");
    assert_eq!(store.read, 1, "a new hash has no old fields to ask for");
    assert_eq!(store.entries.len(), 19 + 2, "fields of the old one are left for the sweeper");
}

/// A collection that is created twice in one transaction has nothing of the first.
#[test]
fn a_transaction_sees_its_own_elements() {
    let mut store = Store::new();
    store.play("HSET h old 1 -> :1");
    let mut view = View::new(Timestamp::compose(1_700_000_000_000, 0));
    for (line, reply) in [
        ("HSET h a 1 b 2", ":2"),
        ("HLEN h", ":3"),
        ("DEL h", ":1"),
        ("HGETALL h", "*0"),
        ("HSET h c 3", ":1"),
        ("HGETALL h", "*2 $1 c $1 3"),
        ("DEL h", ":1"),
        ("HSET h d 4 e 5", ":2"),
        ("HDEL h e", ":1"),
        ("HKEYS h", "*1 $1 d"),
    ] {
        let mut out = BytesMut::new();
        store.run_on(&mut view, line).encode(Protocol::Resp2, &mut out);
        assert_eq!(String::from_utf8_lossy(&out).replace("\r\n", " ").trim_end(), reply, "{line}");
    }
    store.write(&view);
    store.play("HGETALL h -> *2 $1 d $1 4");
    assert_eq!(store.entries.len(), 3, "the head, its field, and the old one that the sweeper removes");
}

fn texts(reply: Reply) -> Vec<Bytes> {
    let (Reply::Array(replies) | Reply::Set(replies)) = reply else { panic!("{reply:?}") };
    let text = |reply| if let Reply::Bulk(text) = reply { text } else { panic!("{reply:?}") };
    replies.into_iter().map(text).collect()
}

#[test]
fn random_elements_are_spread_and_are_there() {
    let mut store = Store::new();
    for count in [10, 3_000] {
        for chunk in (0..count).collect::<Vec<_>>().chunks(100) {
            let members: String = chunk.iter().map(|number| format!(" user:{number}")).collect();
            store.run(&format!("SADD s{members}"));
        }
        store.read = 0;
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..200 {
            let Reply::Bulk(member) = store.run("SRANDMEMBER s") else { panic!("there are members") };
            assert_eq!(store.run(&format!("SISMEMBER s {}", String::from_utf8_lossy(&member))), Reply::Integer(1));
            seen.insert(member);
        }
        assert!(seen.len() >= count.min(100), "{} of {count}", seen.len());
        assert!(store.read <= 200 * count / 2, "{} are read", store.read);
        assert_eq!(texts(store.run("SRANDMEMBER s 5")).len(), 5);
        assert_eq!(texts(store.run("SRANDMEMBER s -30")).len(), 30);
        assert_eq!(texts(store.run("SRANDMEMBER s 100000")).len(), count);
        let mut popped = texts(store.run("SPOP s 8"));
        assert!(
            [store.run("SPOP s 0"), store.run("SPOP nothing 5")].iter().all(|none| *none == Reply::Set(Vec::new()))
        );
        popped.sort();
        popped.dedup();
        assert_eq!((popped.len(), store.run("SCARD s")), (8, Reply::length(count - 8)));
    }
    store.play(
        "
        SRANDMEMBER nothing -> $-1
        SRANDMEMBER nothing 5 -> *0
        SRANDMEMBER s x -> -ERR value is not an integer or out of range
        HSET h a 1 -> :1
        HRANDFIELD h -> $1 a
        HRANDFIELD h 5 WITHVALUES -> *2 $1 a $1 1
        HRANDFIELD h 5 X -> -ERR syntax error
        HRANDFIELD h -9223372036854775807 WITHVALUES -> -ERR value is out of range
        ",
    );
}

#[test]
fn scans_return_each_element_once() {
    let mut store = Store::new();
    let members: Vec<_> = (0..1_000).map(|number| Bytes::from(format!("{number}"))).collect();
    for chunk in members.chunks(100) {
        let line: String = chunk.iter().map(|member| format!(" {}", String::from_utf8_lossy(member))).collect();
        store.run(&format!("SADD s{line}"));
    }
    let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
    loop {
        let Reply::Array(page) = store.run(&format!("SSCAN s {cursor} COUNT 200")) else { panic!("a page") };
        let [Reply::Bulk(next), elements] = &page[..] else { panic!("a cursor and elements") };
        found.extend(texts(elements.clone()));
        cursor = String::from_utf8_lossy(next).into_owned();
        if cursor == "0" {
            break;
        }
    }
    found.sort();
    let mut expected = members;
    expected.sort();
    assert_eq!(found, expected);
    store.play(
        "
        HSET h ab 1 ac 2 b 3 -> :3
        HSCAN h 0 -> *2 $1 0 *6 $2 ab $1 1 $2 ac $1 2 $1 b $1 3
        HSCAN h 0 MATCH a* COUNT 1 -> *2 $1 0 *4 $2 ab $1 1 $2 ac $1 2
        HSCAN nothing 0 -> *2 $1 0 *0
        HSCAN h 77 -> -ERR invalid cursor
        HSCAN h x -> -ERR invalid cursor
        HSCAN h 0 TYPE hash -> -ERR syntax error
        HSCAN h 0 COUNT 0 -> -ERR syntax error
        ",
    );
}

#[test]
fn what_is_too_long_for_a_key_is_refused() {
    let (mut store, long) = (Store::new(), "x".repeat(64));
    for line in [format!("HSET h {long} 1"), format!("SADD s a {long}"), format!("HINCRBY h {long} 1")] {
        assert!(matches!(store.run(&line), Reply::Error(text) if text.contains("longer than")), "{line}");
    }
    assert!(store.entries.is_empty());
    store.play(&format!("SADD s a -> :1\nSISMEMBER s {long} -> :0\nSREM s {long} -> :0"));
}

/// Members that are prefixes of each other hide the others from the descent by bytes.
#[test]
fn random_elements_are_found_behind_nested_prefixes() {
    let nested = (1..=12).map(|depth| "/d".repeat(depth));
    let members: Vec<String> = nested.chain((0..1_100).map(|file| format!("{}/{file}", "/d".repeat(12)))).collect();
    let mut store = Store::new();
    for member in &members {
        for line in [format!("SADD s {member}"), format!("HSET h {member} 1"), format!("ZADD z 1 {member}")] {
            assert_eq!(store.run(&line), Reply::Integer(1), "{line}");
        }
    }
    for command in ["SRANDMEMBER s", "HRANDFIELD h", "ZRANDMEMBER z", "SPOP s"] {
        for count in [20, 250] {
            let found = texts(store.run(&format!("{command} {count}")));
            let distinct: std::collections::BTreeSet<_> =
                found.iter().filter(|one| members.iter().any(|member| member == *one)).collect();
            assert_eq!((found.len(), distinct.len()), (count, count), "{command}");
        }
    }
    assert_eq!(texts(store.run("HRANDFIELD h -250")).len(), 250);
}
