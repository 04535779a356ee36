//! Replies that `scripts/redis/differential.py` once found to differ from those of Redis 7.0.
//! They run in memory as in `command_tests`, so they need no redis-server.

use nokv_client::Timestamp;

use super::command_tests::Store;
use crate::redis::exec::view::View;

#[test]
fn options_are_checked_in_order_and_may_repeat() {
    Store::new().play(
        "
        SADD s a b c -> :3
        SINTERCARD 1 s LIMIT 1 LIMIT 2 -> :2
        SINTERCARD 1 s LIMIT x y -> -ERR LIMIT can't be negative
        ZINTERCARD 1 s LIMIT 1 LIMIT 2 -> :2
        ZINTERCARD 2 s limit x -> -ERR syntax error
        ZINTERCARD 1 s WEIGHTS 1 -> -ERR syntax error
        ZINTERCARD 1 s AGGREGATE MIN -> -ERR syntax error
        LPOS l a COUNT x y -> -ERR COUNT can't be negative
        LMPOP 1 l LEFT COUNT 0 x -> -ERR count should be greater than 0
        LMPOP 1 l LEFT COUNT 1 COUNT 1 -> -ERR syntax error
        BLMPOP -1 0 l LEFT -> -ERR numkeys should be greater than 0
        BZMPOP -1 1 z LEFT -> -ERR syntax error
        BLMOVE l l LEFT UP -1 -> -ERR syntax error
        MEMORY USAGE nothing SAMPLES 1 SAMPLES 2 -> $-1
        ZINCRBY z NX a -> -ERR syntax error
        HSCAN nothing 0 COUNT 0 -> *2 $1 0 *0
        HSCAN s 0 COUNT 0 -> -WRONGTYPE Operation against a key holding the wrong kind of value
        HSCAN s x -> -ERR invalid cursor
        ",
    );
}

#[test]
fn bit_ranges_before_the_first_byte_are_as_in_redis() {
    Store::new().play(
        "
        SET k a -> +OK
        BITPOS k 1 -2 -3 -> :1
        BITPOS k 1 0 x y -> -ERR syntax error
        BITCOUNT k -2 -3 y -> :0
        ",
    );
}

#[test]
fn numbers_out_of_range_are_refused() {
    let symmetric = format!("-ERR value is out of range, value must between -{0} and {0}", i64::MAX);
    Store::new().play(&format!(
        "
        ZADD z 1e-400 a -> -ERR value is not a valid float
        ZADD z 0e-400 a 5e-324 b -> :2
        INCRBYFLOAT k 1e400 -> -ERR value is not a valid float
        INCRBYFLOAT k 5e-324 -> $1 0
        INCRBYFLOAT k -1.26e-16 -> $20 -0.00000000000000013
        BLPOP l 9223372036854775807 -> -ERR timeout is out of range
        COPY z y DB 4294967296 -> -ERR value is out of range, value must between -2147483648 and 2147483647
        SRANDMEMBER s -9223372036854775808 -> {symmetric}
        LPOS l a RANK -9223372036854775808 -> {symmetric}
        "
    ));
}

#[test]
fn combined_scores_are_as_in_redis() {
    Store::new().play(
        "
        ZADD z 1 a -1 b -> :2
        ZUNION 1 z WEIGHTS 0 -> *2 $1 a $1 b
        ZADD up inf a -> :1
        ZADD down -inf a -> :1
        ZUNION 3 z up down WITHSCORES -> *4 $1 b $2 -1 $1 a $1 1
        ZADD one 1 a -> :1
        ZINTER 2 one up WEIGHTS 1 0 WITHSCORES -> *2 $1 a $1 0
        ZINTER 2 one up WEIGHTS 1 0 AGGREGATE MIN WITHSCORES -> *2 $1 a $1 1
        ",
    );
}

/// A write aborts the transactions that watch its key.
#[test]
fn a_command_without_effect_writes_only_where_redis_does() {
    let mut store = Store::new();
    store.play("SET k a EXAT 4102444800 -> +OK\nSET lasting a -> +OK");
    for (line, writes) in [
        ("SETBIT k 7 1", false),
        ("SETBIT k 7 0", true),
        ("SETBIT k 8 0", true),
        ("GETEX k EXAT 4102444800", true),
        ("GETEX lasting PERSIST", false),
    ] {
        let mut view = View::new(Timestamp::compose(1_700_000_000_000, 0));
        store.run_on(&mut view, line);
        assert_eq!(!view.changes().is_empty(), writes, "{line}");
    }
}
