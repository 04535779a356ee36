//! A filtered sum allocates nothing for a row, and whatever grows with the data is reserved from the caller.
//! One test, since the allocations of the whole process are counted.
#![allow(clippy::unwrap_used)]

use std::alloc::System;

use nokv_coprocessor::testing::*;
use nokv_coprocessor::{Failure, Request, TYPE_ANALYZE, TYPE_DAG};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const ROWS: i64 = 10_000;
const COLUMNS: [(i64, Kind); 2] = [(1, Kind::Int), (2, Kind::Bytes)];

#[test]
fn memory_is_constant_or_reserved() {
    let row = |it: i64| row_value(&[(1, Value::Int(it)), (2, Value::Bytes(format!("{it:0200}").into()))]);
    let pairs = &mut Pairs((0..ROWS).map(|it| (row_key(1, it), row(it))).collect());
    let ranges = [table_range(1)];
    let scan = || Dag::table_scan(1, &COLUMNS);
    let request = |dag: Dag| Request::decode(TYPE_DAG, &dag.encode()).unwrap();

    let filtered = scan().filter(call(153, vec![column(1), constant(Value::Bytes("x".into()))]));
    let sum = request(filtered.aggregate(vec![(Aggregate::Sum, column(0))], vec![]));
    let region = Region::new(ALLOCATOR);
    let response = sum.run(pairs, &ranges, &mut |_| false).unwrap();
    assert!(region.change().allocations < 100, "{:?}", region.change());
    assert_eq!(rows(&response, 1).unwrap(), [[Value::Int(ROWS * (ROWS - 1) / 2)]]);

    // Each row replaces what these hold, which must not add up.
    for dag in [scan().top(vec![(column(1), true)], 10), scan().aggregate(vec![(Aggregate::Max, column(1))], vec![])] {
        assert!(request(dag).run(pairs, &ranges, &mut |_| false).is_ok());
    }

    let growing = [
        request(scan()),
        request(scan().limit(1).outputs(vec![1; 4096])),
        request(scan().top(vec![(column(1), true)], u64::MAX).outputs(vec![0])),
        request(scan().aggregate(vec![], vec![column(1)])),
        request(scan().aggregate(vec![(Aggregate::First, column(1))], vec![column(0)]).outputs(vec![1])),
        Request::decode(TYPE_ANALYZE, &analyze_columns(&COLUMNS)).unwrap(),
    ];
    for request in growing {
        let (region, mut reserved) = (Region::new(ALLOCATOR), 64 << 10);
        let response = request.run(pairs, &ranges, &mut |bytes| {
            let held = region.change().bytes_allocated.saturating_sub(region.change().bytes_deallocated);
            reserved += bytes;
            // A vector's capacity is up to twice its length.
            held <= 2 * reserved + (64 << 10)
        });
        assert!(response.is_ok_and(|response| response.len() <= reserved), "{request:?}");
        assert_eq!(request.run(pairs, &ranges, &mut |_| false), Err(Failure::OutOfMemory));
    }
}
