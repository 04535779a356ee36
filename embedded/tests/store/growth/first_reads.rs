//! Costs that not even the first read of a range may have.
//! The other rows count the cheaper of two reads.

use nokv_embedded::{Db, Durability, Range, RocksEngine, RocksOptions};
use nokv_growth::{Axis, Cost, Findings, Meter, SCALES};

use super::fixture::{Case, Fixture};
use super::{BASE_SIZE, HEADING, MANUAL};

const DIRECTIONS: [(&str, bool); 2] = [("forward", false), ("in reverse", true)];

fn read_three(reverse: bool, range: impl FnOnce() -> Range) -> Cost {
    let meter = Meter::start();
    let mut range = range();
    for _ in 0..3 {
        let pair = if reverse { range.next_back() } else { range.next() };
        pair.unwrap().unwrap();
    }
    meter.stop(3)
}

#[test]
fn after_own_puts() {
    let mut findings = Findings::default();
    for (direction, reverse) in DIRECTIONS {
        let [small, large] = SCALES.map(|scale| {
            let mut fixture = Fixture::new(Case::Puts, BASE_SIZE * scale, false);
            fixture.ensure_transaction();
            read_three(reverse, || fixture.txn.as_ref().unwrap().prefix("k/"))
        });
        findings.record_case("Transaction::prefix", Axis::TransactionSize, direction, small, large);
    }
    findings.check(MANUAL, HEADING);
}

/// Three keys are overwritten and then collected, `passes` times.
fn collected(passes: usize, overwrites: usize, value_bytes: usize, reverse: bool) -> Cost {
    let folder = tempfile::tempdir().unwrap();
    let engine = RocksEngine::open_embedded(folder.path(), &RocksOptions::default()).unwrap();
    let db = Db::builder("").durability(Durability::Buffered).over(engine).unwrap();
    db.stop_background_work();
    for _ in 0..passes {
        for key in ["a", "b", "c"].repeat(overwrites) {
            db.put(key, vec![7; value_bytes]).unwrap();
        }
        db.collect_garbage().unwrap();
    }
    read_three(reverse, || db.snapshot().iter())
}

#[test]
fn after_overwrites_were_collected() {
    let mut findings = Findings::default();
    for (direction, reverse) in DIRECTIONS {
        for bytes in [5, 300] {
            let at_once = SCALES.map(|scale| collected(1, 3 * BASE_SIZE * scale, bytes, reverse));
            let bit_by_bit = SCALES.map(|scale| collected(5 * scale, 20, bytes, reverse));
            for (how, [small, large]) in [("at once", at_once), ("bit by bit", bit_by_bit)] {
                let case = format!("{direction}, values of {bytes} bytes collected {how}");
                findings.record_case("Snapshot::iter", Axis::History, &case, small, large);
            }
        }
    }
    findings.check(MANUAL, HEADING);
}
