//! The query of a request. `inputs.rs` has rejected the parameters that the route does not declare.
//! A parameter that comes twice is rejected here.

use bytes::Bytes;
use nokv_client::Timestamp;

use super::etags::number;
use super::problem::{Problem, Result};
use super::text::percent_decode;

/// The parameter that libraries add to bypass caches. It has no meaning.
pub(super) const CACHE_BUSTER: &str = "_";

/// The names of a query's members, with their encoded values.
pub(super) fn members(text: Option<&str>) -> impl Iterator<Item = (&str, Option<&str>)> {
    let members = text.unwrap_or_default().split('&').filter(|member| !member.is_empty());
    members.map(|member| member.split_once('=').map_or((member, None), |(name, value)| (name, Some(value))))
}

/// Members of a query, by name.
#[derive(Debug, Default)]
pub(super) struct Query(Vec<(String, Option<Bytes>)>);

impl Query {
    /// # Errors
    /// A name that comes twice, or a value with an invalid encoding.
    pub(super) fn parse(text: Option<&str>) -> Result<Self> {
        let mut parsed: Vec<(String, Option<Bytes>)> = Vec::new();
        for (name, value) in members(text).filter(|(name, _)| *name != CACHE_BUSTER) {
            if parsed.iter().any(|(before, _)| before == name) {
                return Err(Problem::invalid(format!("duplicate query parameter {name:?}")));
            }
            parsed.push((name.to_owned(), value.map(|value| percent_decode(value, true)).transpose()?));
        }
        Ok(Self(parsed))
    }

    /// A member's bytes, empty ones as well; `None` if it is left out.
    pub(super) fn given(&self, name: &str) -> Option<Bytes> {
        let (_, value) = self.0.iter().find(|(known, _)| known == name)?;
        Some(value.clone().unwrap_or_default())
    }

    /// A member's bytes, unless it is left out or empty.
    pub(super) fn bytes(&self, name: &str) -> Option<Bytes> {
        self.given(name).filter(|value| !value.is_empty())
    }

    /// True for `name`, `name=true` and `name=1`. Python's HTTP clients send `True` and `False`.
    pub(super) fn flag(&self, name: &str) -> Result<bool> {
        match self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_deref()) {
            Some(None | Some(b"true" | b"True" | b"1")) => Ok(true),
            None | Some(Some(b"" | b"false" | b"False" | b"0")) => Ok(false),
            Some(Some(_)) => Err(Problem::invalid(format!("{name} must be true or false"))),
        }
    }

    /// A whole number within bounds.
    pub(super) fn number(&self, name: &str, bounds: std::ops::RangeInclusive<u64>) -> Result<Option<u64>> {
        let Some(bytes) = self.bytes(name) else { return Ok(None) };
        let number = std::str::from_utf8(&bytes).ok().and_then(number);
        let (first, last) = (bounds.start(), bounds.end());
        let wrong = || Problem::invalid(format!("{name} must be an integer from {first} to {last}"));
        number.filter(|number| bounds.contains(number)).map(Some).ok_or_else(wrong)
    }

    /// A version.
    pub(super) fn version(&self, name: &str) -> Result<Option<Timestamp>> {
        Ok(self.number(name, 1..=u64::MAX)?.map(Timestamp))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_member_is_none_and_a_wrong_one_an_error() {
        let query = Query::parse(Some("prefix=a%2Fb+c&limit=7&reverse&keys_only=")).unwrap();
        assert_eq!(query.bytes("prefix").unwrap(), "a/b c");
        let python = Query::parse(Some("reverse=True&keys_only=False")).unwrap();
        assert_eq!((python.flag("reverse").unwrap(), python.flag("keys_only").unwrap()), (true, false));
        assert_eq!((query.flag("reverse").unwrap(), query.flag("keys_only").unwrap()), (true, false));
        assert_eq!(query.number("limit", 1..=10).unwrap(), Some(7));
        assert!(query.number("limit", 1..=5).is_err());
        assert_eq!(query.number("prefix", 0..=5).unwrap_err().status, 400);
        for wrong in ["limit=1&limit=2", "prefix=%"] {
            assert!(Query::parse(Some(wrong)).is_err(), "{wrong}");
        }
    }
}
