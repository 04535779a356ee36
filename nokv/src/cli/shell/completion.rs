//! Completes the names of statements and their flags.
//! Keys are not completed, so the Tab key never sends a request.

use clap::Command;
use rustyline::completion::Completer;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::validate::Validator;
use rustyline::{Context, Helper};

/// Has the statements as its subcommands.
pub(super) struct Completion(pub(super) Command);

impl Completion {
    /// The start of the last word of `typed`, and the words that can replace it.
    fn candidates(&self, typed: &str) -> (usize, Vec<String>) {
        let (before, word) = typed.split_at(typed.trim_end_matches(|it: char| !it.is_whitespace()).len());
        let mut names: Vec<String> = match Vec::from_iter(before.split_whitespace()).as_slice() {
            [] | ["help"] => self.0.get_subcommands().map(|statement| format!("{} ", statement.get_name())).collect(),
            [name, ..] if word.starts_with('-') => {
                let flags = self.0.find_subcommand(name).into_iter().flat_map(Command::get_arguments);
                flags
                    .filter(|flag| !flag.is_hide_set())
                    .filter_map(|it| Some(format!("--{} ", it.get_long()?)))
                    .collect()
            }
            _ => Vec::new(),
        };
        names.retain(|name| name.starts_with(word));
        names.sort();
        (before.len(), names)
    }
}

impl Completer for Completion {
    type Candidate = String;

    fn complete(&self, line: &str, cursor: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<String>)> {
        Ok(self.candidates(line.get(..cursor).unwrap_or_default()))
    }
}

impl Hinter for Completion {
    type Hint = String;
}

impl Highlighter for Completion {}

impl Validator for Completion {}

impl Helper for Completion {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::shell::grammar::Grammar;

    #[test]
    fn statements_and_their_flags_are_completed() {
        let completion = Completion(Grammar::new().statements().clone());
        for (typed, start, expected) in [
            ("co", 0, "commit count "),
            ("  ro", 2, "rollback "),
            ("help be", 5, "begin "),
            ("scan ü --pre", 8, "--prefix "),
            ("begin -", 6, "--isolation "),
            ("get k --add", 6, ""),
            ("get co", 4, ""),
            ("unknown --", 8, ""),
        ] {
            let (found_start, found) = completion.candidates(typed);
            assert_eq!((found_start, found.concat().as_str()), (start, expected), "{typed}");
        }
    }
}
