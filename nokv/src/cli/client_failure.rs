//! A client's error as a failure of the command: the exit code, and what the person should do now.
//!
//! The one distinction that must never be blurred: an undetermined write is neither done nor undone.

use nokv_client::{AbortReason, Error, Refusal};
use nokv_proto::errors::{self, ErrorCode};

use super::connection_advice::connection_advice;
use super::exit::{Exit, Failure};
use super::moment::date_of;

/// Advice for addresses of different clusters.
pub(super) const ONE_CLUSTER: &str = "nothing was changed; specify addresses of one cluster; if a node has lost its \
                                      disk and created a new cluster, start it with an empty directory and --join";

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let (exit, reason, advice) = match &error {
            Error::InvalidInput(_) => (Exit::Error, "invalid_input", "nothing was written; correct the input"),
            Error::Refused { .. } if matches!(error.refusal(), Some(Refusal::SnapshotTooOld { .. })) => {
                return too_old(&error);
            }
            Error::Aborted { .. } => (Exit::Error, "aborted", "nothing was written; run the command again"),
            Error::Undetermined { .. } if error.code() == ErrorCode::Unconfirmed => (
                Exit::Undetermined,
                "unconfirmed",
                "do not repeat the write; check the standby and the replicator with `nokv replication status`",
            ),
            Error::Undetermined { .. } => (
                Exit::Undetermined,
                "undetermined",
                "the write may or may not have taken effect; read the keys before you write them again",
            ),
            Error::Unavailable { operation, .. } if is_read(operation) => (
                Exit::Error,
                "unavailable",
                "check the cluster with `nokv cluster status` (without placement: `nokv regions`), and try again",
            ),
            Error::Unavailable { .. } => (
                Exit::Error,
                "unavailable",
                "nothing was written; check the cluster with `nokv cluster status` (without placement: `nokv \
                 regions`), and try again",
            ),
            Error::Locked { .. } => (
                Exit::Error,
                "locked",
                "try again: the other transaction will finish, or its lock will expire within seconds",
            ),
            Error::Refused { .. } if matches!(error.refusal(), Some(Refusal::NotPermitted { .. })) => (
                Exit::Error,
                "refused",
                "ask an administrator to run `nokv role grant ROLE PERMISSION` with --prefix KEY, --space NAME or \
                 --bucket ACCOUNT/BUCKET, or check your identity (--certs-dir, --user, --token-file); a scan needs \
                 permission for its whole range, so give it an end key or --prefix",
            ),
            Error::Refused { .. } => (Exit::Error, "refused", "correct the cause that the error names, and try again"),
            Error::Protocol(_) => (Exit::Error, "protocol", "this is a server bug; please report it with this message"),
        };
        let advice = specific_advice(&error).unwrap_or(advice);
        Failure { text: tagged(&error), exit, advice: Some(advice.to_owned()), reason: Some(reason) }
    }
}

/// Advice for the errors that their variant's advice does not fit.
fn specific_advice(error: &Error) -> Option<&'static str> {
    match error.code() {
        ErrorCode::Unavailable if let Some(advice) = connection_advice(&error.to_string()) => Some(advice),
        ErrorCode::DiskFull => Some("delete data or add disk space; `nokv cluster status` lists the full stores"),
        ErrorCode::ClusterMismatch => Some(ONE_CLUSTER),
        ErrorCode::ReadOnly => Some("`nokv cluster status` shows the role of a cluster"),
        ErrorCode::TimestampInFuture => Some("specify a time in the past"),
        ErrorCode::Unauthenticated | ErrorCode::CertificateRejected => {
            Some("check your identity (--certs-dir, --user, --token-file); it may have expired or been revoked")
        }
        _ => None,
    }
}

/// The message of `error` with the tag of its code.
fn tagged(error: &Error) -> String {
    match error {
        // `Failure::render` puts the term for these codes first, which the error's own message has too.
        Error::Refused { reason, .. } | Error::Aborted { reason: AbortReason::Refused(reason), .. }
            if matches!(error.refusal(), Some(Refusal::NotPermitted { .. })) =>
        {
            errors::with_tag(reason).into_owned()
        }
        _ => errors::tag(error.code(), error),
    }
}

/// A moment whose versions may have been collected.
fn too_old(error: &Error) -> Failure {
    let mut text = error.to_string();
    if let Some(Refusal::SnapshotTooOld { safe_point, .. }) = error.refusal() {
        text.push_str(&format!("; the oldest readable time is {}", date_of(safe_point.0)));
    }
    let advice = "old versions are kept for ten minutes, or for the --gc-life that the cluster was created with; to \
                  keep a point in time readable for longer, use `nokv snapshot create NAME`; restored keys cannot be \
                  read at a time before their restore, nor keys exported at a time before a range deletion";
    Failure { advice: Some(advice.to_owned()), reason: Some("snapshot_too_old"), ..Failure::error(text) }
}

/// Whether the operation can have written nothing in any case, so that this need not be said.
fn is_read(operation: &str) -> bool {
    ["get", "scan", "timestamp"].iter().any(|read| operation.ends_with(read))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::cli::connection_advice::USE_TLS;

    #[test]
    fn who_only_reads_hears_nothing_of_writes() {
        let advice = |operation| {
            let error = Error::Unavailable { operation, waited: Duration::ZERO, last: String::new() };
            Failure::from(error).advice.unwrap()
        };
        assert!(!advice("batch get").contains("written") && !advice("raw scan").contains("written"));
        assert!(["get", "commit"].iter().all(|operation| advice(operation).contains("`nokv cluster status`")));
        assert!(advice("commit").contains("nothing was written"));
    }

    #[test]
    fn only_an_unknown_outcome_has_the_third_exit_code() {
        let unknown = Error::Undetermined { operation: "commit", start_ts: None, last: "connection lost".into() };
        let failure = Failure::from(unknown);
        assert_eq!(failure.exit, Exit::Undetermined);
        let json: serde_json::Value = serde_json::from_str(&failure.render(true)).unwrap();
        assert_eq!(json["kind"], "undetermined");
        assert!(failure.render(false).contains("\nadvice: the write may or may not have taken effect"));
        assert_eq!(Failure::from(Error::Protocol("x".into())).exit, Exit::Error);
    }

    #[test]
    fn the_advice_fits_the_cause() {
        let refused = |reason: &str| Error::Refused { address: "store".into(), reason: reason.into() };
        let unavailable =
            |last: &str| Error::Unavailable { operation: "get", waited: Duration::ZERO, last: last.into() };
        for (error, advice) in [
            (refused("[disk_full] x"), "add disk space"),
            (refused("[timestamp_in_future] x"), "in the past"),
            (refused("[unauthenticated] x"), "expired"),
            (refused("[permission_denied] x"), "role grant"),
            (unavailable("this port requires TLS"), "--certs-dir"),
            (unavailable("invalid peer certificate: certificate expired: verification time 2"), "create-node"),
        ] {
            let failure = Failure::from(error);
            assert!(failure.advice.as_ref().unwrap().contains(advice), "{failure:?}");
        }
    }

    #[test]
    fn unavailable_placement_has_a_code_and_shows_no_tag() {
        let failure = |text| crate::cli::find_args::unreached(&tonic::Status::unavailable(text));
        let json: serde_json::Value = serde_json::from_str(&failure("no leader").render(true)).unwrap();
        assert_eq!(json["code"], "unavailable");
        assert_eq!(json["error"], "placement is unavailable: no leader");
        assert_eq!(failure("this port requires TLS").advice.unwrap(), USE_TLS);
    }
}
