//! Each target for some thousand inputs, always the same ones: no panic, and no memory out of proportion.
//! One test for all of them, since the allocations of the whole process are counted.

use std::alloc::System;

use nokv_fuzz::mutate::mutate;
use nokv_fuzz::targets::{TARGETS, Target};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Inputs for each target.
const INPUTS: u64 = 4_000;

/// Bytes that an input of no length may cost: a store is opened for some of them.
const BYTES_MAX: usize = 2 << 20;
/// Bytes that each byte of input may cost on top.
const BYTES_MAX_FOR_EACH: usize = 512;
/// raft-rs's protobuf runtime reserves up to this for a length that it has not checked; `salvage` may run it thrice.
const RESERVED_BY_PROTOBUF: usize = 10_000_000;
/// The raft log's index reserves up to this for missing entries that a later record may supply, once for each group.
const RESERVED_FOR_A_GAP: usize = 32 << 20;

#[test]
fn no_input_brings_a_decoder_down() {
    for target in TARGETS {
        let examples = (target.examples)();
        assert!(!examples.is_empty(), "{}", target.name);
        examples.iter().for_each(|example| feed(&target, example));
        let mut random = fastrand::Rng::with_seed(7);
        for _ in 0..INPUTS {
            feed(&target, &mutate(&examples, &mut random));
        }
    }
}

fn feed(target: &Target, input: &[u8]) {
    let region = Region::new(ALLOCATOR);
    (target.run)(input);
    let bytes = region.change().bytes_allocated;
    let reserved = match target.name {
        "salvage" => 3 * RESERVED_BY_PROTOBUF,
        "raft_log" => 4 * RESERVED_FOR_A_GAP,
        _ => 0,
    };
    let bound = BYTES_MAX + reserved + input.len() * BYTES_MAX_FOR_EACH;
    assert!(bytes <= bound, "{} took {bytes} bytes for {}", target.name, input.escape_ascii());
}
