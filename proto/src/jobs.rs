//! The kinds and states of jobs, as people see them.
//! Also the metadata by which a request lets its job outlive the connection.

use crate::nokvpb::Job;
use crate::nokvpb::job::{Kind, State};

/// Metadata of `CreateBackup` and `Restore.Run`: a number other than 0, which stays the same when the request is
/// repeated. With it, closing the stream does not pause the job.
pub const REQUEST_HEADER: &str = "nokv-job";

/// A request with [`REQUEST_HEADER`].
pub fn detached<T>(message: T, request_id: u64) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert(REQUEST_HEADER, request_id.into());
    request
}

/// The value of [`REQUEST_HEADER`].
pub fn request_id<T>(request: &tonic::Request<T>) -> Option<u64> {
    request.metadata().get(REQUEST_HEADER)?.to_str().ok()?.parse().ok().filter(|&id| id != 0)
}

impl Job {
    /// Its kind, such as `log-backup`.
    pub fn kind_name(&self) -> String {
        self.kind().as_str_name().to_lowercase().replace('_', "-")
    }

    /// Its state, such as `running`.
    pub fn state_name(&self) -> String {
        self.state().as_str_name().to_lowercase()
    }

    /// True if it is done or cancelled.
    pub fn has_ended(&self) -> bool {
        matches!(self.state(), State::Done | State::Cancelled)
    }

    /// True if it should have an owner.
    pub fn is_active(&self) -> bool {
        matches!(self.state(), State::Running | State::Cancelling)
    }

    /// True if one process outside placement runs it at a time, under a lease.
    pub fn is_leased(&self) -> bool {
        matches!(self.kind(), Kind::IndexBuild | Kind::Expiry | Kind::TwoWay)
    }
}
