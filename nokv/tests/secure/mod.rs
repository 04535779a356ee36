//! Clusters behind TLS, by the built binary: who is served and who is not, on every port; connections that end with
//! their certificates; and certificates that are replaced under load.

mod cluster;
mod endings;
pub mod refusals;
mod replacements;
