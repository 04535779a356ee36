//! The rights by which a request is checked, and the keys that were looked at meanwhile: the audit log has them for
//! roles that ask for it.

use std::cell::RefCell;
use std::ops::Deref;

use nokv_access::Rights;

/// Keys of one request that the audit log names; it says how many more there were.
const KEYS_MAX: usize = 100;

/// The rights that a request is checked against, and the keys checked so far, for the audit log.
pub(in crate::service) struct LookedAt<'a> {
    rights: &'a Rights,
    /// Texts of keys and ranges, and the number of those that are left out; `None` if nobody wants to know.
    keys: Option<RefCell<(Vec<String>, usize)>>,
}

impl<'a> LookedAt<'a> {
    /// Remembers keys if the user's reads and writes belong into the audit log.
    pub(super) fn new(rights: &'a Rights) -> Self {
        Self { rights, keys: rights.audits_data().then(RefCell::default) }
    }

    /// Remembers a key or a range, each once.
    pub(super) fn add(&self, text: impl FnOnce() -> String) {
        let Some(keys) = &self.keys else { return };
        let (keys, more) = &mut *keys.borrow_mut();
        if keys.len() >= KEYS_MAX {
            *more += 1;
            return;
        }
        let text = text();
        if !keys.contains(&text) {
            keys.push(text);
        }
    }

    /// What was looked at.
    pub(super) fn into_keys(self) -> Vec<String> {
        let (mut keys, more) = self.keys.map(RefCell::into_inner).unwrap_or_default();
        if more > 0 {
            keys.push(format!("and {more} more"));
        }
        keys
    }
}

impl Deref for LookedAt<'_> {
    type Target = Rights;

    fn deref(&self) -> &Rights {
        self.rights
    }
}
