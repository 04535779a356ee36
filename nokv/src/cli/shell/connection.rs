//! The client and the runtime that all statements of a shell share.
//! A command uses them through [`ConnectArgs::with_client`], so its code is the same as on the command line.

use nokv_client::Client;
use tokio::runtime::Runtime;

use crate::cli::connect::{ConnectArgs, Timestamps};
use crate::cli::exit::Failure;
use crate::cli::runtime::runtime;

#[derive(Debug)]
pub(crate) struct Connection {
    client: Client,
    /// Has worker threads, so that secondary keys are committed while the shell waits for input.
    runtime: Runtime,
    /// Whether Ctrl+C cancels only the running statement. Otherwise it ends the process.
    is_interactive: bool,
}

impl Connection {
    pub(super) fn new(connect: &ConnectArgs, is_interactive: bool) -> Result<Self, Failure> {
        Ok(Connection { client: connect.client(Timestamps::Needed)?, runtime: runtime(2)?, is_interactive })
    }

    /// Runs one statement to its end, or until it is cancelled.
    pub(crate) fn run<T, F>(&self, statement: impl FnOnce(Client) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        self.runtime.block_on(async {
            tokio::select! {
                outcome = statement(self.client.clone()) => outcome,
                Ok(()) = tokio::signal::ctrl_c(), if self.is_interactive => Err(Failure::error("cancelled")
                    .after_change("a write or commit that was in flight may or may not have taken effect")),
            }
        })
    }

    /// Waits for secondary commits, which later readers would otherwise have to complete.
    pub(super) fn drain(&self) {
        let _ = self.run(async |client: Client| Ok(tokio::time::timeout(client.deadline(), client.drain()).await));
    }
}
