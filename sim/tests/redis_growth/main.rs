//! The growth suite of the Redis protocol: every command at one and ten times the live data, the history, and the size
//! of its transaction. `gateway/COSTS.md` must list exactly the costs that grow faster than the reply.
//! `scripts/test.sh --test redis_growth --nocapture` prints all measurements.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a test may panic")]

mod data;
mod node;
mod rows;
mod sharing;

use std::collections::BTreeSet;

use nokv_growth::{Axis, Cost, CountingAllocator, Findings, Meter, SCALES};
// Lets the compiler reuse the library's instances of the generic server code.
use nokv_sim as _;

use self::data::{FEW, History, fill};
use self::node::Node;
use self::rows::{FILL, Row, command_names, rows};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

const MANUAL: &str = include_str!("../../../gateway/COSTS.md");
const HEADING: &str = "# Cost of Redis commands";

/// At the smaller scale: elements of a collection, pieces of history, and commands of a transaction.
const ELEMENTS: usize = 100;
const HISTORY: usize = 60;
const COMMANDS: usize = 15;

/// Commands that are not queued in a transaction.
const UNQUEUED: [&str; 8] = ["HELLO", "AUTH", "QUIT", "RESET", "MULTI", "EXEC", "DISCARD", "WATCH"];

/// The cost of each row on collections of `size` elements. The first run of a row may pay for later ones.
async fn measure_rows(node: &Node, size: usize) -> Vec<(Row, Cost)> {
    let mut costs = Vec::new();
    for row in rows(size) {
        let cost = measure_row(node, &row, size).await.min(measure_row(node, &row, size).await);
        costs.push((row, cost));
    }
    costs
}

async fn measure_row(node: &Node, row: &Row, size: usize) -> Cost {
    let mut connection = node.connect();
    connection.run(&["PING"]).await;
    if row.preparation == [FILL] {
        fill(&mut connection, size).await;
    } else {
        connection.run(&row.preparation).await;
    }
    // Random elements are at the same fraction of a collection at both scales.
    fastrand::seed(1);
    let meter = Meter::start();
    let items = connection.run(&[&row.command]).await;
    meter.stop(items)
}

/// The cost of a transaction that `count` times writes a key of its own and runs the row.
async fn measure_in_transaction(node: &Node, row: &Row, count: usize) -> Cost {
    let mut connection = node.connect();
    let mut commands = vec!["MULTI".to_owned()];
    let is_queued = !UNQUEUED.contains(&&*row.name);
    for number in 0..count {
        commands.push(format!("SET own:{number} x"));
        if is_queued {
            commands.extend(row.preparation.iter().filter(|command| *command != FILL).chain([&row.command]).cloned());
        }
    }
    if !is_queued {
        connection.run(&commands).await;
        let meter = Meter::start();
        // Some of them are refused within a transaction.
        return meter.stop(connection.send(&[&row.command]).await.items);
    }
    commands.push("EXEC".to_owned());
    let meter = Meter::start();
    meter.stop(connection.run(&commands).await)
}

async fn filled(size: usize) -> Node {
    let node = Node::start();
    fill(&mut node.connect(), size).await;
    node
}

/// Compares the costs at both scales with the manual. `case` replaces those of the rows.
fn judge(axis: Axis, case: Option<&str>, costs: Vec<Vec<(Row, Cost)>>) {
    let [small, large] = &costs[..] else { panic!("there are two scales") };
    let mut findings = Findings::default();
    for ((row, small), (_, large)) in small.iter().zip(large) {
        findings.record_case(&row.name, axis, case.unwrap_or(&row.case), *small, *large);
    }
    findings.check(MANUAL, HEADING);
}

#[test]
fn every_command_has_a_row_and_the_manual_lists_no_other() {
    let commands: BTreeSet<String> = command_names().collect();
    assert_eq!(rows(FEW).into_iter().map(|row| row.name).collect::<BTreeSet<_>>(), commands);
    for (name, _) in nokv_growth::documented(MANUAL, HEADING) {
        assert!(commands.contains(&name), "{name} is not a command");
    }
}

#[tokio::test]
async fn with_live_data() {
    let mut costs = Vec::new();
    for size in SCALES.map(|scale| scale * ELEMENTS) {
        costs.push(measure_rows(&filled(size).await, size).await);
    }
    judge(Axis::LiveData, None, costs);
}

async fn with_history(history: History) {
    let mut costs = Vec::new();
    for scale in SCALES {
        let node = filled(FEW).await;
        history.make(&node, scale * HISTORY).await;
        costs.push(measure_rows(&node, FEW).await);
    }
    judge(Axis::History, Some(history.name()), costs);
}

#[tokio::test]
async fn with_deleted_elements() {
    with_history(History::Deleted).await;
}

#[tokio::test]
async fn with_old_versions() {
    with_history(History::Versions).await;
}

#[tokio::test]
async fn with_expired_keys_and_deleted_collections() {
    with_history(History::Unswept).await;
}

#[tokio::test]
async fn with_the_size_of_the_transaction() {
    let mut costs = Vec::new();
    for scale in SCALES {
        let mut of_scale = Vec::new();
        for row in rows(FEW) {
            let node = filled(FEW).await;
            node.connect().run(&[r#"SCRIPT LOAD "return 1""#]).await;
            let cost = measure_in_transaction(&node, &row, scale * COMMANDS).await;
            of_scale.push((row, cost));
        }
        costs.push(of_scale);
    }
    judge(Axis::TransactionSize, None, costs);
}

/// The commands of a transaction of some size.
type Commands<'c> = &'c dyn Fn(usize) -> Vec<String>;

/// Scripts and watched keys make transactions large without `MULTI`.
#[tokio::test]
async fn with_the_size_of_a_script_and_of_a_watch() {
    let script = |count, calls| vec![format!(r#"EVAL "local c = redis.call; for i = 1, {count} do {calls} end" 0"#)];
    let increment = |number| format!(r#"EVAL "return redis.call('INCR', KEYS[1])" 1 own:{number}"#);
    let watch = |count: usize| {
        let keys = (0..count).map(|number| format!("WATCH own:{number}"));
        keys.chain(["MULTI", "INCR number", "EXEC"].map(str::to_owned)).collect()
    };
    let mut findings = Findings::default();
    let cases: [(&str, &str, Commands<'_>); 6] = [
        ("EVAL", "strings", &|count| script(count, "c('INCR', 'own:' .. i)")),
        ("EVAL", "fields", &|count| script(count, "c('HSET', 'hash', i, i) c('HGET', 'hash', 'm0001')")),
        ("EVAL", "a list", &|count| script(count, "c('RPUSH', 'list', i, i) c('LPOP', 'list')")),
        ("EVAL", "a queue", &|count| script(count, "c('ZADD', 'zset', i, i, i, -i) c('ZPOPMIN', 'zset')")),
        ("EVAL", "a pipeline", &|count| (0..count).map(increment).collect()),
        ("WATCH", "keys", &watch),
    ];
    for (name, case, commands) in cases {
        let mut costs = Vec::new();
        for count in SCALES.map(|scale| scale * ELEMENTS) {
            let (node, commands) = (filled(FEW).await, commands(count));
            let meter = Meter::start();
            node.connect().run(&commands).await;
            costs.push(meter.stop(count));
        }
        findings.record_case(name, Axis::TransactionSize, case, costs[0], costs[1]);
    }
    findings.check(MANUAL, HEADING);
}

/// A queue that has held two jobs at a time, one transaction for each push and each pop.
#[tokio::test]
async fn with_the_jobs_that_have_passed_through_a_queue() {
    let mut costs = Vec::new();
    for scale in SCALES {
        let node = Node::start();
        let (mut connection, mut cost) = (node.connect(), Cost::default());
        connection.run(&["ZADD jobs -1 first"]).await;
        for job in 0..scale * HISTORY {
            connection.run(&[format!("ZADD jobs {job} job:{job}")]).await;
            let meter = Meter::start();
            let last = meter.stop(connection.run(&["ZPOPMIN jobs"]).await);
            // The last two, of which one may have shared its time with work in the background.
            cost = if job % 2 == 0 { last } else { last.min(cost) };
        }
        costs.push(cost);
    }
    let mut findings = Findings::default();
    findings.record_case("ZPOPMIN", Axis::History, "finished jobs", costs[0], costs[1]);
    findings.check(MANUAL, HEADING);
}
