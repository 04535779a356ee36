//! Keys as the dashboard shows them: in the form that commands accept, and redacted like the log.
//! Every key in a response passes through this file.

use nokv_engine::{as_key, for_log};
use nokv_topology::KeyText;

/// A key, or its beginning. `None` is the open end of a range.
pub(super) fn shown(key: &[u8], is_truncated: bool) -> Option<String> {
    let rest = if is_truncated { "…" } else { "" };
    (!key.is_empty()).then(|| redacted(&format!("{}{rest}", KeyText::from_bytes(key))))
}

/// A key that is text already.
pub(super) fn redacted(key: &str) -> String {
    for_log(&as_key(key.to_owned())).into_owned()
}
