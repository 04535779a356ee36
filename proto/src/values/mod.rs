//! The parsers of configuration values. Flags, environment variables, the configuration file and cluster settings share
//! them, so a value has the same meaning in every source. They are in this crate because every crate that reads such a
//! value depends on this crate.
//!
//! | kind | parser |
//! | --- | --- |
//! | path | [`path`] |
//! | address | [`host_and_port`], [`connectable_address`] |
//! | boolean | [`boolean`] |
//! | list | [`list`] |
//! | duration, size | `nokv_placement::quantity` |

mod address;
mod paths;

use std::ffi::OsString;

pub use self::address::{connectable_address, host_and_port};
pub use self::paths::{NoHome, PathKind, expand_home, path, path_variable};

/// The separator of the items of a list.
pub const LIST_SEPARATOR: char = ',';

/// The value of an environment variable, or `None` if the variable is unset or empty. A file of variables that was
/// saved on Windows leaves a carriage return, which is removed.
#[must_use]
pub fn variable(name: &str) -> Option<OsString> {
    let value = std::env::var_os(name)?;
    let trimmed = value.to_str().map(|text| OsString::from(text.trim_end_matches(['\r', '\n'])));
    Some(trimmed.unwrap_or(value)).filter(|value| !value.is_empty())
}

/// Parses a boolean, in upper or lower case.
#[must_use]
pub fn boolean(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// Splits a list into its items, and removes the white space around each item. Empty items are kept.
pub fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(LIST_SEPARATOR).map(str::trim)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_boolean_has_four_spellings_of_each_value() {
        assert_eq!(["true", "YES", "On", "1\r"].map(boolean), [Some(true); 4]);
        assert_eq!(["False", "no", " off", "0"].map(boolean), [Some(false); 4]);
        assert_eq!(["", "2", "y", "maybe"].map(boolean), [None; 4]);
    }

    #[test]
    fn the_items_of_a_list_are_trimmed() {
        assert_eq!(Vec::from_iter(list("a, b c ,,d\r\n")), ["a", "b c", "", "d"]);
    }
}
