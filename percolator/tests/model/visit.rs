//! A scan that lends its pairs must show those of the model, in steps of any size.
//! It ends at the first lock, and sees none behind the pair at which its visitor stops.

use std::ops::ControlFlow;

use nokv_engine::ReadView;
use nokv_percolator::{Pair, Scan};

pub fn check_visit(view: &impl ReadView, scan: &Scan<'_>, expected: &[Pair]) {
    if scan.limit == 0 || (!scan.range.end.is_empty() && scan.range.start >= scan.range.end) {
        return;
    }
    let values = expected.iter().map_while(|pair| Some((pair.key.to_vec(), pair.result.as_ref().ok()?.value.to_vec())));
    let expected = (values.collect::<Vec<_>>(), expected.iter().find_map(|pair| pair.result.clone().err()));
    for (keys_max, bytes_max) in [(1, 0), (2, 0), (9, 1), (9, 0)] {
        let mut open = Scan { bytes_max, ..scan.clone() }.begin(view).unwrap();
        let mut pairs = Vec::new();
        let lock = loop {
            let step = open.visit_step(keys_max, |key, value| {
                pairs.push((key.to_vec(), value.to_vec()));
                if pairs.len() < scan.limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
            match step.unwrap() {
                Ok(step) if step.is_last => break None,
                Ok(step) => assert!((1..=keys_max).contains(&step.keys), "{step:?}"),
                Err(lock) => break Some(lock),
            }
        };
        assert_eq!((pairs, lock), expected, "steps of {keys_max} keys, {bytes_max} bytes");
    }
}
