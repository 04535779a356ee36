//! Versions as `ETag`, and the conditions `If-Match` and `If-None-Match` (RFC 9110, section 13).
//! Tags that are no versions are somebody else's: they match nothing.

use axum::http::{HeaderMap, HeaderValue, header};
use nokv_client::Timestamp;

use super::problem::{Problem, Result};
use crate::kv::request::Test;

/// A version as a tag.
pub(super) fn etag(version: u64) -> HeaderValue {
    HeaderValue::try_from(format!("\"{version}\"")).unwrap_or(HeaderValue::from_static("\"0\""))
}

/// The conditions of a request.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Conditions {
    pub(super) tests: Vec<Test>,
    /// The key must not be there: what is put is new.
    pub(super) is_new: bool,
}

impl Conditions {
    /// # Errors
    /// A header that is no list of tags.
    pub(super) fn of(headers: &HeaderMap) -> Result<Self> {
        let mut conditions = Self::default();
        match tags(headers, &header::IF_MATCH, false)? {
            Tags::None => {}
            Tags::Any => conditions.tests.push(Test::Exists(true)),
            Tags::Versions(versions) => conditions.tests.push(Test::OneOf(versions)),
        }
        match tags(headers, &header::IF_NONE_MATCH, true)? {
            Tags::None => {}
            Tags::Any => {
                conditions.is_new = true;
                conditions.tests.push(Test::Exists(false));
            }
            Tags::Versions(versions) => conditions.tests.push(Test::NoneOf(versions)),
        }
        Ok(conditions)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tests.is_empty()
    }
}

enum Tags {
    None,
    Any,
    Versions(Vec<Timestamp>),
}

fn tags(headers: &HeaderMap, name: &header::HeaderName, weak_too: bool) -> Result<Tags> {
    let mut values = headers.get_all(name).iter().peekable();
    if values.peek().is_none() {
        return Ok(Tags::None);
    }
    let wrong = || Problem::invalid(format!("{name} must be * or a list of entity tags such as \"451\""));
    let (mut versions, mut count) = (Vec::new(), 0);
    for value in values {
        let text = value.to_str().map_err(|_| wrong())?.trim();
        if text == "*" {
            return Ok(Tags::Any);
        }
        for tag in text.split(',').map(str::trim).filter(|tag| !tag.is_empty()) {
            count += 1;
            let (is_weak, quoted) = tag.strip_prefix("W/").map_or((false, tag), |tag| (true, tag));
            let opaque = quoted.strip_prefix('"').and_then(|tag| tag.strip_suffix('"')).ok_or_else(wrong)?;
            if let Some(version) = version(opaque).filter(|_| weak_too || !is_weak) {
                versions.push(version);
            }
        }
    }
    // An empty header would be a condition that always holds, or never.
    if count == 0 { Err(wrong()) } else { Ok(Tags::Versions(versions)) }
}

/// A version as it is written everywhere: digits, and nothing else.
pub(super) fn version(text: &str) -> Option<Timestamp> {
    number(text).filter(|number| *number > 0).map(Timestamp)
}

/// A whole number of digits, without a sign.
pub(super) fn number(text: &str) -> Option<u64> {
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| text.parse().ok()).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(name: header::HeaderName, value: &'static str) -> Result<Conditions> {
        Conditions::of(&[(name, HeaderValue::from_static(value))].into_iter().collect())
    }

    #[test]
    fn conditions_are_read_as_http_has_them() {
        let versions = |versions: &[u64]| versions.iter().copied().map(Timestamp).collect::<Vec<_>>();
        let tests = |name, value| of(name, value).unwrap().tests;
        assert_eq!(tests(header::IF_MATCH, "*"), [Test::Exists(true)]);
        assert_eq!(tests(header::IF_MATCH, "\"7\", W/\"8\",\"abc\""), [Test::OneOf(versions(&[7]))]);
        assert_eq!(tests(header::IF_NONE_MATCH, "W/\"7\", \"8\""), [Test::NoneOf(versions(&[7, 8]))]);
        assert!(of(header::IF_NONE_MATCH, "*").unwrap().is_new);
        for wrong in ["7", "\"7", "", ","] {
            assert!(of(header::IF_MATCH, wrong).is_err() && of(header::IF_NONE_MATCH, wrong).is_err(), "{wrong}");
        }
        assert!(Conditions::of(&HeaderMap::new()).unwrap().is_empty());
        assert_eq!((version("+7"), version("0"), number("0")), (None, None, Some(0)));
        assert_eq!(etag(7), "\"7\"");
    }
}
