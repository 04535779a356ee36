//! Bodies of requests: whole, up to a bound, and within a time.
//! A sender who stops in the middle holds nothing for long.

use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, header};
use bytes::Bytes;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use serde::de::DeserializeOwned;

use super::etags::number;
use super::problem::{Problem, Result};
use crate::kv::json_text::from_saved;

/// Time for a whole body.
const BODY_TIME_MAX: Duration = Duration::from_secs(60);
/// Bytes of a JSON body. What is in it has other bounds; base64 takes a third more.
const JSON_BYTES_MAX: usize = 12 << 20;

/// The whole body. If its declared length exceeds the limit, none of it is requested.
pub(super) async fn whole(headers: &HeaderMap, body: Body, bytes_max: usize) -> Result<Bytes> {
    let too_large = || {
        let text = format!("the body exceeds the limit of {bytes_max} bytes");
        Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", text)
    };
    let declared = headers.get(header::CONTENT_LENGTH).and_then(|length| number(length.to_str().ok()?));
    if declared.is_some_and(|bytes| bytes > bytes_max as u64) {
        return Err(too_large());
    }
    let collected = tokio::time::timeout(BODY_TIME_MAX, Limited::new(body, bytes_max).collect()).await;
    match collected {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large()),
        Ok(Err(error)) => Err(Problem::invalid(format!("the body ended early: {error}"))),
        Err(_) => Err(Problem::new(StatusCode::REQUEST_TIMEOUT, "slow", "timed out reading the body")),
    }
}

/// The whole body as JSON.
pub(super) async fn json<T: DeserializeOwned>(headers: &HeaderMap, body: Body) -> Result<(T, Bytes)> {
    let media_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let essence = media_type.split(';').next().unwrap_or_default().trim();
    if !essence.eq_ignore_ascii_case("application/json") {
        let text = "the body must be JSON, sent with Content-Type: application/json";
        return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "media_type", text));
    }
    let bytes = whole(headers, body, JSON_BYTES_MAX).await?;
    let parsed = from_saved(&bytes).map_err(|error| Problem::invalid(format!("invalid body: {error}")))?;
    Ok((parsed, bytes))
}
