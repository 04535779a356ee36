//! Requests from their bytes to their responses, over pairs in memory.
//! `model` compares the queries of `generate` with `naive`; `analyze` checks statistics, `refusals` bad input.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

mod analyze;
mod generate;
mod model;
mod naive;
mod refusals;
