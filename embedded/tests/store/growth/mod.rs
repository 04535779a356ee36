//! The growth suite: every read and transaction method on RocksDB, at one and ten times the live data, the history and
//! the size of the transaction. `--nocapture` prints the measurements.

mod first_reads;
mod fixture;
mod operations;

use std::collections::BTreeSet;
use std::path::Path;

use nokv_growth::{Axis, Cost, CountingAllocator, Findings, Meter, SCALES, documented, public_methods};

use self::fixture::{CASES, Case, Fixture};
use self::operations::{OPERATIONS, Operation, UNMEASURED};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

const MANUAL: &str = include_str!("../../../COSTS.md");
const HEADING: &str = "# Cost of operations";
/// Keys, versions or writes at the smaller scale.
const BASE_SIZE: usize = 100;

/// The cheaper of two runs in one transaction: the first read of a range may pay once for what has piled up.
fn measure(fixture: &mut Fixture, (_, run): &Operation) -> Cost {
    let once = |fixture: &mut Fixture| {
        fixture.ensure_transaction();
        let meter = Meter::start();
        let items = run(fixture).unwrap();
        meter.stop(items)
    };
    fixture.end_transaction();
    once(fixture).min(once(fixture))
}

/// What the names of the operations have in common that a case can affect.
fn concerned(axis: Axis, case: Case) -> &'static str {
    match (axis, case) {
        (Axis::TransactionSize, _) => "Transaction::",
        (_, Case::WrittenLater) => "Snapshot::",
        _ => "",
    }
}

fn check(axis: Axis) {
    let mut findings = Findings::default();
    let cases = CASES.iter().filter(|(of, ..)| *of == axis);
    for (&(_, name, case), is_sharded) in cases.flat_map(|case| [(case, false), (case, true)]) {
        let is_concerned = |name: &str| name.contains(concerned(axis, case)) && (!is_sharded || name.contains("Space"));
        let operations: Vec<&Operation> = OPERATIONS.iter().filter(|(name, _)| is_concerned(name)).collect();
        let [small, large] = SCALES.map(|scale| costs(case, scale, is_sharded, &operations));
        for (((operation, _), small), large) in operations.iter().zip(small).zip(large) {
            findings.record_case(operation, axis, name, small, large);
        }
    }
    findings.check(MANUAL, HEADING);
}

fn costs(case: Case, scale: usize, is_sharded: bool, operations: &[&Operation]) -> Vec<Cost> {
    let mut fixture = Fixture::new(case, BASE_SIZE * scale, is_sharded);
    let costs = operations.iter().map(|operation| measure(&mut fixture, operation)).collect();
    fixture.assert_unswept();
    costs
}

#[test]
fn with_live_data() {
    check(Axis::LiveData);
}

#[test]
fn with_history() {
    check(Axis::History);
}

#[test]
fn with_transaction_size() {
    check(Axis::TransactionSize);
}

#[test]
fn every_public_method_has_a_row() {
    let types = ["Db", "Snapshot", "Transaction", "Range", "Space", "SpaceSnapshot", "SpaceTransaction", "SpaceRange"];
    let methods = public_methods(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &types).unwrap();
    let measured: BTreeSet<&str> = OPERATIONS.iter().map(|(name, _)| *name).collect();
    let rows: BTreeSet<String> = measured.iter().chain(UNMEASURED).map(|name| (*name).to_owned()).collect();
    let differing: Vec<_> = methods.symmetric_difference(&rows).collect();
    assert!(differing.is_empty(), "growth/operations.rs and the crate differ in {differing:?}");
    for (name, _) in documented(MANUAL, HEADING) {
        assert!(measured.contains(name.as_str()), "the manual lists {name}, which is not measured");
    }
}
