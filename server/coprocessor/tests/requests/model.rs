//! Seeded queries over seeded tables and indexes, against a naive evaluator that never sees an encoded byte.
//! The evaluator can be given a bug, and each of these must show as a difference: the cases reach every such rule.

use std::collections::BTreeSet;

use crate::generate::{Case, SIGNATURES};
use crate::naive::{Answer, BUGS, Bug, Naive};
use nokv_coprocessor::testing::rows;
use nokv_coprocessor::tipb::SelectResponse;
use nokv_coprocessor::{Request, TYPE_DAG};
use prost::Message;

const SEEDS: u64 = 6000;

fn coprocessor(case: &Case) -> Answer {
    let request = Request::decode(TYPE_DAG, &case.request()).unwrap();
    let data = request.run(&mut case.pairs(), &case.key_ranges(), &mut |_| true).unwrap();
    let response = SelectResponse::decode(data.as_slice()).unwrap();
    if let Some(error) = response.error {
        return Err(error.code);
    }
    let rows = rows(&data, case.outputs.len()).unwrap();
    let rows = rows.into_iter().map(|row| row.into_iter().map(Into::into).collect()).collect();
    Ok((rows, response.warnings.iter().map(|warning| warning.code).collect()))
}

#[test]
fn the_coprocessor_agrees_with_the_naive_evaluator() {
    let (mut with_rows, mut errors, mut signatures) = (0, BTreeSet::new(), BTreeSet::new());
    for seed in 0..SEEDS {
        let case = Case::new(seed);
        let answer = coprocessor(&case);
        assert_eq!(answer, Naive::answer(&case, Bug::None), "seed {seed}: {case:?}");
        match answer {
            Ok((rows, _)) if rows.is_empty() => {}
            Ok(_) => {
                with_rows += 1;
                signatures.extend(case.signatures);
            }
            Err(code) => drop(errors.insert(code)),
        }
    }
    assert!(with_rows > SEEDS / 3, "only {with_rows} answers have rows");
    assert_eq!(Vec::from_iter(errors), [1292, 1365, 1690]);
    assert_eq!((signatures.len(), SIGNATURES.len()), (43, 43));
}

#[test]
fn every_planted_bug_is_found() {
    let mut missed = BUGS.to_vec();
    for seed in 0..SEEDS {
        let case = Case::new(seed);
        let answer = coprocessor(&case);
        missed.retain(|&bug| Naive::answer(&case, bug) == answer);
        if missed.is_empty() {
            return;
        }
    }
    panic!("not found: {missed:?}");
}
