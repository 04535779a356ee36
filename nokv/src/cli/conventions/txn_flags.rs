//! Flags among and after the operations of `nokv txn`, where clap would take them for operands.
//! A word in the place of a key or a value is never a flag: `--addr X put option --json` stores `--json`.

use std::ffi::OsString;

use clap::Command;

use super::sources::find;

/// The arguments of `nokv txn`, with all flags before the operations.
///
/// An operand that is spelled like a flag usually follows a missing one. It is refused if the write could then reach
/// a cluster that was not meant. `has_variable` says whether `NOKV_ADDR` names one.
pub(super) fn move_to_front(txn: &Command, words: Vec<OsString>, has_variable: bool) -> Result<Vec<OsString>, String> {
    let mut is_located = false;
    let (mut flags, mut script, mut operands_left) = (Vec::new(), vec![OsString::from("--")], 0);
    let mut words = words.into_iter();
    while let Some(word) = words.next() {
        let text = word.to_str().unwrap_or_default();
        let spelled = text.split('=').next().filter(|it| it.starts_with("--")).and_then(|name| find(txn, name));
        let locates = spelled.is_some_and(|flag| matches!(flag.get_long(), Some("addr" | "config")));
        let is_doubtful = locates || (!has_variable && (spelled.is_some() || matches!(text, "--help" | "-h")));
        operands_left = match text {
            "--" => 0,
            _ if operands_left > 0 && is_doubtful && !is_located => {
                return Err(format!(
                    "a key or value is missing before {text:?}; to use that as one, put --addr before the operations"
                ));
            }
            _ if operands_left > 0 => operands_left - 1,
            "put" | "require" => 2,
            "get" | "delete" | "require-present" | "require-absent" => 1,
            flag if flag.starts_with("--") || flag == "-h" => {
                let has_value = find(txn, flag).is_some_and(|flag| flag.get_action().takes_values());
                is_located |= locates;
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
    Ok([flags, script].concat())
}
