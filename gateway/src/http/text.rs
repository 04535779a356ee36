//! Bytes as text: percent-encoding in paths and queries, and in JSON a name that says whether it is base64.
//! What is no valid encoding is refused, never guessed at: a wrong key would be written.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Serialize;

use super::problem::{Problem, Result};

/// The bytes that a percent-encoded text stands for. In a query a plus is a space.
pub(super) fn percent_decode(text: &str, is_query: bool) -> Result<Bytes> {
    if !text.contains(['%', '+']) {
        return Ok(Bytes::copy_from_slice(text.as_bytes()));
    }
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        bytes.push(match byte {
            b'%' => {
                let mut digit = || char::from(rest.next()?).to_digit(16);
                let decoded = digit().zip(digit()).and_then(|(high, low)| u8::try_from(high * 16 + low).ok());
                decoded.ok_or_else(|| {
                    Problem::invalid("a % is not followed by two hexadecimal digits: encode it as %25")
                })?
            }
            b'+' if is_query => b' ',
            byte => byte,
        });
    }
    Ok(bytes.into())
}

/// Bytes given in JSON, as text or as base64; `what` names the member.
pub(super) fn given(what: &str, text: Option<String>, base64: Option<String>) -> Result<Option<Bytes>> {
    match (text, base64) {
        (Some(_), Some(_)) => {
            Err(Problem::invalid(format!("{what} and {what}_base64 are mutually exclusive: omit one")))
        }
        (Some(text), None) => Ok(Some(text.into())),
        (None, Some(base64)) => match STANDARD.decode(&base64) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) => Err(Problem::invalid(format!("{what}_base64: {error}"))),
        },
        (None, None) => Ok(None),
    }
}

/// A key in a JSON answer, and what is known of it.
#[derive(Debug, Default, Serialize)]
pub(super) struct Item {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    /// Null if the key is not there; left out if the value was not asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Option<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    /// Null if the key is not there; left out if it is not known.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<Option<String>>,
}

impl Item {
    pub(super) fn new(key: &Bytes) -> Self {
        match as_text(key) {
            Ok(key) => Self { key: Some(key), ..Self::default() },
            Err(base64) => Self { key_base64: Some(base64), ..Self::default() },
        }
    }

    /// The same with a value; `None`: there is none.
    pub(super) fn with_value(mut self, value: Option<&Bytes>) -> Self {
        match value.map(as_text) {
            None => self.value = Some(None),
            Some(Ok(text)) => self.value = Some(Some(text)),
            Some(Err(base64)) => self.value_base64 = Some(base64),
        }
        self
    }

    /// The same with a version; `None`: the key is not there.
    pub(super) fn with_version(mut self, version: Option<u64>) -> Self {
        self.version = Some(version.map(|version| version.to_string()));
        self
    }
}

/// Bytes as they are, if they are text; else as base64.
pub(super) fn as_text(bytes: &Bytes) -> std::result::Result<String, String> {
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|_| STANDARD.encode(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_has_an_encoding_and_others_are_refused() {
        let all: Vec<u8> = (0..=u8::MAX).collect();
        let encoded: String = all.iter().map(|byte| format!("%{byte:02x}")).collect();
        assert_eq!(percent_decode(&encoded, false).unwrap(), all);
        assert_eq!(percent_decode("a+b%20c/ä", false).unwrap(), "a+b c/ä");
        assert_eq!(percent_decode("a+b%2Bc", true).unwrap(), "a b+c");
        for wrong in ["%", "100%", "%2", "%zz", "%+1"] {
            assert!(percent_decode(wrong, false).is_err(), "{wrong}");
        }
    }

    #[test]
    fn json_has_text_where_it_can() {
        let shown = |item: Item| serde_json::to_string(&item).unwrap();
        let binary = Bytes::from_static(b"\xff\x00");
        assert_eq!(shown(Item::new(&"a".into())), r#"{"key":"a"}"#);
        let item = Item::new(&binary).with_value(Some(&binary)).with_version(Some(7));
        assert_eq!(shown(item), r#"{"key_base64":"/wA=","value_base64":"/wA=","version":"7"}"#);
        let absent = Item::new(&"a".into()).with_value(None).with_version(None);
        assert_eq!(shown(absent), r#"{"key":"a","value":null,"version":null}"#);
        assert_eq!(given("key", None, Some("/wA=".to_owned())).unwrap().unwrap(), binary);
        assert!(given("key", Some(String::new()), Some(String::new())).is_err());
        assert!(given("key", None, Some("/wA".to_owned())).is_err());
    }
}
