//! Bodies of requests: whole, up to a bound, and within a time.
//! A sender who stops in the middle holds nothing for long.

use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, header};
use bytes::Bytes;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use serde::de::DeserializeOwned;

use super::problem::{Problem, Result};
use crate::kv::json_text::from_saved;

/// Time for a whole body.
const BODY_TIME_MAX: Duration = Duration::from_secs(60);
/// Bytes of a JSON body. What is in it has other bounds; base64 takes a third more.
const JSON_BYTES_MAX: usize = 12 << 20;

/// Refuses a part of a value, which would replace all of it.
pub(super) fn check_whole(headers: &HeaderMap) -> Result<()> {
    match headers.contains_key(header::CONTENT_RANGE) {
        true => Err(Problem::invalid("Content-Range is not supported: send the whole value")),
        false => Ok(()),
    }
}

/// Refuses compressed text. Values may be compressed: they come back as they were put.
pub(super) fn check_plain(headers: &HeaderMap) -> Result<()> {
    let encodings = headers.get_all(header::CONTENT_ENCODING);
    match encodings.iter().find(|encoding| !encoding.as_bytes().eq_ignore_ascii_case(b"identity")) {
        Some(_) => {
            let text = "Content-Encoding is not supported: send the body uncompressed";
            Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "media_type", text))
        }
        None => Ok(()),
    }
}

/// The whole body.
pub(super) async fn whole(body: Body, bytes_max: usize) -> Result<Bytes> {
    let collected = tokio::time::timeout(BODY_TIME_MAX, Limited::new(body, bytes_max).collect()).await;
    match collected {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            let text = format!("the body exceeds the limit of {bytes_max} bytes");
            Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", text))
        }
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
    check_plain(headers)?;
    let bytes = whole(body, JSON_BYTES_MAX).await?;
    let parsed = from_saved(&bytes).map_err(|error| Problem::invalid(format!("invalid body: {error}")))?;
    Ok((parsed, bytes))
}
