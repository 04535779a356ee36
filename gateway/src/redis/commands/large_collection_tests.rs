//! Collections that a command must not read or write whole: random draws from them, and trimming them.
//! They run in memory as in `command_tests`, where a transaction is limited to `TRANSACTION_KEYS_MAX` keys.

use std::collections::{BTreeMap, BTreeSet};

use nokv_client::Timestamp;

use super::command_tests::{Store, TRANSACTION_KEYS_MAX};
use crate::redis::exec::view::View;
use crate::redis::protocol::reply::Reply;

fn filled(command: &str, elements: &[String]) -> Store {
    let mut store = Store::new();
    for chunk in elements.chunks(500) {
        assert!(matches!(store.run(&format!("{command} {}", chunk.join(" "))), Reply::Integer(_)));
    }
    store.read = 0;
    store
}

fn texts(reply: Reply) -> Vec<String> {
    match reply {
        Reply::Array(replies) | Reply::Set(replies) => replies.into_iter().flat_map(texts).collect(),
        Reply::Bulk(text) => vec![String::from_utf8_lossy(&text).into_owned()],
        other => panic!("{other:?}"),
    }
}

/// Draws members one by one. No member wins often, and each fifth of the set gets between `low` and `high` percent.
fn assert_even(mut members: Vec<String>, (low, high): (usize, usize), reads_max: usize) {
    const DRAWS: usize = 200;
    fastrand::seed(1);
    let mut store = filled("SADD s", &members);
    members.sort();
    let (mut wins, mut fifths) = (BTreeMap::new(), [0; 5]);
    for member in (0..DRAWS).flat_map(|_| texts(store.run("SRANDMEMBER s"))) {
        fifths[members.binary_search(&member).unwrap() * 5 / members.len()] += 1;
        *wins.entry(member).or_insert(0) += 1;
    }
    assert!(wins.values().all(|count| *count <= 3), "{:?}", wins.iter().max_by_key(|(_, count)| **count));
    assert!(fifths.iter().all(|count| (low..=high).contains(&(count * 100 / DRAWS))), "{fifths:?}");
    assert!(store.read <= DRAWS * reads_max, "{} elements are read for each draw", store.read / DRAWS);
}

fn numbers_and_guest(count: usize) -> Vec<String> {
    (1..=count).map(|number| number.to_string()).chain(["guest".to_owned()]).collect()
}

#[test]
fn a_member_unlike_the_others_is_not_favoured() {
    assert_even(numbers_and_guest(5_000), (12, 28), 1_500);
}

#[test]
fn draws_from_a_large_set_are_about_even_and_read_a_part() {
    assert_even(numbers_and_guest(50_000), (8, 35), 4_000);
}

#[test]
fn every_rank_of_a_small_set_is_drawn() {
    fastrand::seed(2);
    for count in 1..6 {
        let mut store = filled("SADD s", &numbers_and_guest(count - 1));
        for line in ["SRANDMEMBER s", "SRANDMEMBER s 2", "SRANDMEMBER s -2"] {
            let drawn: BTreeSet<_> = (0..60).flat_map(|_| texts(store.run(line))).collect();
            assert_eq!(drawn.len(), count, "{line}");
        }
    }
}

/// Each cut leaves a few members on one side, so nearly every try is rejected.
#[test]
fn draws_end_behind_nested_prefixes() {
    let directories = (1..=12).flat_map(|depth| (0..50).map(move |file| format!("{}/{file}", "/d".repeat(depth))));
    let files = (0..20_000).map(|file| format!("{}/{file}", "/d".repeat(13)));
    let members: Vec<_> = directories.chain(files).collect();
    let mut store = filled("SADD s", &members);
    let members = BTreeSet::from_iter(members);
    for count in [1, 20, 250] {
        let popped = BTreeSet::from_iter(texts(store.run(&format!("SPOP s {count}"))));
        assert!(popped.len() == count && popped.is_subset(&members), "{popped:?}");
    }
    assert_eq!(texts(store.run("SRANDMEMBER s -250")).len(), 250);
    assert_eq!(store.run("SCARD s"), Reply::length(members.len() - 271));
}

/// Runs a command, which must fit a transaction.
#[track_caller]
fn run_within_limit(store: &mut Store, line: &str) -> Reply {
    let mut view = View::new(Timestamp::compose(1_700_000_000_000, 0));
    let reply = store.run_on(&mut view, line);
    assert!(view.changes().len() <= TRANSACTION_KEYS_MAX, "{line} writes {} keys", view.changes().len());
    store.write(&view);
    reply
}

#[test]
fn a_list_is_trimmed_if_the_removed_or_the_kept_elements_fit_a_transaction() {
    let all: Vec<_> = (0..3_000).map(|number| number.to_string()).collect();
    for (length, first, last) in [(3_000, 0, 99), (3_000, 2_001, 2_999), (1_100, 50, 149), (3_000, 499, 2_499)] {
        let mut store = filled("RPUSH l", &all[..length]);
        store.play("EXPIRE l 100 -> :1");
        assert_eq!(run_within_limit(&mut store, &format!("LTRIM l {first} {last}")), Reply::OK);
        assert!(store.read < TRANSACTION_KEYS_MAX);
        assert_eq!(texts(store.run("LRANGE l 0 -1")), all[first..=last]);
        store.play(&format!("TTL l -> :100\nLPUSH l new -> :{}\nLINDEX l 0 -> $3 new", last - first + 2));
    }
}

#[test]
fn a_sorted_set_is_trimmed_if_the_removed_or_the_kept_members_fit_a_transaction() {
    let name = |number: usize| format!("{number:04}");
    let pairs: Vec<_> = (0..1_500).map(|number| format!("{number} {}", name(number))).collect();
    for (first, last) in [(0, 1_400), (200, 1_200), (0, 1_499), (700, 1_198)] {
        for line in [
            format!("ZREMRANGEBYRANK z {first} {last}"),
            format!("ZREMRANGEBYSCORE z {first} ({}", last + 1),
            format!("ZREMRANGEBYLEX z [{} [{}", name(first), name(last)),
        ] {
            let mut store = filled("ZADD z", &pairs);
            store.play("EXPIRE z 100 -> :1");
            assert_eq!(run_within_limit(&mut store, &line), Reply::length(last - first + 1), "{line}");
            let kept: Vec<_> = (0..first).chain(last + 1..1_500).map(name).collect();
            assert_eq!(texts(store.run("ZRANGE z 0 -1")), kept, "{line}");
            assert_eq!(texts(store.run("ZRANGEBYLEX z - +")), kept, "{line}");
            let (ttl, score) = if kept.is_empty() { (-2, "$-1") } else { (100, "$4 1499") };
            store.play(&format!("TTL z -> :{ttl}\nZCARD z -> :{}\nZSCORE z 1499 -> {score}", kept.len()));
        }
    }
}

/// Searches read a list in steps from one end; matches lie before, on and behind the borders of these steps.
#[test]
fn searches_of_a_long_list_agree_with_a_vector() {
    let (mut random, mut store) = (fastrand::Rng::with_seed(7), Store::new());
    let mut model: Vec<usize> = (0..700).map(|_| random.usize(..200)).collect();
    store.run(&format!("RPUSH l {}", model.iter().map(usize::to_string).collect::<Vec<_>>().join(" ")));
    for _ in 0..150 {
        let (value, count, is_last) = (random.usize(..220), random.usize(1..3), random.bool());
        let sign = if is_last { "-" } else { "" };
        let mut places: Vec<usize> = (0..model.len()).filter(|place| model[*place] == value).collect();
        let first = places.first().copied();
        if is_last {
            places.reverse();
        }
        let found = places.iter().skip(count - 1).take(2).map(|place| Reply::length(*place));
        assert_eq!(store.run(&format!("LPOS l {value} RANK {sign}{count} COUNT 2")), Reply::Array(found.collect()));
        if random.bool() {
            places.truncate(count);
            assert_eq!(store.run(&format!("LREM l {sign}{count} {value}")), Reply::length(places.len()));
            model = (0..).zip(model).filter(|(place, _)| !places.contains(place)).map(|(_, value)| value).collect();
        } else {
            first.into_iter().for_each(|first| model.insert(first + usize::from(is_last), count));
            let reply = store.run(&format!("LINSERT l {} {value} {count}", if is_last { "AFTER" } else { "BEFORE" }));
            assert_eq!(reply, first.map_or(Reply::Integer(-1), |_| Reply::length(model.len())));
        }
        let all = model.iter().map(|value| Reply::text(value.to_string()));
        assert_eq!(store.run("LRANGE l 0 -1"), Reply::Array(all.collect()));
        assert_eq!(store.entries.len(), model.len() + 1, "no element is left behind");
    }
}

/// What a stopped script has done is undone, whatever the commands before it have changed.
#[test]
fn a_transaction_goes_on_from_its_savepoint_as_if_nothing_had_happened() {
    let mut random = fastrand::Rng::with_seed(7);
    let mut commands = |count| -> Vec<String> {
        let templates = ["HSET h f# #", "HDEL h f#", "DEL h", "SET h #", "HGETALL h", "SET s #", "RENAME h s", "DEL s"];
        (0..count).map(|_| templates[random.usize(..8)].replace('#', &random.u8(..4).to_string())).collect()
    };
    for _ in 0..200 {
        let (stored, before, undone, after) = (commands(4), commands(4), commands(6), commands(4));
        let outcomes = [&undone[..], &[]].map(|undone| {
            let mut store = Store::new();
            stored.iter().for_each(|command| drop(store.run(command)));
            let mut view = View::new(Timestamp(1));
            before.iter().for_each(|command| drop(store.run_on(&mut view, command)));
            let bytes = view.changed_bytes();
            view.set_savepoint();
            undone.iter().for_each(|command| drop(store.run_on(&mut view, command)));
            view.roll_back();
            assert_eq!(view.changed_bytes(), bytes);
            let mut replies: Vec<_> = after.iter().map(|command| store.run_on(&mut view, command)).collect();
            store.write(&view);
            replies.extend(["HGETALL h", "GET h", "HGETALL s", "GET s"].map(|command| store.run(command)));
            replies
        });
        assert_eq!(outcomes[0], outcomes[1], "{stored:?} {before:?} {undone:?} {after:?}");
    }
}
