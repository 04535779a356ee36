//! Errors as `application/problem+json` (RFC 9457). `type` is for programs, `detail` for people, and `written` says
//! whether the request may have changed something all the same.

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use nokv_client::{Error, ErrorCode, InvalidInput};
use tonic::{Code, Status};

use super::etags::etag;
use crate::kv::error::KvError;

pub(super) type Result<T, E = Problem> = std::result::Result<T, E>;

/// Reason why a request is not served.
#[derive(Debug)]
pub(super) struct Problem {
    pub(super) status: StatusCode,
    kind: &'static str,
    code: Option<ErrorCode>,
    pub(super) detail: String,
    may_be_written: bool,
    /// Current version of the key, where a condition did not hold.
    version: Option<u64>,
    /// Pairs of a load that are written, all before the first one that may not be.
    complete_up_to: Option<u64>,
}

impl Problem {
    pub(super) fn new(status: StatusCode, kind: &'static str, detail: impl Into<String>) -> Self {
        let code = match status {
            StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE => Some(ErrorCode::InvalidInput),
            StatusCode::UNAUTHORIZED => Some(ErrorCode::Unauthenticated),
            StatusCode::FORBIDDEN => Some(ErrorCode::PermissionDenied),
            StatusCode::NOT_FOUND => Some(ErrorCode::NotFound),
            _ => None,
        };
        Self { status, kind, code, detail: detail.into(), may_be_written: false, version: None, complete_up_to: None }
    }

    /// The request makes no sense.
    pub(super) fn invalid(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "invalid", detail)
    }

    /// The same of a load whose first pairs are written.
    pub(super) fn complete_up_to(self, pairs: u64) -> Self {
        Self { complete_up_to: Some(pairs), may_be_written: true, ..self }
    }

    /// The same of a load that has written nothing.
    pub(super) fn nothing_loaded(self) -> Self {
        Self { complete_up_to: Some(0), ..self }
    }

    /// The answer to a request with these headers: who speaks gRPC looks for its status, and for nothing else.
    pub(super) fn answer(self, headers: &HeaderMap) -> Response {
        let kind = headers.get(header::CONTENT_TYPE);
        if !kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc")) {
            return self.into_response();
        }
        let code = match self.status {
            StatusCode::UNAUTHORIZED => Code::Unauthenticated,
            StatusCode::FORBIDDEN => Code::PermissionDenied,
            StatusCode::NOT_FOUND => Code::Unimplemented,
            StatusCode::TOO_MANY_REQUESTS => Code::ResourceExhausted,
            _ => Code::Internal,
        };
        Status::new(code, self.detail).into_http()
    }

    /// A condition does not hold for a key that has this version, or is not there.
    pub(super) fn condition(version: Option<u64>) -> Self {
        let detail = match version {
            Some(version) => format!("the key has version {version}"),
            None => "key not found".to_owned(),
        };
        Self { version, ..Self::new(StatusCode::PRECONDITION_FAILED, "condition", detail) }
    }
}

impl From<KvError> for Problem {
    fn from(error: KvError) -> Self {
        if error.is_unidentified() {
            let detail = format!("send `Authorization: Bearer TOKEN` with a valid token ({error})");
            return Self::new(StatusCode::UNAUTHORIZED, "token", detail);
        }
        let (status, kind) = match &error {
            _ if error.is_too_old() => (StatusCode::GONE, "too_old"),
            _ if error.is_forbidden() => (StatusCode::FORBIDDEN, "forbidden"),
            KvError::Invalid(_) | KvError::InFuture { .. } => (StatusCode::BAD_REQUEST, "invalid"),
            KvError::TooLarge(_) => (StatusCode::PAYLOAD_TOO_LARGE, "too_large"),
            KvError::Changed { .. } => (StatusCode::CONFLICT, "changed"),
            KvError::InUse(_) => (StatusCode::CONFLICT, "in_use"),
            KvError::OtherSharding { .. } => (StatusCode::CONFLICT, "other_sharding"),
            KvError::BucketDeleted => (StatusCode::NOT_FOUND, "no_such_bucket"),
            KvError::KeyReused => (StatusCode::UNPROCESSABLE_ENTITY, "idempotency_key_reused"),
            KvError::Taken { .. } => (StatusCode::CONFLICT, "taken"),
            KvError::NotReady { .. } => (StatusCode::SERVICE_UNAVAILABLE, "not_ready"),
            KvError::TooEarly { .. } => (StatusCode::GONE, "too_old"),
            KvError::Damaged { .. } => (StatusCode::BAD_GATEWAY, "damaged"),
            KvError::Client(error) => of_client(error),
        };
        let may_be_written = error.may_be_written();
        Self { may_be_written, code: error.code(), ..Self::new(status, kind, error.detail()) }
    }
}

fn of_client(error: &Error) -> (StatusCode, &'static str) {
    match error {
        _ if error.code() == ErrorCode::DiskFull => (StatusCode::INSUFFICIENT_STORAGE, "disk_full"),
        _ if error.code() == ErrorCode::Unconfirmed => (StatusCode::GATEWAY_TIMEOUT, "unconfirmed"),
        _ if error.code() == ErrorCode::HistoryEnded => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
        _ if error.code() == ErrorCode::ReadOnly => (StatusCode::CONFLICT, "read_only"),
        _ if error.code() == ErrorCode::TimestampInFuture => (StatusCode::BAD_REQUEST, "invalid"),
        Error::InvalidInput(
            InvalidInput::KeyTooLong { .. }
            | InvalidInput::ValueTooLarge { .. }
            | InvalidInput::TransactionTooLarge { .. }
            | InvalidInput::WriteTooLarge { .. }
            | InvalidInput::MessageTooLarge { .. },
        ) => (StatusCode::PAYLOAD_TOO_LARGE, "too_large"),
        Error::InvalidInput(_) => (StatusCode::BAD_REQUEST, "invalid"),
        Error::Aborted { .. } => (StatusCode::SERVICE_UNAVAILABLE, "conflict"),
        Error::Locked { .. } => (StatusCode::SERVICE_UNAVAILABLE, "locked"),
        Error::Unavailable { .. } => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
        Error::Undetermined { .. } => (StatusCode::GATEWAY_TIMEOUT, "undetermined"),
        Error::Refused { .. } => (StatusCode::BAD_GATEWAY, "refused"),
        Error::Protocol(_) => (StatusCode::BAD_GATEWAY, "protocol"),
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        KvError::from(error).into()
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let mut body = serde_json::json!({
            "type": self.kind,
            "status": self.status.as_u16(),
            "detail": self.detail,
            "written": if self.may_be_written { "unknown" } else { "no" },
        });
        if let (Some(code), Some(members)) = (self.code, body.as_object_mut()) {
            members.insert("code".to_owned(), code.name().into());
        }
        if let (Some(pairs), Some(members)) = (self.complete_up_to, body.as_object_mut()) {
            members.insert("complete_up_to".to_owned(), pairs.into());
        }
        let media_type = HeaderValue::from_static("application/problem+json");
        let mut response = (self.status, [(header::CONTENT_TYPE, media_type)], body.to_string()).into_response();
        if self.status == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        if self.status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if let Some(version) = self.version {
            response.headers_mut().insert(header::ETAG, etag(version));
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use nokv_client::{AbortReason, Timestamp};

    use super::*;

    #[test]
    fn each_outcome_has_its_status_and_says_whether_it_was_written() {
        let start_ts = Timestamp(7);
        let last = String::new;
        let refused = |reason: &str| Error::Refused { address: "store".to_owned(), reason: reason.to_owned() };
        let aborted = Error::Aborted { start_ts, reason: AbortReason::Refused(String::new()) };
        let unavailable = Error::Unavailable { operation: "get", waited: Duration::ZERO, last: last() };
        let locked = Error::Locked { key: "a".into(), owner: start_ts, waited: Duration::ZERO };
        let undetermined = Error::Undetermined { operation: "commit", start_ts: None, last: last() };
        for (error, status, may_be_written) in [
            (InvalidInput::EmptyKey.into(), 400, false),
            (InvalidInput::KeyTooLong { bytes: 2, bytes_max: 1 }.into(), 413, false),
            (aborted, 503, false),
            (unavailable, 503, false),
            (locked, 503, false),
            (undetermined, 504, true),
            (refused("blah"), 502, false),
            (refused("[disk_full] blah"), 507, false),
            (refused("[read_only] blah"), 409, false),
            (refused("[timestamp_in_future] blah"), 400, false),
            (refused("timestamp 5 is below the safe point 70"), 410, false),
            (refused("this node has to know who asks: show a certificate"), 401, false),
            (refused("user \"bob\" may not read \"b1\"; see `nokv auth check`"), 403, false),
            (refused("[snapshot_too_old version=5 safe_point=70] blah"), 410, false),
            (refused("[unauthenticated] blah"), 401, false),
            (refused("[permission_denied] key \"this node has to know who asks\""), 403, false),
            (refused("key \"[unauthenticated] this node has to know who asks\" is too long"), 502, false),
            (Error::Protocol(String::new()), 502, true),
        ] {
            let problem = Problem::from(error.clone());
            assert_eq!((problem.status.as_u16(), problem.may_be_written), (status, may_be_written), "{error}");
            assert_eq!(problem.code, Some(error.code()));
            let response = problem.into_response();
            assert_eq!(response.headers().contains_key(header::RETRY_AFTER), status == 503);
        }
    }

    #[test]
    fn errors_of_the_gateway_have_codes() {
        for (error, status, code) in [
            (KvError::InFuture { at: 2, now: 1 }, 400, ErrorCode::TimestampInFuture),
            (KvError::Changed { key: "a".into(), since: 1 }, 409, ErrorCode::Aborted),
            (KvError::Taken { index: "a".into(), key: "k".into() }, 409, ErrorCode::AlreadyExists),
        ] {
            let problem = Problem::from(error);
            assert_eq!((problem.status.as_u16(), problem.code), (status, Some(code)));
        }
    }
}
