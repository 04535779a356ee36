//! Flags among and after the operations of `nokv txn`, where clap would take them for operands.
//! A word in the place of a key or a value is never a flag: `put option --json` stores `--json`.

use std::ffi::OsString;

use clap::Command;

use super::sources::find;

/// The arguments of `nokv txn`, with all flags before the operations.
pub(super) fn move_to_front(txn: &Command, words: Vec<OsString>) -> Vec<OsString> {
    let (mut flags, mut script, mut operands_left) = (Vec::new(), vec![OsString::from("--")], 0);
    let mut words = words.into_iter();
    while let Some(word) = words.next() {
        operands_left = match word.to_str().unwrap_or_default() {
            "--" => 0,
            _ if operands_left > 0 => operands_left - 1,
            "put" | "require" => 2,
            "get" | "delete" | "require-present" | "require-absent" => 1,
            flag if flag.starts_with("--") || flag == "-h" => {
                let has_value = find(txn, flag).is_some_and(|flag| flag.get_action().takes_values());
                flags.push(word);
                flags.extend(words.by_ref().take(has_value.into()));
                continue;
            }
            _ => 0,
        };
        // clap drops only the first separator.
        if word != "--" || script.len() > 1 {
            script.push(word);
        }
    }
    [flags, script].concat()
}
