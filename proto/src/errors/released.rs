//! Compatibility with releases 0.1 and 0.2, which have no error codes and match phrases in messages instead.
//!
//! Servers build their messages from the constants here, so that those releases still understand them. The functions
//! read the messages of those releases, and are used only when no code came. They match from the start of a message,
//! so that a key or a name in it cannot change the result. No other module may branch on the wording of a message.

use super::{ErrorCode, tag, tag_too_old};

/// Start of every `UNAUTHENTICATED` message of a node.
pub const UNAUTHENTICATED: &str = "this node has to know who asks";
/// Between `user "NAME"` and the right that the user lacks.
pub const LACKS_RIGHT: &str = " has not the right to ";
/// End of the message that denies access to keys.
pub const SEE_AUTH_CHECK: &str = "; see `nokv auth check`";
/// Before the version of a read below the safe point.
pub const TIMESTAMP: &str = "timestamp ";
/// Between that version and the safe point.
pub const BELOW_SAFE_POINT: &str = " is below the safe point ";
/// Start of placement's message for an object that does not exist. Nothing may precede it, not even a tag.
pub const NOT_FOUND: &str = "there is no ";
/// End of placement's message for an object that exists. Nothing may follow it.
pub const EXISTS: &str = " already";
/// After `store ID`, when the id belongs to another data directory.
pub const OTHER_DIRECTORY: &str = " is another directory's";
/// TiKV's name for [`ErrorCode::LockLost`], which its clients look for. It takes the place of a tag.
pub const LOCK_LOST: &str = "PessimisticLockNotFound";
/// In every refusal of `nokvpb.Admin` that is worth a retry; [`try_again!`](crate::try_again) writes it.
pub const TRY_AGAIN: &str = "try again";

/// A constant text with the tag of [`ErrorCode::TryAgain`] and the phrase [`TRY_AGAIN`]: the reason, and when to retry.
#[macro_export]
macro_rules! try_again {
    ($reason:literal, $when:literal) => {
        concat!("[try_again] ", $reason, "; try again ", $when)
    };
}

/// `text` with its tag, if it is a known message.
pub(super) fn tagged(text: &str) -> Option<String> {
    if let Some((version, rest)) = number_after(TIMESTAMP, text) {
        if let Some((safe_point, _)) = number_after(BELOW_SAFE_POINT, rest) {
            return Some(tag_too_old(version, safe_point, text));
        }
        let (_, rest) = number_after(" lies ", rest)?;
        return rest.starts_with(" ms ahead of the cluster's clock").then(|| tag(ErrorCode::TimestampInFuture, text));
    }
    let is_between = |start: &str, end: &str| text.strip_prefix(start).is_some_and(|rest| rest.ends_with(end));
    let denies =
        |rest: &str| rest.starts_with(LACKS_RIGHT) || (rest.starts_with(" may not ") && rest.ends_with(SEE_AUTH_CHECK));
    let code = if text.starts_with(UNAUTHENTICATED) {
        ErrorCode::Unauthenticated
    } else if after_user(text).is_some_and(denies) {
        ErrorCode::PermissionDenied
    } else if text.starts_with(LOCK_LOST) {
        ErrorCode::LockLost
    } else if number_after("store ", text).is_some_and(|(_, rest)| rest.starts_with(OTHER_DIRECTORY)) {
        ErrorCode::StoreIdTaken
    } else if is_between("key \"", "\" exists already") {
        ErrorCode::KeyExists
    } else if is_between("the space \"", "\" was dropped; open it again to begin an empty one") {
        ErrorCode::SpaceDropped
    } else {
        return None;
    };
    Some(tag(code, text))
}

/// The code of a refusal by placement.
pub(super) fn placement_code(text: &str) -> Option<ErrorCode> {
    if text.starts_with(NOT_FOUND) {
        return Some(ErrorCode::NotFound);
    }
    text.ends_with(EXISTS).then_some(ErrorCode::AlreadyExists)
}

/// The code of a refusal by `nokvpb.Admin`. Refusals of membership changes and merges quote no keys.
pub(super) fn admin_code(text: &str) -> Option<ErrorCode> {
    let is_of_replication = number_after("the members of region ", text).is_some()
        || number_after("region ", text).is_some_and(|(_, rest)| rest.starts_with(" was not merged: "));
    (is_of_replication && text.contains(TRY_AGAIN)).then_some(ErrorCode::TryAgain)
}

/// A server's message in the usual terms, which it cannot use on the wire.
pub(super) fn reworded(code: ErrorCode, message: &str) -> Option<String> {
    match code {
        ErrorCode::NotFound => Some(format!("{} not found", message.strip_prefix(NOT_FOUND)?)),
        ErrorCode::AlreadyExists => {
            Some(format!("{} already exists", message.strip_prefix("there is a ")?.strip_suffix(EXISTS)?))
        }
        ErrorCode::Unauthenticated => {
            let (_, advice) = message.split_once(UNAUTHENTICATED)?;
            Some(advice.strip_prefix(": ").or_else(|| advice.strip_prefix(", and "))?.to_owned())
        }
        ErrorCode::PermissionDenied => reworded_denial(message),
        ErrorCode::StoreIdTaken => Some(format!(
            "{} is registered with another directory; use that data directory, or join as a new store with an empty \
             one and omit --store-id",
            message.split_once(OTHER_DIRECTORY)?.0
        )),
        _ => None,
    }
}

/// A denial that names the missing right, or that quotes an internal key.
fn reworded_denial(message: &str) -> Option<String> {
    let rest = after_user(message.get(message.find("user \"")?..)?)?;
    // With any context that precedes it.
    let user = message.strip_suffix(rest)?;
    if let Some(rest) = rest.strip_prefix(LACKS_RIGHT) {
        let (right, advice) = rest.split_at_checked(rest.find([';', ':']).unwrap_or(rest.len()))?;
        return Some(format!("{user} lacks the {right} right{advice}"));
    }
    let (action, keys) = rest.strip_prefix(" may not ")?.split_once(' ')?;
    let is_internal = keys.split_once('"')?.1.starts_with(r"\xffNK");
    is_internal.then(|| format!("{user} may not {action} this Redis database, bucket or space{SEE_AUTH_CHECK}"))
}

/// True if a connection failed because the port requires TLS. HTTP/2 carries no error code of NoKV for that.
#[must_use]
pub fn requires_tls(failure: &str) -> bool {
    failure.contains("this port requires TLS")
}

/// True if a connection failed because the port answered a TLS handshake in plaintext.
#[must_use]
pub fn lacks_tls(failure: &str) -> bool {
    failure.contains("that port does not speak TLS")
}

/// True if a TLS handshake failed because the server requires a client certificate, and the client presented none.
#[must_use]
pub fn requires_certificate(failure: &str) -> bool {
    failure.contains("received fatal alert: CertificateRequired")
}

/// True if a TLS handshake failed because the server's certificate has expired.
#[must_use]
pub fn has_expired_certificate(failure: &str) -> bool {
    failure.contains("invalid peer certificate: certificate expired")
}

/// True if a node rejects a request because the node has not found a cluster to join.
#[must_use]
pub fn awaits_init(failure: &str) -> bool {
    failure.contains("run `nokv cluster init`")
}

/// True if a store rejects a lock request because it does not support `wake_up_mode`.
#[must_use]
pub fn lacks_wake_up_mode(text: &str) -> bool {
    text == "locks are not granted in spite of a conflict; leave out wake_up_mode"
}

/// True if a store rejects a prewrite because it does not support `for_update_ts_constraints`.
#[must_use]
pub fn lacks_lock_constraints(text: &str) -> bool {
    text == "for_update_ts_constraints are not served; leave them out"
}

/// True if the description of an operator's step names `store`, for a placement that sends no `store_ids`.
#[must_use]
pub fn step_names_store(step: &str, store: u64) -> bool {
    step.split_once("store ").and_then(|(_, rest)| number_after("", rest)).is_some_and(|(named, _)| named == store)
}

/// The number that follows `prefix` at the start of `text`, and the rest.
fn number_after<'a>(prefix: &str, text: &'a str) -> Option<(u64, &'a str)> {
    let text = text.strip_prefix(prefix)?;
    let (digits, rest) = text.split_at_checked(text.bytes().take_while(u8::is_ascii_digit).count())?;
    Some((digits.parse().ok()?, rest))
}

/// What follows `user "NAME"` at the start of `text`. Quotes in the name are escaped.
fn after_user(text: &str) -> Option<&str> {
    let mut rest = text.strip_prefix("user \"")?.chars();
    loop {
        match rest.next()? {
            '"' => return Some(rest.as_str()),
            '\\' => _ = rest.next(),
            _ => {}
        }
    }
}
