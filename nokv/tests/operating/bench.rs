//! `nokv bench run --regions` splits a cluster, with the bounds that the workload's keys are routed by.
//! Without the flag, the benchmark splits nothing.

use tempfile::TempDir;

use crate::harness::{Node, run};

#[test]
fn regions_are_split_only_on_request() {
    let folder = TempDir::new().unwrap();
    let node = Node::start(folder.path(), &["--region-min-mib", "0"]);
    let bench = |flags: &str| {
        let common = "--keys 8 --clients 1 --rate 10 --seconds 1 --warmup-seconds 0";
        run(&format!("bench run --target nokv:{} {common} {flags}", node.address).split(' ').collect::<Vec<_>>())
    };
    let regions_after = |flags| {
        let (code, _, error) = bench(flags);
        assert_eq!(code, 0, "{error}");
        node.does(&["regions"]).lines().filter(|line| line.trim_start().starts_with(char::is_numeric)).count()
    };
    assert_eq!(regions_after("--workload txn-put"), 1);
    assert_eq!(regions_after("--workload txn-put --regions 4"), 4);
    assert_eq!(regions_after("--workload get --regions 4"), 4, "the same bounds");
    assert_eq!(regions_after("--workload raw-put --regions 4"), 7, "raw keys are not encoded");
    assert!(bench("--workload txn-put --regions 9").2.contains("--regions must not exceed --keys"));
}
