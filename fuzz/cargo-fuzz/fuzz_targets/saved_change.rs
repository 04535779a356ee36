//! `nokv_fuzz::payloads::saved_change` under libfuzzer: inputs guided by the coverage that they reach.
//! Run from `fuzz/cargo-fuzz`: `cargo +nightly fuzz run --fuzz-dir . saved_change`.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| nokv_fuzz::payloads::saved_change(input));
