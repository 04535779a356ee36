//! Records the first write failure. After a failure the state of the disk is unknown, so nothing more is written until
//! a restart recovers it.

use std::sync::OnceLock;

use crate::{Error, Result};

/// The first failure. It is set by a failed write or sync, or by closing, and is checked before every write.
#[derive(Debug, Default)]
pub struct Failure {
    first: OnceLock<Error>,
}

impl Failure {
    /// Fails with the first failure, if there was one.
    pub fn check(&self) -> Result<()> {
        self.first.get().map_or(Ok(()), |error| Err(error.clone()))
    }

    /// Stores `error` unless a failure is already stored. Returns the stored failure.
    pub fn remember(&self, error: Error) -> Error {
        self.first.get_or_init(|| error).clone()
    }
}
