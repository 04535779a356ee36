//! Error codes, and how they travel. Programs branch on a code; messages are for people and may change.
//!
//! | carrier | code |
//! | --- | --- |
//! | gRPC status | `UNAUTHENTICATED` and `PERMISSION_DENIED` are codes themselves: `of_status` |
//! | `refused` in NoKV's own responses | the field `code` beside it: [`of_placement`], [`of_admin`] |
//! | `pdpb.Error` | its type, or a tag: [`of_header`] |
//! | any other text | a tag at its start: `[snapshot_too_old version=5 safe_point=70] timestamp 5 is …` |
//!
//! The `of_*` functions turn each carrier into a tagged text, the one form that a client keeps. A tag is read only at
//! the start of a text, so that a key or a name in the message cannot pass for one: add a prefix with [`context`].
//!
//! `code.rs` has the table of codes, `released.rs` all that depends on the wording of releases without codes.

mod code;
pub mod released;

use std::borrow::Cow;
use std::fmt::Display;

pub use self::code::ErrorCode;
use crate::pdpb::{self, ErrorType};

/// The gRPC metadata key under which the gateway sends a code.
pub const METADATA_KEY: &str = "nokv-error-code";

/// `message` with the tag of `code`.
#[must_use]
pub fn tag(code: ErrorCode, message: impl Display) -> String {
    format!("[{code}] {message}")
}

/// The tagged message for a read at `version`, which is below `safe_point`.
#[must_use]
pub fn snapshot_too_old(version: u64, safe_point: u64) -> String {
    let message = format!(
        "{}{version}{}{safe_point}: older versions may have been garbage collected, or never replicated here",
        released::TIMESTAMP,
        released::BELOW_SAFE_POINT
    );
    tag_too_old(version, safe_point, &message)
}

fn tag_too_old(version: u64, safe_point: u64, message: &str) -> String {
    format!("[{} version={version} safe_point={safe_point}] {message}", ErrorCode::SnapshotTooOld)
}

/// A text that starts with a tag, in parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tagged<'a> {
    /// [`ErrorCode::Refused`] for a name that this release does not know.
    pub code: ErrorCode,
    /// The text after the tag.
    pub message: &'a str,
    /// The text between the brackets.
    tag: &'a str,
}

impl<'a> Tagged<'a> {
    /// `None` if `text` does not start with a tag.
    #[must_use]
    pub fn parse(text: &'a str) -> Option<Self> {
        let (tag, message) = text.strip_prefix('[')?.split_once("] ")?;
        let is_tag = tag.starts_with(|c: char| c.is_ascii_lowercase())
            && tag.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'=' | b' '));
        let name = tag.split(' ').next().filter(|_| is_tag)?;
        Some(Self { code: ErrorCode::from_name(name).unwrap_or(ErrorCode::Refused), message, tag })
    }

    /// The value of the argument `name=NUMBER` in the tag.
    #[must_use]
    pub fn number(&self, name: &str) -> Option<u64> {
        self.tag.split(' ').find_map(|argument| argument.strip_prefix(name)?.strip_prefix('=')?.parse().ok())
    }
}

/// `text`, with a tag added if it has none and is a known message of a release without codes.
#[must_use]
pub fn with_tag(text: &str) -> Cow<'_, str> {
    if Tagged::parse(text).is_some() {
        return text.into();
    }
    released::tagged(text).map_or(text.into(), Cow::Owned)
}

/// The code of an error text, if it has one.
#[must_use]
pub fn code_of(text: &str) -> Option<ErrorCode> {
    Tagged::parse(&with_tag(text)).map(|tagged| tagged.code)
}

/// `prefix: message`, with the tag of `text` kept at the start.
#[must_use]
pub fn context(prefix: impl Display, text: &str) -> String {
    match Tagged::parse(&with_tag(text)) {
        Some(Tagged { tag, message, .. }) => format!("[{tag}] {prefix}: {message}"),
        None => format!("{prefix}: {text}"),
    }
}

/// `text` for people: without its tag, and in the usual terms.
#[must_use]
pub fn plain(text: &str) -> Cow<'_, str> {
    let tagged = with_tag(text);
    let Some(Tagged { code, message, .. }) = Tagged::parse(&tagged) else { return text.into() };
    let message = released::reworded(code, message).unwrap_or_else(|| message.to_owned());
    match code {
        ErrorCode::Unauthenticated => format!("authentication failed: {message}").into(),
        ErrorCode::PermissionDenied => format!("permission denied: {message}").into(),
        _ => message.into(),
    }
}

/// The message of a gRPC status, tagged if the status code is an error code.
#[cfg(feature = "grpc")]
#[must_use]
pub fn of_status(status: &tonic::Status) -> String {
    match status.code() {
        tonic::Code::Unauthenticated => tag(ErrorCode::Unauthenticated, status.message()),
        tonic::Code::PermissionDenied => tag(ErrorCode::PermissionDenied, status.message()),
        _ => status.message().to_owned(),
    }
}

/// True if a job should report this failure of a call at once, because repeating the call cannot help.
#[cfg(feature = "grpc")]
#[doc(hidden)]
#[must_use]
pub fn is_permanent(status: &tonic::Status) -> bool {
    use tonic::Code::{Aborted, Cancelled, DeadlineExceeded, Internal, ResourceExhausted, Unavailable, Unknown};
    // A broken connection can appear as any of the last three.
    let code = status.code();
    !matches!(code, Unavailable | DeadlineExceeded | Aborted | ResourceExhausted | Cancelled | Unknown | Internal)
}

impl ErrorCode {
    /// True if the cause remains until somebody changes a job's arguments or credentials. A full disk does not count.
    #[doc(hidden)]
    #[must_use]
    pub const fn is_permanent(self) -> bool {
        self.is_denial() || matches!(self, Self::InvalidInput | Self::Protocol)
    }

    /// True if the cluster does not accept the caller's credentials or permissions.
    #[doc(hidden)]
    #[must_use]
    pub const fn is_denial(self) -> bool {
        matches!(self, Self::Unauthenticated | Self::CertificateRejected | Self::PermissionDenied)
    }
}

/// The fields `code` and `refused` of a response of `nokvpb.Placement`, as a tagged text.
#[must_use]
pub fn of_placement(code: &str, refused: &str) -> String {
    of_fields(code, refused, released::placement_code)
}

/// The fields `code` and `refused` of a response of `nokvpb.Admin`, as a tagged text.
#[must_use]
pub fn of_admin(code: &str, refused: &str) -> String {
    of_fields(code, refused, released::admin_code)
}

fn of_fields(code: &str, refused: &str, released: fn(&str) -> Option<ErrorCode>) -> String {
    // A code with arguments is also in the text.
    let text = if code.is_empty() { with_tag(refused) } else { refused.into() };
    if Tagged::parse(&text).is_some_and(|tagged| code.is_empty() || tagged.code.name() == code) {
        return text.into_owned();
    }
    let code = if code.is_empty() { released(refused) } else { ErrorCode::from_name(code) };
    tag(code.unwrap_or(ErrorCode::Refused), refused)
}

/// The error in the header of a `pdpb` response, as a tagged text.
#[must_use]
pub fn of_header(error: &pdpb::Error) -> String {
    let text = with_tag(&error.message);
    if Tagged::parse(&text).is_some() {
        return text.into_owned();
    }
    let code = match error.r#type() {
        ErrorType::EntryNotFound => ErrorCode::NotFound,
        ErrorType::DuplicatedEntry => ErrorCode::AlreadyExists,
        _ => released::placement_code(&text).unwrap_or(ErrorCode::Refused),
    };
    tag(code, text)
}
