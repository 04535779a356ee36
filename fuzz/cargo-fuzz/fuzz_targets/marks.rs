//! `nokv_fuzz::disk::marks` under libfuzzer: inputs guided by the coverage that they reach.
//! Run from `fuzz/cargo-fuzz`: `cargo +nightly fuzz run --fuzz-dir . marks`.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| nokv_fuzz::disk::marks(input));
