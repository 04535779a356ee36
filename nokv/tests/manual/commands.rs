//! Every `nokv` command and flag that the manual shows exists. Values of flags and arguments are not checked.
//! The check itself is tested on a page that has mistakes on purpose.

use clap::{Arg, Command};

use super::{files_below, page, pages};

/// Flags of Celery, redis-cli, Helm, Docker, MySQL's client and the simulator.
const OF_OTHER_PROGRAMS: [&str; 8] =
    ["without-gossip", "without-mingle", "cacert", "atomic", "set", "memory", "host", "scenarios"];

/// The inline code of a page, and the commands in its code blocks. Inline code in a command's output counts too.
fn code(page: &str) -> Vec<String> {
    let page = page.replace("\\\n", "");
    let mut found = Vec::new();
    let mut language: Option<&str> = None;
    for line in page.lines() {
        if let Some(name) = line.trim_start().strip_prefix("```") {
            language = if language.is_none() { Some(name) } else { None };
        } else if language == Some("sh") {
            found.push(line.to_owned());
        } else if let Some(command) = line.strip_prefix("$ ") {
            found.push(command.to_owned());
        } else {
            found.extend(line.split('`').skip(1).step_by(2).map(str::to_owned));
        }
    }
    found
}

/// The words after `nokv`, if a simple shell command runs it: directly, or by `docker exec` or `kubectl exec`.
fn arguments(command: &str) -> Option<Vec<&str>> {
    let mut words = command.split_whitespace();
    let before: Vec<&str> = words.by_ref().take_while(|word| *word != "nokv").collect();
    let is_run = before.contains(&"exec") || before.iter().all(|word| *word == "sudo" || word.contains('='));
    let after: Vec<&str> = words.take_while(|word| !word.starts_with(['<', '>', '#']) && *word != "2>").collect();
    (is_run && !after.is_empty()).then_some(after)
}

/// True for a word that could be a command, unlike `ID`, `…` or `0.4.0`.
fn is_name(word: &str) -> bool {
    !word.starts_with('-') && word.chars().all(|it| it.is_ascii_lowercase() || it == '-')
}

fn flag_of<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    let is_named =
        |arg: &&Arg| arg.get_long() == Some(name) || arg.get_all_aliases().is_some_and(|all| all.contains(&name));
    command.get_arguments().find(is_named)
}

/// The first word that is neither a command nor a flag at its place.
fn unknown_word<'a>(root: &Command, words: &[&'a str]) -> Option<&'a str> {
    let (mut command, mut expects_value) = (root, false);
    for &word in words {
        // What follows `--` is an argument, except that `nokv txn` separates its operations with it.
        if word == "--" && command.get_name() != "txn" {
            return None;
        }
        if let Some(flag) = word.strip_prefix("--").filter(|flag| !flag.is_empty()) {
            let name = flag.split_once('=').map_or(flag, |(name, _)| name);
            let Some(known) = flag_of(command, name) else { return Some(word) };
            expects_value = known.get_action().takes_values() && !flag.contains('=');
        } else if expects_value {
            expects_value = false;
        } else if let Some(inner) = command.find_subcommand(word) {
            command = inner;
        } else if is_name(word) && command.get_positionals().next().is_none() {
            return Some(word);
        } else if command.has_subcommands() {
            // A placeholder for the command: the flags after it are unknown.
            return None;
        }
    }
    None
}

fn program() -> Command {
    let mut root = nokv::cli::command();
    root.build();
    root
}

/// For each `nokv` command of a page, its unknown word if it has one.
fn check(root: &Command, page: &str) -> Vec<Option<String>> {
    let mut results = Vec::new();
    for line in code(page) {
        for words in line.split(['|', '&', ';', '(', ')']).filter_map(arguments) {
            results.push(unknown_word(root, &words).map(|word| format!("{word} in `nokv {}`", words.join(" "))));
        }
    }
    results
}

#[test]
fn every_command_and_flag_in_the_manual_exists() {
    let root = program();
    let (mut count, mut unknown) = (0, Vec::new());
    for (name, text) in pages() {
        let results = check(&root, &text);
        count += results.len();
        unknown.extend(results.into_iter().flatten().map(|it| format!("{name}: {it}")));
    }
    assert!(unknown.is_empty(), "unknown commands and flags:\n{}", unknown.join("\n"));
    assert!(count > 300, "only {count} commands were found");
}

fn any_command_has(command: &Command, flag: &str) -> bool {
    flag_of(command, flag).is_some() || command.get_subcommands().any(|inner| any_command_has(inner, flag))
}

/// The flags that a page names without a command, and that neither a command nor a script has.
fn unknown_lone_flags(root: &Command, scripts: &[(String, String)], page: &str) -> Vec<String> {
    let ends_word = |it: char| !it.is_ascii_alphanumeric() && it != '-';
    let is_known = |flag: &str| {
        flag.ends_with(['*', '-'])
            || any_command_has(root, flag)
            || OF_OTHER_PROGRAMS.contains(&flag)
            || scripts.iter().any(|(_, text)| text.split(ends_word).any(|it| it.strip_prefix("--") == Some(flag)))
    };
    let name = |code: &str| code.strip_prefix("--")?.split([' ', '=']).next().map(str::to_owned);
    code(page).iter().filter_map(|it| name(it)).filter(|flag| !flag.is_empty() && !is_known(flag)).collect()
}

#[test]
fn every_flag_that_is_named_without_a_command_exists() {
    let (root, scripts) = (program(), [".sh", ".py"].map(|ending| files_below("scripts", ending)).concat());
    let pages = pages().into_iter().chain([("CHANGELOG.md".to_owned(), page("../CHANGELOG.md"))]);
    let unknown = pages.map(|(name, text)| (name, unknown_lone_flags(&root, &scripts, &text)));
    assert_eq!(Vec::from_iter(unknown.filter(|(_, flags)| !flags.is_empty())), []);
    assert_eq!(unknown_lone_flags(&root, &scripts, "`--take-over`, `--long`, `--take-ove ID`"), ["take-ove"]);
}

#[test]
fn a_wrong_command_and_a_wrong_flag_are_found() {
    let page = [
        "Run `nokv cluster upgrade finish`, not `nokv upgrade finish` or `nokv cluster finish`.",
        "See `nokv COMMAND --help`.",
        "```sh",
        "cargo install --git URL nokv --locked",
        "NOKV_CORES=2 nokv serve --workdir data \\",
        "  --no-such-flag",
        "```",
        "```console",
        "$ echo a | nokv db check --dir data && kubectl exec db-0 -- nokv get a --workdir=data",
        "nokv prints this",
        "```",
    ];
    let unknown: Vec<String> = check(&program(), &page.join("\n")).into_iter().flatten().collect();
    let expected = [
        "upgrade in `nokv upgrade finish`",
        "finish in `nokv cluster finish`",
        "--no-such-flag in `nokv serve --workdir data --no-such-flag`",
        "--workdir=data in `nokv get a --workdir=data`",
    ];
    assert_eq!(unknown, expected);
}
