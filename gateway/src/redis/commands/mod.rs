//! The commands. Those on keys are pure functions of a view: they read first and write only when nothing is missing,
//! so they can run again.
//!
//! | file | what |
//! | --- | --- |
//! | `table.rs` | every command with its arity, flags and keys |
//! | `strings.rs`, `string_options.rs`, `bitmaps.rs` | strings |
//! | `entries.rs`, `times.rs` | keys of any type; expiry |
//! | `collections.rs`, `sample.rs`, `element_scans.rs` | what collections share: heads, random elements, scans |
//! | `hashes.rs`, `sets.rs`, `lists.rs`, `wait_commands.rs` | hashes, sets, lists; `BLPOP` and its relatives |
//! | `sorted_sets.rs`, `score_range.rs`, `score_combine.rs` | sorted sets, their ranges, unions and intersections |
//! | `scripts.rs` | `EVAL` and its relatives |
//! | `ranges.rs`, `cursors.rs`, `flush.rs` | commands on a whole database |
//! | `client_commands.rs`, `server_commands.rs` | commands about the connection and the gateway |

pub(super) mod bitmaps;
pub(super) mod client_commands;
#[cfg(test)]
mod collection_tests;
pub(super) mod collections;
#[cfg(test)]
mod command_tests;
pub(super) mod cursors;
#[cfg(test)]
mod differential_tests;
pub(super) mod element_scans;
pub(super) mod entries;
pub(super) mod flush;
pub(super) mod hashes;
#[cfg(test)]
mod large_collection_tests;
pub(super) mod lists;
#[cfg(test)]
mod ordered_tests;
pub(super) mod ranges;
pub(super) mod sample;
pub(super) mod score_combine;
pub(super) mod score_range;
pub(super) mod scripts;
pub(super) mod server_commands;
pub(super) mod sets;
pub(super) mod sorted_sets;
pub(super) mod string_options;
pub(super) mod strings;
pub(super) mod table;
pub(super) mod times;
pub(super) mod wait_commands;
