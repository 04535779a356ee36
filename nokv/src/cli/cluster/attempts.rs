//! The attempts to send one change to placement. Once one has ended without a response, the change may have been made,
//! so no later failure can be reported as "no effect": not even a refusal, which the first attempt may have caused.

use std::error::Error;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use nokv_transport::Recipient;
use tonic::{ConnectError, Status};

use super::placement_calls::is_temporary;
use crate::cli::exit::{Exit, Failure};

#[derive(Debug, Default)]
pub(crate) struct Attempts {
    is_in_doubt: AtomicBool,
}

impl Attempts {
    /// Makes one attempt. If the future is dropped, as by a timeout, it has had no response.
    pub(crate) async fn send<T>(&self, call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let was_in_doubt = self.is_in_doubt.swap(true, Relaxed);
        let result = call.await;
        let is_open = result.as_ref().is_err_and(|status| is_temporary(status) && !is_unsent(status));
        self.is_in_doubt.store(was_in_doubt || is_open, Relaxed);
        result
    }

    pub(crate) fn is_in_doubt(&self) -> bool {
        self.is_in_doubt.load(Relaxed)
    }

    /// The outcome of the command, with exit code 3 for a failure that follows an attempt without a response.
    pub(crate) fn conclude<T>(&self, outcome: Result<T, Failure>) -> Result<T, Failure> {
        let advice = "an attempt got no response, so the change may or may not have been made; check its effect before \
                      you repeat the command";
        outcome.map_err(|it| if it.exit == Exit::Error && self.is_in_doubt() { it.after_change(advice) } else { it })
    }
}

fn is_unsent(status: &Status) -> bool {
    let mut causes = std::iter::successors(status.source(), |&cause| cause.source());
    Recipient::is_refusal(status) || causes.any(<dyn Error>::is::<ConnectError>)
}
