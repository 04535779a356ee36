//! The result of a write command. The command itself writes nothing: the caller replicates the batch, and sends the
//! reply only after the batch is applied.

use nokv_engine::WriteBatch;

/// The writes and the reply of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome<R> {
    /// The writes, to be applied atomically. If the batch is empty, the reply can be sent immediately.
    pub batch: WriteBatch,
    /// The reply.
    pub reply: R,
}

impl<R> Outcome<R> {
    /// An outcome with an empty batch.
    pub fn unchanged(reply: R) -> Self {
        Self { batch: WriteBatch::new(), reply }
    }
}
