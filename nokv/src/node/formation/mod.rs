//! How nodes with empty directories and one join list become one cluster: they wait, `nokv cluster init` has the
//! founder create it, and the others join.
//!
//! | file | what |
//! | --- | --- |
//! | `rules.rs` | which cluster a node joins, and when it may create one; pure |
//! | `survey.rs` | asking nodes who they are |
//! | `service.rs` | `nokvpb.Formation`, before and after the node has a cluster |
//! | `model.rs` | the rules under lost disks, pauses and stale names |
//!
//! Invariants: only the founder, the lowest entry of the list, creates a cluster, and only after every entry has itself
//! answered that it is empty. A node stops calling itself empty before it registers with a cluster.

#[cfg(test)]
mod model;
mod rules;
mod service;
mod survey;

pub(crate) use self::rules::{Answers, check_name, own_cluster};
pub(super) use self::service::{Formation, Founding};
pub(crate) use self::survey::survey;

/// As long as a DNS name.
const NAME_BYTES_MAX: usize = 253;

/// A value of `--cluster-name`.
pub(crate) fn parse_name(text: &str) -> Result<String, String> {
    let is_plain = text.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it));
    if is_plain && (1..=NAME_BYTES_MAX).contains(&text.len()) {
        return Ok(text.to_owned());
    }
    Err(format!("expected 1 to {NAME_BYTES_MAX} letters, digits, dots, hyphens or underscores"))
}
