//! One seed decides everything: the same trace, byte for byte, again and again, in this process and in another.
//! If this fails, something in the code under test asks the machine instead of the seed: a clock, a random source, the
//! order of a hash map.

use std::process::Command;

use nokv_sim::run::{Report, RunOptions, run};
use nokv_sim::scenario::Scenario;
use nokv_sim::sites;
use nokv_sim::trace::Sink;

use crate::parts::{Part, in_parts};

fn options(seed: u64, sink: Sink) -> RunOptions {
    RunOptions { seed, scenario: Scenario::of_seed(seed), seconds: 8, sink }
}

in_parts!(the_same_seed_gives_the_same_trace_here_and_in_another_process: a b);
fn the_same_seed_gives_the_same_trace_here_and_in_another_process(part: Part) {
    for first_seed in part.of([0, 24]) {
        let output = Command::new(env!("CARGO_BIN_EXE_nokv-sim"))
            .args(["--seeds", &format!("{first_seed}..{}", first_seed + 24), "--seconds", "8", "--verbose"])
            .output()
            .expect("the binary runs");
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{text}");
        for seed in first_seed..first_seed + 24 {
            let (first, second) = (run(&options(seed, Sink::Hash)), run(&options(seed, Sink::Hash)));
            assert_eq!(first, second, "replay: {}", first.replay());
            assert!(text.lines().any(|line| line == first.to_string()), "here: {first}\nthere: {text}");
        }
    }
}

#[test]
fn two_clusters_give_the_same_trace() {
    for (seed, scenario) in (0..).zip(sites::scenarios()) {
        let options = RunOptions { seed, scenario, seconds: sites::SECONDS, sink: Sink::Hash };
        let first = run(&options);
        assert_eq!(first, run(&options), "replay: {}", first.replay());
    }
}

#[test]
fn the_text_of_the_trace_is_the_same_too() {
    for seed in [15, 21] {
        let kept = || run(&options(seed, Sink::Keep(Vec::new())));
        let (first, second) = (kept(), kept());
        assert!(first.trace.len() > 100, "a trace of {} lines says little", first.trace.len());
        assert_eq!(first.trace, second.trace);
        let hashed: Report = run(&options(seed, Sink::Hash));
        assert_eq!(hashed.trace_hash, first.trace_hash, "reading along changes nothing");
    }
}

#[test]
fn different_seeds_give_different_traces() {
    let of_seed = |seed| run(&RunOptions { scenario: Scenario::of_seed(15), ..options(seed, Sink::Hash) }).trace_hash;
    assert_ne!(of_seed(1), of_seed(2));
}
