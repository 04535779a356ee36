//! Keys in texts for people: in errors, logs, and what is said when a process panics.
//!
//! Keys may say much about who uses a store. Whoever does not want them in logs says so once, for the whole process
//! ([`KeysInTexts::set`]). From then on every text has them between marks (`‹ ›`), by which [`for_log`] finds and
//! removes them where a log is written. The text itself stays whole, for whoever has asked about the key.

use std::borrow::Cow;
use std::fmt;
use std::sync::atomic::{AtomicU8, Ordering};

/// What stands around a key. No key has them within: its bytes beyond ASCII are shown as numbers.
const OPENS: char = '‹';
const CLOSES: char = '›';
/// What a log has in the place of a key.
const REMOVED: &str = "?";

static MODE: AtomicU8 = AtomicU8::new(0);

/// How the texts of this process, and its logs, have keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeysInTexts {
    /// As they are.
    #[default]
    Shown,
    /// Between marks, also in logs.
    Marked,
    /// Between marks in texts, and not at all in logs.
    Removed,
}

impl KeysInTexts {
    /// Counts from now on, for the whole process.
    pub fn set(self) {
        MODE.store(self as u8, Ordering::Relaxed);
    }

    /// What counts now.
    #[must_use]
    pub fn now() -> Self {
        match MODE.load(Ordering::Relaxed) {
            0 => Self::Shown,
            1 => Self::Marked,
            _ => Self::Removed,
        }
    }
}

/// A key, or another fragment of one such as a region's bound, as every text has to show it.
#[derive(Clone, Copy)]
pub struct ShownKey<'a>(&'a [u8]);

impl<'a> ShownKey<'a> {
    /// Shows these bytes.
    #[must_use]
    pub fn new(key: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        Self(key.as_ref())
    }

    /// The beginning of a key that may be shown. An entry of an index has a field of a value after the index's id, and
    /// values are never shown. The crate `nokv_spaces` defines that layout, and tests this function.
    #[doc(hidden)]
    #[must_use]
    pub fn visible(self) -> &'a [u8] {
        let length = match self.0.strip_prefix(b"\xffNK") {
            Some([4, ..]) => 16,
            // In an account's range, as a user key and as an encoded key.
            Some([5, _, _, _, _, 4, ..] | [5, _, _, _, _, 0xff, 4, ..]) => 21,
            _ => return self.0,
        };
        self.0.get(..length).unwrap_or(self.0)
    }
}

impl fmt::Display for ShownKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let visible = self.visible();
        let (key, rest) = (visible.escape_ascii(), if visible.len() < self.0.len() { "..." } else { "" });
        match KeysInTexts::now() {
            KeysInTexts::Shown => write!(f, "{key}{rest}"),
            _ => write!(f, "{OPENS}{key}{rest}{CLOSES}"),
        }
    }
}

impl fmt::Debug for ShownKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{self}\"")
    }
}

/// A text in which keys stand that nothing marks, such as a whole message: it counts as one key.
#[must_use]
pub fn as_key(text: String) -> String {
    if KeysInTexts::now() == KeysInTexts::Shown { text } else { format!("{OPENS}{}{CLOSES}", without_marks(&text)) }
}

/// The text as this process's logs may have it.
#[must_use]
pub fn for_log(text: &str) -> Cow<'_, str> {
    if KeysInTexts::now() == KeysInTexts::Removed { without_keys(text) } else { Cow::Borrowed(text) }
}

/// The text without the marks that this process, or another, has put around keys.
#[must_use]
pub fn without_marks(text: &str) -> Cow<'_, str> {
    if text.contains([OPENS, CLOSES]) { Cow::Owned(text.replace([OPENS, CLOSES], "")) } else { Cow::Borrowed(text) }
}

/// The text without the keys that are marked in it.
#[must_use]
pub fn without_keys(text: &str) -> Cow<'_, str> {
    if !text.contains(OPENS) {
        return Cow::Borrowed(text);
    }
    let mut kept = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, key)) = rest.split_once(OPENS) {
        kept.push_str(before);
        kept.push_str(REMOVED);
        // A text that was cut off may end within a key.
        rest = key.split_once(CLOSES).map_or("", |(_, behind)| behind);
    }
    kept.push_str(rest);
    Cow::Owned(kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The only test that changes the mode: others run beside it, and must not look at keys.
    #[test]
    fn keys_are_marked_in_texts_and_removed_from_logs() {
        let key = "a›b\n".as_bytes();
        let text = || format!("key {:?} is locked, {} too", ShownKey::new(key), ShownKey::new("c"));
        let shown = r#"key "a\xe2\x80\xbab\n" is locked, c too"#;
        assert_eq!(text(), shown);
        assert_eq!(for_log(&text()), shown);
        KeysInTexts::Marked.set();
        let marked = r#"key "‹a\xe2\x80\xbab\n›" is locked, ‹c› too"#;
        assert_eq!((text().as_str(), &*for_log(&text())), (marked, marked));
        assert_eq!(without_marks(marked), shown);
        assert_eq!(as_key(format!("Lock {{ key: {} }}", ShownKey::new("c"))), "‹Lock { key: c }›");
        KeysInTexts::Removed.set();
        assert_eq!(text(), marked, "whoever has asked sees the key");
        assert_eq!(for_log(&text()), r#"key "?" is locked, ? too"#);
        KeysInTexts::Shown.set();
    }

    #[test]
    fn nothing_of_a_key_is_left_however_the_text_was_cut() {
        for (text, left) in [("", ""), ("no key", "no key"), ("a ‹b", "a ?"), ("‹a›‹b›c›", "??c›"), ("‹›", "?")]
        {
            assert_eq!(without_keys(text), left);
        }
    }
}
