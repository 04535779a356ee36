//! What all commands have in common. It is applied to the whole tree of commands, so that a new flag needs no code.
//! `nokv/tests/command_line/` walks the tree and fails if a flag breaks a convention.
//!
//! | file | what |
//! | --- | --- |
//! | `units.rs` | durations and sizes |
//! | `paths.rs` | paths |
//! | `sources.rs`, `config_file.rs` | a server's flags from variables and from a TOML file |
//! | `txn_flags.rs` | flags after the operations of `nokv txn` |
//! | `suggestions.rs` | what is suggested for an unknown command |
//! | `help.rs` | the groups of `--help` |

mod config_file;
mod help;
mod paths;
mod sources;
mod suggestions;
mod txn_flags;
mod units;

use std::ffi::{OsStr, OsString};

use clap::builder::ValueParser;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgMatches, Command, CommandFactory as _};

pub(crate) use self::paths::parse_location;
use self::sources::Settings;
pub(crate) use self::units::{parse_duration, parse_timeout};
use super::args::Cli;

/// The commands that read their flags from variables and a file too.
const SERVERS: [&str; 2] = ["serve", "gateway"];
/// The name of the value that [`parse_alone`] returns.
const ALONE: &str = "value";

/// The definition of the command line.
pub fn command() -> Command {
    apply_to(Cli::command(), None)
}

/// Applies the conventions to the commands of `root`, or to `only` one of them, which saves time at every start.
fn apply_to(root: Command, only: Option<String>) -> Command {
    help::group_commands(root.mut_subcommands(|command| match command.get_name() {
        name if only.as_ref().is_some_and(|only| only != name) => command,
        name if SERVERS.contains(&name) => apply(sources::declare(command)),
        _ => apply(command),
    }))
}

fn apply(command: Command) -> Command {
    let is_node = command.get_name() == "serve";
    command.mut_subcommands(apply).mut_args(|arg| {
        let takes_values = arg.get_action().takes_values();
        help::group_flag(paths::accept(units::accept(arg.allow_negative_numbers(takes_values))), is_node)
    })
}

/// Parses a command line, which begins with the name of the program. Servers also take flags from `variables`.
///
/// # Errors
/// The command line is invalid, or asks for help or the version.
pub fn parse(mut words: Vec<OsString>, variables: &[(OsString, OsString)]) -> Result<ArgMatches, clap::Error> {
    let root = Cli::command();
    let name = words.get(1).and_then(|name| root.find_subcommand(name)).map(|it| it.get_name().to_owned());
    let root = apply_to(root, name);
    let Some(named) = words.get(1).and_then(|name| root.find_subcommand(name)).cloned() else {
        return root.try_get_matches_from(&words).map_err(|error| suggestions::improve(error, &words));
    };
    let invalid = |text: String| clap::Error::raw(ErrorKind::InvalidValue, text + "\n");
    let mut settings = Settings::new();
    if named.get_name() == "txn" {
        let arguments = words.split_off(2);
        let has_variable = variables.iter().any(|(name, value)| name == "NOKV_ADDR" && !value.is_empty());
        words.extend(txn_flags::move_to_front(&named, arguments, has_variable).map_err(invalid)?);
    } else if SERVERS.contains(&named.get_name()) {
        settings = sources::read(&named, words.get(1..).unwrap_or_default(), variables).map_err(invalid)?;
        for setting in settings.values() {
            words.splice(2..2, setting.words().map_err(invalid)?);
        }
    }
    let matches = root.try_get_matches_from(&words);
    matches
        .map_err(|error| suggestions::improve(with_origins(error, &settings), &words))
        .inspect(paths::note_literal_tildes)
}

/// Says where the flags in a conflict come from, since the user does not see them on the command line.
fn with_origins(mut error: clap::Error, settings: &Settings<'_>) -> clap::Error {
    let flags = [ContextKind::InvalidArg, ContextKind::PriorArg].map(|kind| error.get(kind).map(ToString::to_string));
    let names = flags.iter().flatten().flat_map(|it| it.split([' ', ','])).filter_map(|word| word.strip_prefix("--"));
    let tips: Vec<_> =
        names.filter_map(|name| Some(format!("--{name} is set by {}", settings.get(name)?.origin).into())).collect();
    if error.kind() == ErrorKind::ArgumentConflict && !tips.is_empty() {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
    }
    error
}

/// Runs a flag's parser on one value. clap offers that only through a command.
fn parse_alone(parser: &ValueParser, value: &OsStr) -> Result<ArgMatches, clap::Error> {
    let command = Command::new(ALONE).no_binary_name(true).arg(Arg::new(ALONE).value_parser(parser.clone()));
    command.try_get_matches_from([OsStr::new("--"), value])
}
