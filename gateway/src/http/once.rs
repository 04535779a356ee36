//! `Idempotency-Key`: the same request under the same key is executed once, and answered alike each time.
//! What makes two requests the same is all of them that has an effect.

use std::time::Duration;

use axum::http::{HeaderMap, Method, Uri, header};
use bytes::Bytes;
use nokv_spaces::AccountId;
use xxhash_rust::xxh3::Xxh3;

use super::problem::{Problem, Result};
use crate::kv::replay::KEY_BYTES_MAX;
use crate::kv::request::Once;

const HEADER: &str = "idempotency-key";

/// How the request is known again, if its sender wants that. The record lies with the keys of `account`.
pub(super) fn once(
    account: AccountId,
    (method, uri, headers): (&Method, &Uri, &HeaderMap),
    body: &Bytes,
    window: Duration,
) -> Result<Option<Once>> {
    let mut keys = headers.get_all(HEADER).iter();
    let Some(key) = keys.next() else { return Ok(None) };
    if key.is_empty() || key.len() > KEY_BYTES_MAX || keys.next().is_some() {
        return Err(Problem::invalid(format!(
            "Idempotency-Key must appear once and be 1 to {KEY_BYTES_MAX} bytes long"
        )));
    }
    let mut hash = Xxh3::new();
    let path = uri.path_and_query().map_or("", |path| path.as_str());
    let mut part = |bytes: &[u8]| {
        hash.update(&(bytes.len() as u64).to_be_bytes());
        hash.update(bytes);
    };
    part(method.as_str().as_bytes());
    part(path.as_bytes());
    for name in [header::IF_MATCH, header::IF_NONE_MATCH, header::CONTENT_TYPE] {
        part(headers.get(name).map_or(&[], |value| value.as_bytes()));
    }
    part(body);
    let key = Bytes::copy_from_slice(key.as_bytes());
    Ok(Some(Once { account, key, answered: None, fingerprint: hash.digest128(), window }))
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn requests_differ_in_whatever_has_an_effect() {
        let fingerprint = |method: Method, path: &str, condition: &str, body: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(HEADER, HeaderValue::from_static("pay-7"));
            headers.insert(header::IF_MATCH, HeaderValue::from_str(condition).unwrap());
            let body = Bytes::copy_from_slice(body.as_bytes());
            let once = once(AccountId::NONE, (&method, &path.parse().unwrap(), &headers), &body, Duration::ZERO)
                .unwrap()
                .unwrap();
            assert_eq!(once.key, "pay-7");
            once.fingerprint
        };
        let first = fingerprint(Method::PUT, "/kv/a", "*", "1");
        assert_eq!(first, fingerprint(Method::PUT, "/kv/a", "*", "1"));
        assert_ne!(first, fingerprint(Method::PUT, "/kv/a", "*", "2"));
        assert_ne!(first, fingerprint(Method::PUT, "/kv/a", "\"1\"", "1"));
        assert_ne!(first, fingerprint(Method::PUT, "/kv/b", "*", "1"));
        assert_ne!(first, fingerprint(Method::DELETE, "/kv/a", "*", "1"));
    }

    #[test]
    fn a_key_has_bounds() {
        let of = |key: &str| {
            let headers = [(HEADER.parse().unwrap(), HeaderValue::from_str(key).unwrap())].into_iter().collect();
            once(AccountId::NONE, (&Method::PUT, &"/kv/a".parse().unwrap(), &headers), &Bytes::new(), Duration::ZERO)
        };
        assert!(of("").is_err() && of(&"k".repeat(256)).is_err());
        assert!(of(&"k".repeat(255)).unwrap().is_some());
    }
}
