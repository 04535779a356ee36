//! Tokens of programs that have no certificate of their own, or act for somebody else. They belong to an identity, so
//! none is ever sent without TLS. One that was read from a file is replaced when the file is.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use nokv_proto::values::{PathKind, path_variable};
use parking_lot::Mutex;
use tonic::codegen::http::{HeaderMap, HeaderValue, header::AUTHORIZATION};

use super::files::TlsError;

/// How a node says for whom it asks.
const FOR_USER: &str = "User ";
/// How often a file is read again, at most.
const LOOK: Duration = Duration::from_secs(1);

/// A token, as `nokv token create` prints it. Its text is not shown by `{:?}`. Clones are the same.
#[derive(Clone)]
pub struct Token(Arc<Shared>);

struct Shared {
    header: ArcSwap<HeaderValue>,
    /// Where it is from, and when that was read last.
    file: Option<(PathBuf, Mutex<Instant>)>,
}

/// A text that is no token. Look at what was copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid token: expected a single word of letters, digits and punctuation, as printed by `nokv token create`")]
pub struct BadToken;

impl FromStr for Token {
    type Err = BadToken;

    fn from_str(text: &str) -> Result<Self, BadToken> {
        Ok(Self(Arc::new(Shared { header: ArcSwap::from_pointee(header(text)?), file: None })))
    }
}

impl Token {
    /// Reads the file that has it, and again when requests are sent later: a token may be replaced while its program
    /// runs. While the file has none, the last one is shown.
    ///
    /// # Errors
    /// [`TlsError`]; the text names the file.
    pub fn read(path: &Path) -> Result<Self, TlsError> {
        let header = ArcSwap::from_pointee(header_in(path)?);
        Ok(Self(Arc::new(Shared { header, file: Some((path.to_owned(), Mutex::new(Instant::now()))) })))
    }

    /// The token in the file that the environment variable `NOKV_TOKEN_FILE` names; `None`: it is not set.
    ///
    /// # Errors
    /// As [`Token::read`].
    pub fn of_environment() -> Result<Option<Self>, TlsError> {
        path_variable("NOKV_TOKEN_FILE", PathKind::File).map(|file| Self::read(&file)).transpose()
    }

    /// What a node shows that asks in the name of a user whom it knows by a certificate. It counts beside a node's
    /// certificate alone; nodes of earlier versions take it for a token that nobody has.
    pub fn for_user(name: &str) -> Self {
        let digits =
            name.bytes().flat_map(|byte| [byte >> 4, byte & 15]).filter_map(|it| char::from_digit(it.into(), 16));
        let text: String = FOR_USER.chars().chain(digits).collect();
        let header = HeaderValue::try_from(text).unwrap_or(HeaderValue::from_static(FOR_USER));
        Self(Arc::new(Shared { header: ArcSwap::from_pointee(header), file: None }))
    }

    /// The user whom a request is for, if its sender has shown [`Token::for_user`]. Whether it may is not looked at.
    pub fn user_in(headers: &HeaderMap) -> Option<String> {
        let digits = headers.get(AUTHORIZATION)?.to_str().ok()?.strip_prefix(FOR_USER)?.as_bytes();
        let (pairs, []) = digits.as_chunks::<2>() else { return None };
        let digit = |digit: u8| char::from(digit).to_digit(16);
        let byte = |[high, low]: &[u8; 2]| u8::try_from(digit(*high)? * 16 + digit(*low)?).ok();
        String::from_utf8(pairs.iter().map(byte).collect::<Option<_>>()?).ok()
    }

    /// What it shows now. One from a file may show something else later.
    pub fn shown(&self) -> HeaderValue {
        HeaderValue::clone(&self.0.header.load())
    }

    /// Adds it to a request.
    pub fn show(&self, headers: &mut HeaderMap) {
        self.look();
        headers.insert(AUTHORIZATION, HeaderValue::clone(&self.0.header.load()));
    }

    /// Whoever comes while another looks goes on with what there is.
    fn look(&self) {
        let Some((path, looked)) = &self.0.file else { return };
        let Some(mut looked) = looked.try_lock() else { return };
        if looked.elapsed() < LOOK {
            return;
        }
        *looked = Instant::now();
        if let Ok(header) = header_in(path) {
            self.0.header.store(Arc::new(header));
        }
    }
}

impl PartialEq for Token {
    fn eq(&self, other: &Self) -> bool {
        **self.0.header.load() == **other.0.header.load()
    }
}

impl Eq for Token {}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Token").field(&self.0.header.load()).finish()
    }
}

fn header_in(path: &Path) -> Result<HeaderValue, TlsError> {
    let text = fs::read(path).map_err(|error| TlsError::unusable(path, error))?;
    let text = String::from_utf8(text).map_err(|_| TlsError::unusable(path, BadToken))?;
    header(&text).map_err(|error| TlsError::unusable(path, error))
}

fn header(text: &str) -> Result<HeaderValue, BadToken> {
    let text = text.trim_start_matches('\u{feff}').trim();
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(BadToken);
    }
    let mut header = HeaderValue::try_from(format!("Bearer {text}")).map_err(|_| BadToken)?;
    header.set_sensitive(true);
    Ok(header)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(token: &Token) -> String {
        let mut headers = HeaderMap::new();
        token.show(&mut headers);
        headers.get(AUTHORIZATION).unwrap().to_str().unwrap().to_owned()
    }

    #[test]
    fn a_node_names_any_user() {
        let shown = |token: Token| {
            let mut headers = HeaderMap::new();
            token.show(&mut headers);
            headers
        };
        for name in ["ann", "jürgen meier", "nokv_1", "\u{10ffff}"] {
            assert_eq!(Token::user_in(&shown(Token::for_user(name))).as_deref(), Some(name));
        }
        assert_eq!(Token::user_in(&shown("616e6e".parse().unwrap())), None, "that is a token");
        for other in ["User 6", "User 6z", "User ff", "user 61", "616e6e"] {
            let headers = [(AUTHORIZATION, HeaderValue::from_static(other))].into_iter().collect();
            assert_eq!(Token::user_in(&headers), None, "{other}");
        }
    }

    #[test]
    fn a_token_is_a_word_however_it_was_saved() {
        for saved in ["nokv_1", "nokv_1\n", "\u{feff}nokv_1\r\n", "  nokv_1  "] {
            assert_eq!(shown(&saved.parse().unwrap()), "Bearer nokv_1");
        }
        for other in ["", " \n", "two words", "one\ntwo", "größe"] {
            assert!(other.parse::<Token>().is_err(), "{other:?}");
        }
        assert!(!format!("{:?}", "nokv_1".parse::<Token>().unwrap()).contains("nokv_1"));
    }

    #[test]
    fn a_file_is_followed_and_one_half_written_changes_nothing() {
        let path = std::env::temp_dir().join(format!("nokv-token-{}", std::process::id()));
        fs::write(&path, "nokv_1").unwrap();
        let token = Token::read(&path).unwrap();
        let later = |text: &str| {
            fs::write(&path, text).unwrap();
            *token.0.file.as_ref().unwrap().1.lock() -= LOOK;
            shown(&token)
        };
        assert_eq!(later(""), "Bearer nokv_1");
        assert_eq!(later("nokv_2\n"), "Bearer nokv_2");
        fs::remove_file(&path).unwrap();
        assert_eq!(shown(&token), "Bearer nokv_2");
    }
}
