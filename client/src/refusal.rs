//! Error codes, and refusals that a program can act on. [`Error::Refused`] keeps the code as a tag at the start of its
//! reason (`nokv_proto::errors`).

use bytes::Bytes;
use nokv_percolator::{ShownKey, Timestamp, without_marks};
use nokv_proto::errors::{self, ErrorCode, Tagged};

use crate::error::{AbortReason, Error};
use crate::rpc::foreign_text::{CertificateAlert, certificate_alert};

/// What stands for an address where this client itself refuses.
pub(crate) const THIS_CLIENT: &str = "this client";

/// Reason of a refusal, where a program has a choice: see [`Error::refusal`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// What was there at that moment may have been removed. Read at a later one; before it comes to that, a named
    /// snapshot keeps all that a moment had ([`crate::Client::create_snapshot`]).
    #[error("{}", errors::plain(&errors::snapshot_too_old(.version.0, .safe_point.0)))]
    SnapshotTooOld {
        /// The moment asked for.
        version: Timestamp,
        /// The oldest that can be read.
        safe_point: Timestamp,
    },
    /// The cluster does not let this user do so. Ask an administrator for a role, or present a valid token.
    #[error("{}", errors::plain(.reason))]
    NotPermitted {
        /// The reason, as in [`Error::Refused`].
        reason: String,
    },
    /// The space was dropped. Open one of this name again ([`crate::Client::space`]): it begins empty.
    #[error("the space \"{name}\" was dropped; open it again to begin an empty one")]
    SpaceDropped {
        /// Its name.
        name: String,
    },
    /// The key to insert is there. Nothing was written.
    #[error("key {:?} already exists", ShownKey::new(.key))]
    AlreadyExists {
        /// The key.
        key: Bytes,
    },
}

impl Refusal {
    /// True if no valid token or certificate was presented. Present another.
    #[must_use]
    pub fn is_unidentified(&self) -> bool {
        self.code() == ErrorCode::Unauthenticated
    }

    /// The stable code of this refusal.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::SnapshotTooOld { .. } => ErrorCode::SnapshotTooOld,
            Self::NotPermitted { reason } => match errors::code_of(reason) {
                Some(ErrorCode::Unauthenticated) => ErrorCode::Unauthenticated,
                _ => ErrorCode::PermissionDenied,
            },
            Self::SpaceDropped { .. } => ErrorCode::SpaceDropped,
            Self::AlreadyExists { .. } => ErrorCode::KeyExists,
        }
    }

    /// The refusal whose code is in `reason`.
    fn parse(reason: &str) -> Option<Self> {
        let reason = &*without_marks(reason);
        let text = errors::with_tag(reason);
        let tagged = Tagged::parse(&text)?;
        let timestamp = |name| tagged.number(name).map(Timestamp);
        // A key or a name is the only quoted part of its message.
        let quoted = || Some(tagged.message.split_once('"')?.1.rsplit_once('"')?.0);
        Some(match tagged.code {
            ErrorCode::SnapshotTooOld => {
                Self::SnapshotTooOld { version: timestamp("version")?, safe_point: timestamp("safe_point")? }
            }
            ErrorCode::Unauthenticated | ErrorCode::PermissionDenied => {
                Self::NotPermitted { reason: reason.to_owned() }
            }
            ErrorCode::SpaceDropped => Self::SpaceDropped { name: quoted()?.to_owned() },
            ErrorCode::KeyExists => Self::AlreadyExists { key: unescape(quoted()?)? },
            _ => return None,
        })
    }
}

/// The tagged reason, if a connection failed because no node will accept this client's credentials, or because
/// its addresses belong to different clusters.
///
/// The layers between the connection and the caller each put a prefix before `failure`, so this looks at all of it.
/// It must not be given a text that may contain a key.
pub(crate) fn rejected_credentials(failure: &str) -> Option<String> {
    for code in [ErrorCode::Unauthenticated, ErrorCode::ClusterMismatch] {
        if let Some((before, after)) = failure.split_once(&errors::tag(code, "")) {
            return Some(errors::tag(code, format_args!("{before}{after}")));
        }
    }
    let advice = match certificate_alert(failure)? {
        CertificateAlert::Expired => "this client's certificate has expired, or is not valid yet: make a new one",
        CertificateAlert::Revoked => "this client's certificate was revoked: make a new one",
        CertificateAlert::NameNotAllowed => {
            "the nodes do not serve the name in this client's certificate (--cert-allowed-cn)"
        }
        CertificateAlert::Other => return None,
    };
    Some(errors::tag(ErrorCode::CertificateRejected, format_args!("{advice} ({failure})")))
}

impl Error {
    /// The stable code of this error. Branch on it rather than on the message, which may change.
    ///
    /// ```
    /// # use nokv_client::{Error, ErrorCode};
    /// # fn example(error: Error) {
    /// if error.code() == ErrorCode::PermissionDenied {
    ///     println!("ask an administrator for a role");
    /// }
    /// # }
    /// ```
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Error::InvalidInput(_) => ErrorCode::InvalidInput,
            Error::Aborted { reason: AbortReason::Refused(reason) | AbortReason::RolledBack(reason), .. } => {
                errors::code_of(reason).filter(|code| *code != ErrorCode::Refused).unwrap_or(ErrorCode::Aborted)
            }
            Error::Aborted { .. } => ErrorCode::Aborted,
            Error::Undetermined { .. } if self.unconfirmed_commit().is_some() => ErrorCode::Unconfirmed,
            Error::Undetermined { .. } => ErrorCode::Undetermined,
            Error::Unavailable { .. } => ErrorCode::Unavailable,
            Error::Locked { .. } => ErrorCode::Locked,
            Error::Refused { reason, .. } => errors::code_of(reason).unwrap_or(ErrorCode::Refused),
            Error::Protocol(_) => ErrorCode::Protocol,
        }
    }

    /// The reason as a value, if it is one that a program can act on. Of a transaction that was aborted because it took
    /// too long, too.
    ///
    /// ```
    /// # use nokv_client::{Error, Refusal};
    /// # fn example(error: Error) {
    /// if let Some(Refusal::SnapshotTooOld { safe_point, .. }) = error.refusal() {
    ///     println!("nothing older than {safe_point} can be read");
    /// }
    /// # }
    /// ```
    pub fn refusal(&self) -> Option<Refusal> {
        match self {
            Error::Refused { reason, .. } => Refusal::parse(reason),
            Error::Aborted { reason: AbortReason::Refused(reason) | AbortReason::RolledBack(reason), .. } => {
                Refusal::parse(reason)
            }
            _ => None,
        }
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        let code = refusal.code();
        let reason = match refusal {
            Refusal::SnapshotTooOld { version, safe_point } => errors::snapshot_too_old(version.0, safe_point.0),
            Refusal::NotPermitted { reason } if errors::code_of(&reason) == Some(code) => reason,
            refusal => errors::tag(code, refusal),
        };
        Error::Refused { address: THIS_CLIENT.to_owned(), reason }
    }
}

/// The bytes that `escape_ascii` shows as `text`.
fn unescape(text: &str) -> Option<Bytes> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        let byte = match byte {
            b'\\' => match rest.next()? {
                b't' => b'\t',
                b'r' => b'\r',
                b'n' => b'\n',
                b'x' => {
                    let mut digit = || char::from(rest.next()?).to_digit(16);
                    u8::try_from(digit()? * 16 + digit()?).ok()?
                }
                other => other,
            },
            byte => byte,
        };
        bytes.push(byte);
    }
    Some(bytes.into())
}

#[cfg(test)]
mod tests {
    use nokv_percolator::KeyError;

    use super::*;

    #[test]
    fn refusals_are_read_from_their_own_texts_and_the_servers() {
        let (version, safe_point) = (Timestamp(5), Timestamp(70));
        let too_old = Refusal::SnapshotTooOld { version, safe_point };
        let servers = KeyError::BelowSafePoint { ts: version, safe_point }.to_string();
        for reason in [servers.clone(), too_old.to_string()] {
            let error = Error::Refused { address: "store".to_owned(), reason };
            assert_eq!(error.refusal(), Some(too_old.clone()), "{error}");
        }
        let ended = rejected_credentials("store 1: cannot connect: received fatal alert: CertificateExpired").unwrap();
        assert!(ended.starts_with("[certificate_rejected] this client's certificate has expired"), "{ended}");
        assert!(
            rejected_credentials("placement: [unauthenticated] blah")
                .is_some_and(|it| it == "[unauthenticated] placement: blah")
        );
        // The node will know the new authority in a moment, or the connection broke for another reason.
        assert!(
            ["received fatal alert: UnknownCA", "connection reset"]
                .iter()
                .all(|text| rejected_credentials(text).is_none())
        );
        let aborted = Error::Aborted { start_ts: version, reason: AbortReason::Refused(servers) };
        assert_eq!(aborted.refusal(), Some(too_old));
        for key in [&b"apple"[..], b"\"a\" \\n\t\r\n\x00\xff'", b""] {
            let exists = Refusal::AlreadyExists { key: Bytes::copy_from_slice(key) };
            assert_eq!(Error::from(exists.clone()).refusal(), Some(exists));
        }
        for name in ["sessions", "a \"b\" was dropped", ""] {
            let dropped = Refusal::SpaceDropped { name: name.to_owned() };
            assert_eq!(Error::from(dropped.clone()).refusal(), Some(dropped));
        }
        for reason in
            ["user \"bob\" may not read \"b1\"; see `nokv auth check`", "this node has to know who asks: show"]
        {
            let error = Error::Refused { address: "store".to_owned(), reason: reason.to_owned() };
            let refusal = error.refusal().unwrap();
            assert_eq!(refusal.is_unidentified(), reason.starts_with("this node"));
            assert_eq!(refusal, Refusal::NotPermitted { reason: reason.to_owned() });
        }
        let too_old = Refusal::SnapshotTooOld { version, safe_point };
        for (reason, refusal) in [
            ("[snapshot_too_old version=5 safe_point=70] blah", too_old),
            ("[key_exists] blah \"a\" blah", Refusal::AlreadyExists { key: "a".into() }),
            ("key \"a\" exists already", Refusal::AlreadyExists { key: "a".into() }),
            ("[space_dropped] blah \"a\" blah", Refusal::SpaceDropped { name: "a".to_owned() }),
            ("[unauthenticated] blah", Refusal::NotPermitted { reason: "[unauthenticated] blah".to_owned() }),
        ] {
            let error = Error::Refused { address: "store".to_owned(), reason: reason.to_owned() };
            assert_eq!((error.code(), error.refusal()), (refusal.code(), Some(refusal)));
        }
        for other in ["disk full", "timestamp x is below the safe point y", "key \"\\x0\" exists already"] {
            let error = Error::Refused { address: "store".to_owned(), reason: other.to_owned() };
            assert_eq!(error.refusal(), None, "{other}");
        }
    }
}
