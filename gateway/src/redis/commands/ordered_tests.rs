//! Commands on sorted sets and lists with their edge cases, in memory as in `command_tests`: what Redis 7.0 replies to
//! the same lines.

use nokv_client::Timestamp;
use nokv_spaces::{Collection, Value};

use super::command_tests::Store;
use crate::redis::exec::view::View;
use crate::redis::protocol::reply::Reply;

const WRONG: &str = "-WRONGTYPE Operation against a key holding the wrong kind of value";

#[test]
fn scores_are_set_by_rules() {
    Store::new().play(
        "
        ZADD z 1 a 2 b 1 a -> :2
        ZADD z 3 a -> :0
        ZADD z CH 4 a 2 b 5 c -> :2
        ZSCORE z a -> $1 4
        ZSCORE z none -> $-1
        ZSCORE nothing a -> $-1
        ZADD z NX 9 a 9 d -> :1
        ZADD z XX 7 a 7 e -> :0
        ZSCORE z a -> $1 7
        ZADD z GT CH 6 a 8 b -> :1
        ZADD z LT CH 6 a 9 b -> :1
        ZMSCORE z a b e -> *3 $1 6 $1 8 $-1
        ZADD z INCR 1.5 a -> $3 7.5
        ZADD z NX INCR 1 a -> $-1
        ZADD z XX INCR 1 none -> $-1
        ZADD z GT INCR -1 a -> $-1
        ZINCRBY z 2 new -> $1 2
        ZCARD z -> :5
        ZADD z NX XX 1 a -> -ERR XX and NX options at the same time are not compatible
        ZADD z GT LT 1 a -> -ERR GT, LT, and/or NX options at the same time are not compatible
        ZADD z NX GT 1 a -> -ERR GT, LT, and/or NX options at the same time are not compatible
        ZADD z INCR 1 a 2 b -> -ERR INCR option supports a single increment-element pair
        ZADD z 1 a 2 -> -ERR syntax error
        ZADD z x a -> -ERR value is not a valid float
        ZADD z 1 ok nan a -> -ERR value is not a valid float
        ZADD z 1e400 a -> -ERR value is not a valid float
        ZSCORE z ok -> $-1
        ZADD z +inf i -> :1
        ZINCRBY z -inf i -> -ERR resulting score is not a number (NaN)
        ZSCORE z i -> $3 inf
        ZADD nothing XX 1 a -> :0
        EXISTS nothing -> :0
        ZREM z a a none -> :1
        ZREM z b c d i new -> :5
        EXISTS z -> :0
        ",
    );
}

#[test]
fn members_are_in_the_order_of_their_scores() {
    Store::new().play(
        "
        ZADD z 3 c -1 a 2 b 2 ba 10 d -> :5
        ZRANGE z 0 -1 -> *5 $1 a $1 b $2 ba $1 c $1 d
        ZRANGE z 1 2 WITHSCORES -> *4 $1 b $1 2 $2 ba $1 2
        ZRANGE z -2 -1 -> *2 $1 c $1 d
        ZRANGE z 3 1 -> *0
        ZRANGE z 5 9 -> *0
        ZRANGE z 0 1 REV -> *2 $1 d $1 c
        ZREVRANGE z 1 2 -> *2 $1 c $2 ba
        ZREVRANGE z 3 -1 WITHSCORES -> *4 $1 b $1 2 $1 a $2 -1
        ZRANK z a -> :0
        ZRANK z c -> :3
        ZREVRANK z d -> :0
        ZREVRANK z a -> :4
        ZRANK z none -> $-1
        ZRANGEBYSCORE z 2 3 -> *3 $1 b $2 ba $1 c
        ZRANGEBYSCORE z (2 3 -> *1 $1 c
        ZRANGEBYSCORE z 2 (3 -> *2 $1 b $2 ba
        ZRANGEBYSCORE z -inf +inf LIMIT 1 2 -> *2 $1 b $2 ba
        ZRANGEBYSCORE z -inf +inf LIMIT 3 -1 -> *2 $1 c $1 d
        ZRANGEBYSCORE z -inf +inf LIMIT -1 2 -> *0
        ZREVRANGEBYSCORE z 3 2 LIMIT 1 1 -> *1 $2 ba
        ZRANGE z 3 (2 BYSCORE REV WITHSCORES -> *2 $1 c $1 3
        ZRANGEBYSCORE z x 3 -> -ERR min or max is not a float
        ZCOUNT z 2 3 -> :3
        ZCOUNT z 3 2 -> :0
        ZCOUNT nothing x 2 -> -ERR min or max is not a float
        ZRANGE z 0 1 LIMIT 0 1 -> -ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX
        ZRANGE z 0 1 BYSCORE BYLEX -> -ERR syntax error
        ZRANGE z x 1 -> -ERR value is not an integer or out of range
        ZRANGESTORE t z 1 2 -> :2
        ZRANGE t 0 -1 WITHSCORES -> *4 $1 b $1 2 $2 ba $1 2
        ZREMRANGEBYRANK z 0 0 -> :1
        ZREMRANGEBYSCORE z (2 3 -> :1
        ZRANGE z 0 -1 -> *3 $1 b $2 ba $1 d
        ZREMRANGEBYSCORE z 5 4 -> :0
        ZPOPMAX z -> *2 $1 d $2 10
        ZPOPMIN z 5 -> *4 $1 b $1 2 $2 ba $1 2
        ZPOPMIN z -> *0
        ZPOPMIN z -1 -> -ERR value is out of range, must be positive
        EXISTS z -> :0
        ZMPOP 2 z t MAX COUNT 1 -> *2 $1 t *1 *2 $2 ba $1 2
        ZMPOP 1 z MAX -> *-1
        ZMPOP 0 z MAX -> -ERR numkeys should be greater than 0
        ZMPOP 1 t MIDDLE -> -ERR syntax error
        ",
    );
}

#[test]
fn members_are_found_by_name() {
    Store::new().play(
        "
        ZADD z 0 a 0 b 0 bb 0 c -> :4
        ZRANGEBYLEX z - + -> *4 $1 a $1 b $2 bb $1 c
        ZRANGEBYLEX z [b (c -> *2 $1 b $2 bb
        ZRANGEBYLEX z (b [c -> *2 $2 bb $1 c
        ZREVRANGEBYLEX z [bb - LIMIT 0 2 -> *2 $2 bb $1 b
        ZRANGE z [b + BYLEX -> *3 $1 b $2 bb $1 c
        ZRANGE z [b + BYLEX WITHSCORES -> -ERR syntax error, WITHSCORES not supported in combination with BYLEX
        ZRANGEBYLEX z + - -> *0
        ZRANGEBYLEX z b c -> -ERR min or max not valid string range item
        ZLEXCOUNT z [b [bb -> :2
        ZREMRANGEBYLEX z - (b -> :1
        ZCARD z -> :3
        ZSCAN z 0 MATCH b* -> *2 $1 0 *4 $1 b $1 0 $2 bb $1 0
        ",
    );
}

#[test]
fn sorted_sets_are_combined() {
    Store::new().play(
        "
        ZADD a 1 x 2 y 3 z -> :3
        ZADD b 10 y 20 z 30 w -> :3
        SADD s x y -> :2
        ZUNION 2 a b WITHSCORES -> *8 $1 x $1 1 $1 y $2 12 $1 z $2 23 $1 w $2 30
        ZUNION 2 a b WEIGHTS 10 1 AGGREGATE MAX WITHSCORES -> *8 $1 x $2 10 $1 y $2 20 $1 w $2 30 $1 z $2 30
        ZINTER 3 a b s WITHSCORES -> *2 $1 y $2 13
        ZINTER 2 a nothing -> *0
        ZDIFF 2 a s WITHSCORES -> *2 $1 z $1 3
        ZINTERCARD 2 a b -> :2
        ZINTERCARD 2 a b LIMIT 1 -> :1
        ZUNIONSTORE t 2 a b AGGREGATE MIN -> :4
        ZRANGE t 0 -1 WITHSCORES -> *8 $1 x $1 1 $1 y $1 2 $1 z $1 3 $1 w $2 30
        ZINTERSTORE a 2 a b -> :2
        ZRANGE a 0 -1 WITHSCORES -> *4 $1 y $2 12 $1 z $2 23
        ZDIFFSTORE t 2 a a -> :0
        EXISTS t -> :0
        ZUNIONSTORE t 0 a -> -ERR at least 1 input key is needed for 'zunionstore' command
        ZUNIONSTORE t 3 a b -> -ERR syntax error
        ZUNION 2 a b WEIGHTS 1 -> -ERR syntax error
        ZUNION 1 a WEIGHTS x -> -ERR weight value is not a float
        ",
    );
}

#[test]
fn lists_have_two_ends() {
    Store::new().play(
        "
        RPUSH l a b -> :2
        LPUSH l c d -> :4
        LRANGE l 0 -1 -> *4 $1 d $1 c $1 a $1 b
        LRANGE l 1 2 -> *2 $1 c $1 a
        LRANGE l -1 9 -> *1 $1 b
        LRANGE l 3 1 -> *0
        LRANGE nothing 0 -1 -> *0
        LLEN l -> :4
        LINDEX l 0 -> $1 d
        LINDEX l -1 -> $1 b
        LINDEX l 4 -> $-1
        LINDEX l -5 -> $-1
        LPOP l -> $1 d
        RPOP l 2 -> *2 $1 b $1 a
        LPOP l 0 -> *0
        LPOP l 9 -> *1 $1 c
        EXISTS l -> :0
        LPOP l -> $-1
        LPOP l 1 -> *-1
        LPOP l -1 -> -ERR value is out of range, must be positive
        LPUSHX l a -> :0
        RPUSHX l a -> :0
        RPUSH l a -> :1
        RPUSHX l b -> :2
        LMPOP 2 nothing l LEFT COUNT 5 -> *2 $1 l *2 $1 a $1 b
        LMPOP 1 l LEFT -> *-1
        ",
    );
}

/// What is there is taken at once; nothing is a reply by which the connection knows that it has to wait.
#[test]
fn elements_that_may_be_waited_for_are_taken_with_their_key() {
    Store::new().play(
        "
        BLPOP l m 0 -> *-1
        RPUSH m a b c d e f -> :6
        BLPOP l m 0 -> *2 $1 m $1 a
        BRPOP l m 5 -> *2 $1 m $1 f
        BLMPOP 1 2 l m RIGHT COUNT 2 -> *2 $1 m *2 $1 e $1 d
        BLMOVE m l LEFT RIGHT 1 -> $1 b
        BRPOPLPUSH m l 1 -> $1 c
        BRPOPLPUSH m l 1 -> $-1
        LRANGE l 0 -1 -> *2 $1 c $1 b
        BLPOP l l -0.1 -> -ERR timeout is negative
        ZADD z 1 a 2 b 3 c -> :3
        BZPOPMIN y z 0 -> *3 $1 z $1 a $1 1
        BZPOPMAX y z 0 -> *3 $1 z $1 c $1 3
        BZMPOP 0 1 z MAX -> *2 $1 z *1 *2 $1 b $1 2
        BZPOPMAX z 0 -> *-1
        ",
    );
}

#[test]
fn lists_change_in_the_middle() {
    Store::new().play(
        "
        RPUSH l a b c b a b -> :6
        LSET l 1 B -> +OK
        LSET l 6 x -> -ERR index out of range
        LSET nothing 0 x -> -ERR no such key
        LINSERT l BEFORE c x -> :7
        LINSERT l AFTER b y -> :8
        LINSERT l AFTER none y -> :-1
        LINSERT nothing AFTER a y -> :0
        LINSERT l BESIDE a y -> -ERR syntax error
        LRANGE l 0 -1 -> *8 $1 a $1 B $1 x $1 c $1 b $1 y $1 a $1 b
        LREM l -1 a -> :1
        LREM l 1 b -> :1
        LRANGE l 0 -1 -> *6 $1 a $1 B $1 x $1 c $1 y $1 b
        LREM l 0 none -> :0
        LTRIM l 1 -2 -> +OK
        LRANGE l 0 -1 -> *4 $1 B $1 x $1 c $1 y
        LTRIM l 5 9 -> +OK
        EXISTS l -> :0
        RPUSH l a b c a b c -> :6
        LPOS l b -> :1
        LPOS l b RANK 2 -> :4
        LPOS l b RANK -1 -> :4
        LPOS l b COUNT 0 -> *2 :1 :4
        LPOS l b COUNT 0 RANK -1 -> *2 :4 :1
        LPOS l b COUNT 0 MAXLEN 3 -> *1 :1
        LPOS l none -> $-1
        LPOS l none COUNT 1 -> *0
        LPOS l b RANK -1 MAXLEN 1 -> $-1
        LPOS l b COUNT -1 -> -ERR COUNT can't be negative
        LREM l 0 a -> :2
        LREM l 0 b -> :2
        LREM l 0 c -> :2
        EXISTS l -> :0
        ",
    );
}

#[test]
fn elements_move_between_lists() {
    Store::new().play(
        "
        RPUSH a 1 2 3 -> :3
        LMOVE a b LEFT RIGHT -> $1 1
        RPOPLPUSH a b -> $1 3
        LRANGE b 0 -1 -> *2 $1 3 $1 1
        RPOPLPUSH b b -> $1 1
        LRANGE b 0 -1 -> *2 $1 1 $1 3
        LMOVE a a LEFT RIGHT -> $1 2
        LMOVE a b LEFT LEFT -> $1 2
        EXISTS a -> :0
        LMOVE a b LEFT LEFT -> $-1
        LMOVE b a UP LEFT -> -ERR syntax error
        LRANGE b 0 -1 -> *3 $1 2 $1 1 $1 3
        RENAME b c -> +OK
        RPUSH c 4 -> :4
        LRANGE c 0 -1 -> *4 $1 2 $1 1 $1 3 $1 4
        ",
    );
}

#[test]
fn each_kind_has_its_own_commands() {
    let mut store = Store::new();
    store.play("RPUSH list a -> :1\nZADD sorted 1 a -> :1\nSET string 1 -> +OK");
    for line in
        ["ZADD list 1 a", "LPUSH sorted a", "ZRANGE string 0 -1", "LMOVE list sorted LEFT LEFT", "ZUNION 1 list"]
    {
        store.play(&format!("{line} -> {WRONG}"));
    }
    store.play("LLEN list -> :1\nTYPE sorted -> +zset\nTYPE list -> +list");
}

/// A member's rank counts what the same transaction has changed.
#[test]
fn ranks_see_changes_before_them() {
    let mut store = Store::new();
    store.play("ZADD z 1 a 2 b 3 c -> :3");
    let mut view = View::new(Timestamp::compose(1_700_000_000_000, 0));
    for (line, count) in [
        ("ZRANK z c", 2),
        ("ZADD z 1.5 new", 1),
        ("ZRANK z c", 3),
        ("ZREM z a", 1),
        ("ZRANK z c", 2),
        ("ZCOUNT z 2 9", 2),
        ("ZREVRANK z new", 2),
    ] {
        assert_eq!(store.run_on(&mut view, line), Reply::Integer(count), "{line}");
    }
}

/// Random changes give what a vector gives, and leave no element of another place.
#[test]
fn a_list_is_like_a_vector() {
    let mut random = fastrand::Rng::with_seed(7);
    let (mut store, mut list) = (Store::new(), Vec::<String>::new());
    for _ in 0..3_000 {
        let value = random.u8(..4).to_string();
        let place = random.usize(..list.len().max(1));
        match random.u8(..9) {
            0..=2 => {
                list.push(value.clone());
                store.run(&format!("RPUSH l {value}"));
            }
            3 | 4 => {
                list.insert(0, value.clone());
                store.run(&format!("LPUSH l {value}"));
            }
            5 => {
                if let Some(pivot) = list.get(place).cloned() {
                    let at = list.iter().position(|other| *other == pivot).unwrap();
                    list.insert(at, value.clone());
                    store.run(&format!("LINSERT l BEFORE {pivot} {value}"));
                }
            }
            6 => {
                let first = list.iter().position(|other| *other == value);
                first.into_iter().for_each(|first| drop(list.remove(first)));
                store.run(&format!("LREM l 1 {value}"));
            }
            7 => {
                drop(list.pop());
                store.run("RPOP l");
            }
            _ if list.len() > 30 => {
                list = list[3..25].to_vec();
                store.run("LTRIM l 3 24");
            }
            _ => {}
        }
        let expected = list.iter().map(|value| Reply::text(value.clone())).collect();
        assert_eq!(store.run("LRANGE l 0 -1"), Reply::Array(expected));
    }
    let database = store.databases.known(0).unwrap();
    let head = Value::decode(&store.entries[&database.entry(b"l")]).unwrap();
    let prefix = database.elements(b"l", Collection::decode(&head.payload).unwrap().generation);
    assert_eq!(store.entries.keys().filter(|key| key.starts_with(&prefix)).count(), list.len());
}

/// The top of a large set, and what is near either end, cost few reads.
#[test]
fn the_ends_of_a_large_set_are_near() {
    let mut store = Store::new();
    for chunk in (0..2_000).collect::<Vec<_>>().chunks(100) {
        let pairs: String = chunk.iter().map(|number| format!(" {number} player{number}")).collect();
        store.run(&format!("ZADD z{pairs}"));
    }
    for (line, reply, reads) in [
        ("ZREVRANGE z 0 1", "*2 $10 player1999 $10 player1998", 2),
        ("ZRANGE z 1998 -1", "*2 $10 player1998 $10 player1999", 2),
        ("ZREVRANK z player1990", ":9", 10),
        ("ZRANK z player9", ":9", 10),
        ("ZSCORE z player5", "$1 5", 1),
        ("ZINCRBY z 1 player5", "$1 6", 1),
        ("ZPOPMAX z", "*2 $10 player1999 $4 1999", 1),
    ] {
        store.read = 0;
        store.play(&format!("{line} -> {reply}"));
        assert_eq!(store.read, reads, "{line}");
    }
}
