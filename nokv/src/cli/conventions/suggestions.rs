//! Suggestions for an unknown command. clap compares only spellings, and therefore suggests `health` for `watch`.
//! This file first looks for a command with the same meaning, and accepts only small differences in spelling.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, CommandFactory as _};

use crate::cli::args::Cli;

/// Names from other programs, and the commands that may do the same here, separated by commas.
const SYNONYMS: [(&str, &str); 16] = [
    ("watch subscribe follow tail feed cdc", "changes"),
    ("status info", "cluster status,status,show,list"),
    ("init bootstrap", "cluster init"),
    ("settings", "cluster settings"),
    ("start server run", "serve"),
    ("set write insert", "put"),
    ("read", "get"),
    ("del rm remove delete drop", "delete,remove,drop"),
    ("ls list keys range", "scan,list"),
    ("add new", "create"),
    ("import", "load"),
    ("dump", "export"),
    ("member members node nodes stores", "store list"),
    ("ping", "health"),
    ("repl cli console sql", "shell"),
    ("transaction tx begin", "txn"),
];

/// Replaces the suggestions in an error about an unknown command. `words` begin with the name of the program.
pub(super) fn improve(mut error: clap::Error, words: &[OsString]) -> clap::Error {
    let typed = error.get(ContextKind::InvalidSubcommand).filter(|_| error.kind() == ErrorKind::InvalidSubcommand);
    let Some(typed) = typed.map(ToString::to_string) else { return error };
    let root = Cli::command();
    let before = words.iter().skip(1).take_while(|word| word.to_str() != Some(typed.as_str()));
    let parent = before.fold(&root, |parent, word| parent.find_subcommand(word).unwrap_or(parent));
    let suggested = suggest(parent, &typed.to_lowercase());
    error.remove(ContextKind::SuggestedSubcommand);
    if !suggested.is_empty() {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(suggested));
    }
    error
}

fn suggest(parent: &Command, typed: &str) -> Vec<String> {
    let exists = |path: &&str| path.split(' ').try_fold(parent, |it, name| it.find_subcommand(name)).is_some();
    let meanings = SYNONYMS.iter().filter(|(names, _)| names.split(' ').any(|name| name == typed));
    if let Some(path) = meanings.flat_map(|(_, paths)| paths.split(',')).find(exists) {
        return vec![path.to_owned()];
    }
    let names = || parent.get_subcommands().map(Command::get_name);
    let nested: Vec<_> = names().map(|name| format!("{name} {typed}")).filter(|it| exists(&it.as_str())).collect();
    if !nested.is_empty() {
        return nested;
    }
    let edits_max = if typed.len() < 6 { 1 } else { 2 };
    let is_similar = |name: &&str| name.starts_with(typed) || strsim::osa_distance(name, typed) <= edits_max;
    names().filter(is_similar).map(str::to_owned).collect()
}
