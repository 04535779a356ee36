//! The growth suite: every read and transaction method, at one and ten times the live data, the history and the size of
//! the transaction; those of spaces also in a sharded one. The stores run on the test's thread, so their work is
//! counted too. The blocking client only calls these methods. `--nocapture` prints the measurements.

mod fixture;
mod operations;

use std::collections::BTreeSet;
use std::path::Path;

use nokv_growth::{Axis, Cost, CountingAllocator, Findings, Meter, SCALES, documented, public_methods};

use self::fixture::{CASES, Case, Fixture, SHARDS};
use self::operations::{OPERATIONS, Operation, UNMEASURED};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

const MANUAL: &str = include_str!("../../../COSTS.md");
const HEADING: &str = "# Cost of operations";
/// Keys, versions or writes at the smaller scale.
const BASE_SIZE: usize = 100;

async fn once(fixture: &mut Fixture, (name, run): &Operation) -> Cost {
    fixture.ensure_transaction().await;
    let meter = Meter::start();
    let items = run(fixture).await.unwrap_or_else(|error| panic!("{name}: {error}"));
    fixture.client.drain().await;
    meter.stop(items)
}

/// For each operation, the cheaper of two runs in one transaction: the first read of a range may pay once for what has
/// piled up.
async fn costs(case: Case, scale: usize, is_sharded: bool, operations: &[&Operation]) -> Vec<Cost> {
    // Each shard gets as much as a plain space: a scan's spare rows are bounded for each.
    let shards = if is_sharded { SHARDS.into() } else { 1 };
    let mut fixture = Fixture::new(case, BASE_SIZE * scale * shards, is_sharded).await;
    let mut costs = Vec::new();
    for operation in operations {
        costs.push(once(&mut fixture, operation).await.min(once(&mut fixture, operation).await));
        fixture.next_operation().await;
    }
    costs
}

/// What the names of the operations have in common that a case can affect.
fn concerned(axis: Axis, case: Case) -> &'static str {
    match (axis, case) {
        (Axis::TransactionSize, _) => "Transaction::",
        (_, Case::WrittenLater) => "Snapshot::",
        _ => "",
    }
}

async fn check(axis: Axis) {
    let mut findings = Findings::default();
    let cases = CASES.iter().filter(|(of, ..)| *of == axis);
    for (&(_, name, case), is_sharded) in cases.flat_map(|case| [(case, false), (case, true)]) {
        let is_concerned = |name: &str| name.contains(concerned(axis, case)) && (!is_sharded || name.contains("Space"));
        let operations: Vec<&Operation> = OPERATIONS.iter().filter(|(name, _)| is_concerned(name)).collect();
        let small = costs(case, SCALES[0], is_sharded, &operations).await;
        let large = costs(case, SCALES[1], is_sharded, &operations).await;
        for (((operation, _), small), large) in operations.iter().zip(small).zip(large) {
            findings.record_case(operation, axis, name, small, large);
        }
    }
    findings.check(MANUAL, HEADING);
}

#[tokio::test(start_paused = true)]
async fn with_live_data() {
    check(Axis::LiveData).await;
}

#[tokio::test(start_paused = true)]
async fn with_history() {
    check(Axis::History).await;
}

#[tokio::test(start_paused = true)]
async fn with_transaction_size() {
    check(Axis::TransactionSize).await;
}

#[test]
fn every_public_method_has_a_row() {
    let types = ["Client", "Snapshot", "Transaction", "Space", "SpaceSnapshot", "SpaceTransaction"];
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let in_part = |part| public_methods(&source.join(part), &types).unwrap();
    let methods: BTreeSet<String> = ["raw.rs", "read", "space", "txn"].into_iter().flat_map(in_part).collect();
    let measured: BTreeSet<&str> = OPERATIONS.iter().map(|(name, _)| *name).collect();
    let rows: BTreeSet<String> = measured.iter().chain(UNMEASURED).map(|name| (*name).to_owned()).collect();
    let differing: Vec<_> = methods.symmetric_difference(&rows).collect();
    assert!(differing.is_empty(), "growth/operations.rs and the crate differ in {differing:?}");
    for (name, _) in documented(MANUAL, HEADING) {
        assert!(measured.contains(name.as_str()), "the manual lists {name}, which is not measured");
    }
}
