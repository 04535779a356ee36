//! Each command with its edge cases, on entries in memory: what Redis 7.0 replies to the same lines.
//! Here a store is a map, and a transaction is run as in `attempt`: what a command lacks is read, and it runs again.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use nokv_client::{Timestamp, Write};
use nokv_spaces::{Database, SpaceId, Type, Value};

use super::cursors::Cursors;
use super::table::{Action, find};
use crate::redis::exec::database::Databases;
use crate::redis::exec::view::{Limits, Scope, Stop, Unread, View};
use crate::redis::protocol::decode::Decoder;
use crate::redis::protocol::reply::{Protocol, Reply};

const START_MS: u64 = 1_700_000_000_000;
const STRING_BYTES_MAX: usize = 64;
pub(crate) const TRANSACTION_KEYS_MAX: usize = 1_000;

pub(crate) struct Store {
    pub(crate) entries: BTreeMap<Bytes, Bytes>,
    pub(crate) databases: Databases,
    cursors: Cursors,
    now_ms: u64,
    /// Timestamps drawn so far.
    drawn: u32,
    /// Elements that commands have read.
    pub(crate) read: usize,
}

impl Store {
    pub(crate) fn new() -> Self {
        let databases = Databases::of([SpaceId(1), SpaceId(2)].map(Database::new));
        let (entries, cursors) = (BTreeMap::new(), Cursors::default());
        Self { entries, databases, cursors, now_ms: START_MS, drawn: 0, read: 0 }
    }

    fn draw(&mut self) -> Timestamp {
        self.drawn += 1;
        Timestamp::compose(self.now_ms, u64::from(self.drawn))
    }

    /// Runs a command on database 0, in a transaction of its own.
    pub(crate) fn run(&mut self, line: &str) -> Reply {
        let mut view = View::new(Timestamp::compose(self.now_ms, 0));
        view.set_now(self.draw());
        let reply = self.run_on(&mut view, line);
        self.write(&view);
        reply
    }

    /// Runs a command on what others in the same transaction have left.
    pub(crate) fn run_on(&mut self, view: &mut View, line: &str) -> Reply {
        let request = Decoder::default().next(&mut BytesMut::from(format!("{line}\n").as_bytes())).unwrap().unwrap();
        let command = match find(&request) {
            Ok(command) => command,
            Err(refused) => return Reply::error(refused),
        };
        let (Action::Entries(run) | Action::Waits(run)) = command.action else {
            panic!("{line} needs more than entries")
        };
        loop {
            let mut scope = Scope {
                view,
                database: self.databases.known(0).unwrap(),
                databases: &self.databases,
                cursors: &self.cursors,
                limits: Limits {
                    string_bytes: STRING_BYTES_MAX,
                    key_bytes: STRING_BYTES_MAX,
                    transaction_keys: TRANSACTION_KEYS_MAX,
                },
            };
            match run(&mut scope, &request) {
                Ok(reply) => return reply,
                Err(Stop::Error(text)) => return Reply::error(text),
                Err(Stop::Unread(unread)) => self.read(view, unread),
                Err(Stop::NoGeneration) => view.set_generation(self.draw()),
                Err(Stop::Unopened(number)) => panic!("database {number} is open"),
            }
        }
    }

    fn read(&mut self, view: &mut View, unread: Unread) {
        match unread {
            Unread::Entry(key) => {
                let found = self.entries.get(&key.entry());
                view.learn(key, found);
            }
            Unread::Elements(keys) => {
                self.read += keys.len();
                for key in keys {
                    let found = self.entries.get(&key).cloned();
                    view.elements.learn(key, found);
                }
            }
            Unread::Span(span) => {
                let rows = self.entries.range(span.range.start.clone()..span.range.end.clone());
                let rows = rows.map(|(key, value)| (key.clone(), value.clone()));
                let pairs: Vec<_> = if span.is_reverse {
                    rows.rev().take(span.count).collect()
                } else {
                    rows.take(span.count).collect()
                };
                self.read += pairs.len();
                view.elements.learn_span(span, pairs);
            }
            Unread::Count(range) => {
                let count = self.entries.range(range.start.clone()..range.end.clone()).count();
                self.read += count;
                view.elements.learn_count(range, count);
            }
        }
    }

    pub(crate) fn write(&mut self, view: &View) {
        for mutation in view.changes() {
            match mutation.write {
                Write::Put(value) => drop(self.entries.insert(mutation.key, value)),
                Write::Delete => drop(self.entries.remove(&mutation.key)),
                Write::Lock => {}
            }
        }
    }

    /// Runs lines, each followed by ` -> ` and its reply, whose line ends are spaces. `wait MS` lets time pass.
    #[track_caller]
    pub(crate) fn play(&mut self, script: &str) {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            if let Some(ms) = line.strip_prefix("wait ") {
                self.now_ms += ms.parse::<u64>().unwrap();
                continue;
            }
            let (request, expected) = line.split_once(" -> ").unwrap();
            let mut out = BytesMut::new();
            self.run(request).encode(Protocol::Resp2, &mut out);
            let reply = String::from_utf8_lossy(&out).replace("\r\n", " ").replace('\0', "\\0");
            assert_eq!(reply.trim_end(), expected.trim_end(), "{request}");
        }
    }
}

#[test]
fn set_has_all_its_options() {
    Store::new().play(
        "
        SET a 1 -> +OK
        SET a 2 NX -> $-1
        SET a 2 XX -> +OK
        SET a 3 GET -> $1 2
        SET a 4 NX GET -> $1 3
        SET b 1 XX -> $-1
        SET b 1 XX GET -> $-1
        SET b 1 NX GET -> $-1
        GET b -> $1 1
        SET a 1 NX XX -> -ERR syntax error
        SET a 1 EX -> -ERR syntax error
        SET a 1 EX 1 PX 1 -> -ERR syntax error
        SET a 1 EX 1 KEEPTTL -> -ERR syntax error
        SET a 1 PERSIST -> -ERR syntax error
        SET a 1 EX 0 -> -ERR invalid expire time in 'set' command
        SET a 1 EX -1 -> -ERR invalid expire time in 'set' command
        SET a 1 EX 9223372036854775807 -> -ERR invalid expire time in 'set' command
        SET a 1 PX 9223372036854775807 -> -ERR invalid expire time in 'set' command
        SET a 1 EX 1.5 -> -ERR value is not an integer or out of range
        SET a 1 EX 100 -> +OK
        SET a 2 KEEPTTL -> +OK
        TTL a -> :100
        SET a 3 -> +OK
        TTL a -> :-1
        SET a 1 EXAT 1700000010 -> +OK
        PTTL a -> :10000
        SET a 1 PXAT 1700000000001 -> +OK
        wait 1
        GET a -> $-1
        SET a 1 EXAT 5 -> +OK
        EXISTS a -> :0
        ",
    );
}

#[test]
fn strings_are_read_and_written_in_parts() {
    Store::new().play(
        "
        APPEND a abc -> :3
        APPEND a def -> :6
        STRLEN a -> :6
        STRLEN b -> :0
        GETRANGE a 0 -1 -> $6 abcdef
        GETRANGE a 1 2 -> $2 bc
        GETRANGE a -2 100 -> $2 ef
        GETRANGE a 4 2 -> $0
        GETRANGE a -1 -100 -> $0
        GETRANGE a -100 -99 -> $1 a
        GETRANGE a 6 9 -> $0
        GETRANGE b 0 -1 -> $0
        GETRANGE a x 1 -> -ERR value is not an integer or out of range
        SETRANGE a 4 XYZ -> :7
        GET a -> $7 abcdXYZ
        SETRANGE b 2 c -> :3
        GET b -> $3 \\0\\0c
        SETRANGE c 5 '' -> :0
        EXISTS c -> :0
        SETRANGE b -1 c -> -ERR offset is out of range
        SETRANGE b 9223372036854775807 c -> -ERR string exceeds maximum allowed size (proto-max-bulk-len) of 64 bytes
        SETRANGE b 63 cc -> -ERR string exceeds maximum allowed size (proto-max-bulk-len) of 64 bytes
        GETSET a new -> $7 abcdXYZ
        GETDEL a -> $3 new
        GETDEL a -> $-1
        SETNX a 1 -> :1
        SETNX a 2 -> :0
        ",
    );
}

#[test]
fn strings_have_bits() {
    Store::new().play(
        "
        SETBIT a 7 1 -> :0
        SETBIT a 7 0 -> :1
        SETBIT a 33 1 -> :0
        GETBIT a 33 -> :1
        GETBIT a 400 -> :0
        STRLEN a -> :5
        SETBIT a -1 1 -> -ERR bit offset is not an integer or out of range
        SETBIT a 512 1 -> -ERR bit offset is not an integer or out of range
        SETBIT a 1 2 -> -ERR bit is not an integer or out of range
        SET b foobar -> +OK
        BITCOUNT b -> :26
        BITCOUNT b 0 0 -> :4
        BITCOUNT b 1 -1 -> :22
        BITCOUNT b 5 30 BIT -> :17
        BITCOUNT b -1 -2 -> :0
        BITCOUNT b 1 -> -ERR syntax error
        BITPOS b 1 -> :1
        BITPOS b 1 2 -> :17
        BITPOS b 1 7 -1 BIT -> :9
        BITPOS b 2 -> -ERR The bit argument must be 1 or 0.
        BITPOS none 0 -> :0
        BITPOS none 1 -> :-1
        BITOP NOT full none -> :0
        SET full \"\\xff\\xff\" -> +OK
        BITPOS full 0 -> :16
        BITPOS full 0 0 -1 -> :-1
        BITPOS full 0 1 -> :16
        SET c abcdef -> +OK
        BITOP AND d b c -> :6
        GET d -> $6 `bc`ab
        BITOP OR d b c none -> :6
        GET d -> $6 goofev
        BITOP XOR d b b -> :6
        BITCOUNT d -> :0
        BITOP NOT d full -> :2
        BITCOUNT d -> :0
        BITOP NOT d b c -> -ERR BITOP NOT must be called with a single source key.
        BITOP AND d none -> :0
        EXISTS d -> :0
        ",
    );
}

#[test]
fn what_is_too_long_changes_nothing() {
    let long = "x".repeat(STRING_BYTES_MAX + 1);
    let mut store = Store::new();
    for line in [format!("SET a {long}"), format!("MSET b 1 a {long}"), format!("SETEX a 5 {long}")] {
        assert!(matches!(store.run(&line), Reply::Error(text) if text.contains("maximum allowed size")));
    }
    assert!(store.entries.is_empty());
    store.play(&format!("SET a {} -> +OK", &long[1..]));
    assert!(matches!(store.run("APPEND a x"), Reply::Error(_)));
}

#[test]
fn numbers_are_counted_and_keep_their_time() {
    Store::new().play(
        "
        INCR a -> :1
        INCRBY a 9 -> :10
        DECR a -> :9
        DECRBY a 10 -> :-1
        EXPIRE a 100 -> :1
        INCR a -> :0
        TTL a -> :100
        APPEND a 5 -> :2
        TTL a -> :100
        SET a 9223372036854775807 -> +OK
        INCR a -> -ERR increment or decrement would overflow
        DECRBY a -9223372036854775808 -> -ERR decrement would overflow
        SET a ' 1' -> +OK
        INCR a -> -ERR value is not an integer or out of range
        INCRBYFLOAT a 1 -> -ERR value is not a valid float
        SET a 10.50 -> +OK
        INCRBYFLOAT a 0.1 -> $4 10.6
        INCRBYFLOAT a -5 -> $3 5.6
        INCRBYFLOAT a x -> -ERR value is not a valid float
        INCRBYFLOAT a inf -> -ERR increment would produce NaN or Infinity
        INCRBYFLOAT b 200 -> $3 200
        ",
    );
}

#[test]
fn several_keys_are_set_together() {
    Store::new().play(
        "
        MSET a 1 b 2 a 3 -> +OK
        MGET a b c a -> *4 $1 3 $1 2 $-1 $1 3
        MSET a 1 b -> -ERR wrong number of arguments for 'mset' command
        MSETNX c 1 a 1 -> :0
        EXISTS c a a -> :2
        MSETNX c 1 c 2 -> :1
        GET c -> $1 2
        DEL a a b nothing -> :2
        TOUCH a c -> :1
        UNLINK c -> :1
        ",
    );
}

#[test]
fn entries_get_other_names_with_their_time() {
    Store::new().play(
        "
        SET a 1 EX 10 -> +OK
        RENAME a b -> +OK
        RENAME a b -> -ERR no such key
        TTL b -> :10
        RENAME b b -> +OK
        RENAMENX b b -> :0
        SET a 2 -> +OK
        RENAMENX b a -> :0
        RENAMENX b c -> :1
        RENAME a c -> +OK
        TTL c -> :-1
        COPY c d -> :1
        COPY c d -> :0
        SETEX c 5 new -> +OK
        COPY c d REPLACE -> :1
        GET d -> $3 new
        TTL d -> :5
        COPY c c -> -ERR source and destination objects are the same
        COPY c c DB 1 -> :1
        COPY c c DB 1 -> :0
        COPY c c DB 1 REPLACE -> :1
        COPY nothing c DB 1 REPLACE -> :0
        COPY c c DB 16 -> -ERR DB index is out of range
        COPY c c DB x -> -ERR value is not an integer or out of range
        COPY c d NONSENSE -> -ERR syntax error
        TYPE c -> +string
        TYPE nothing -> +none
        ",
    );
}

#[test]
fn times_to_live_follow_their_rules() {
    Store::new().play(
        "
        EXPIRE a 10 -> :0
        TTL a -> :-2
        SET a 1 -> +OK
        EXPIRE a 10 XX -> :0
        EXPIRE a 10 GT -> :0
        EXPIRE a 10 NX -> :1
        EXPIRE a 20 NX -> :0
        EXPIRE a 5 GT -> :0
        EXPIRE a 20 GT -> :1
        EXPIRE a 30 LT -> :0
        EXPIRE a 15 LT XX -> :1
        EXPIRE a 15 NX XX -> -ERR NX and XX, GT or LT options at the same time are not compatible
        EXPIRE a 15 GT LT -> -ERR GT and LT options at the same time are not compatible
        EXPIRE a 15 AB -> -ERR Unsupported option AB
        EXPIRE a 9223372036854775807 -> -ERR invalid expire time in 'expire' command
        PEXPIRE a 9223372036854775807 -> -ERR invalid expire time in 'pexpire' command
        PEXPIRE a 1499 -> :1
        TTL a -> :1
        PTTL a -> :1499
        PEXPIRETIME a -> :1700000001499
        EXPIRETIME a -> :1700000001
        PEXPIREAT a 1700000001500 -> :1
        EXPIRETIME a -> :1700000002
        PEXPIREAT a 9223372036854775807 -> :1
        EXPIRETIME a -> :9223372036854776
        PERSIST a -> :1
        PERSIST a -> :0
        EXPIRETIME a -> :-1
        GETEX a EX 5 -> $1 1
        TTL a -> :5
        GETEX a -> $1 1
        TTL a -> :5
        GETEX a PERSIST -> $1 1
        TTL a -> :-1
        GETEX a NX -> -ERR syntax error
        GETEX a EX 5 PERSIST -> -ERR syntax error
        GETEX a PXAT 1 -> $1 1
        EXISTS a -> :0
        SET a 1 -> +OK
        EXPIREAT a 1700000002 -> :1
        wait 1999
        EXISTS a -> :1
        wait 1
        EXISTS a -> :0
        APPEND a 1 -> :1
        TTL a -> :-1
        PEXPIREAT a -5 -> :1
        EXISTS a -> :0
        SETEX a 0 1 -> -ERR invalid expire time in 'setex' command
        PSETEX a -1 1 -> -ERR invalid expire time in 'psetex' command
        PSETEX a 500 1 -> +OK
        PTTL a -> :500
        ",
    );
}

/// Collections, and what nobody of NoKV has written, are errors for commands on strings; a new string replaces them.
#[test]
fn other_kinds_of_entries_are_no_strings() {
    const WRONG: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";
    let mut store = Store::new();
    let key = store.databases.known(0).unwrap().entry(b"a");
    let hash = Value { type_: Type::Hash, ..Value::bytes("".into(), None) };
    for line in ["GET a", "APPEND a 1", "INCR a", "GETSET a 1", "SET a 1 GET", "STRLEN a", "GETEX a", "GETDEL a"] {
        store.entries.insert(key.clone(), hash.encode());
        store.play(&format!("{line} -> {WRONG}"));
    }
    store.play("MGET a -> *1 $-1\nTYPE a -> +hash\nSETNX a 1 -> :0\nEXPIRE a 5 -> :1\nSET a 1 -> +OK\nGET a -> $1 1");
    store.entries.insert(key, "foreign".into());
    assert!(matches!(store.run("GET a"), Reply::Error(text) if text.contains("overwrite or delete it")));
    store.play("SET a 1 -> +OK\nGET a -> $1 1");
}
