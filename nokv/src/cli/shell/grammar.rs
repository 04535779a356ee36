//! Parses a line into a statement.
//! The data statements are the commands of the command line, and words are split as in the scripts of `nokv txn`.

use clap::error::{ContextKind, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args as _, Command, FromArgMatches as _, Subcommand};
use nokv_client::Isolation;

use crate::cli::connect::ConnectArgs;
use crate::cli::conventions;
use crate::cli::data::txn_script::split_words;
use crate::cli::exit::{Failure, note};

const DATA_COMMANDS: [&str; 5] = ["get", "scan", "count", "put", "delete"];

const HELP: &str = "\
Statements:
{subcommands}

Write a key or value that contains spaces as \"a b\", and arbitrary bytes as hex:6b6579. # starts a comment.
Outside a transaction, each statement commits by itself. Type `help STATEMENT` for the arguments of a statement.";

#[derive(Debug, Subcommand)]
pub(super) enum Control {
    /// Begin a transaction
    Begin {
        /// Isolation level: read-committed, snapshot or serializable
        #[arg(long, value_name = "LEVEL", default_value_t)]
        isolation: Isolation,
    },
    /// Commit the transaction
    Commit,
    /// Discard the writes of the transaction
    Rollback,
    /// Leave the shell, and roll back an open transaction
    #[command(visible_alias = "quit")]
    Exit,
}

#[derive(Debug)]
pub(super) enum Statement {
    /// A blank line or a comment.
    Empty,
    Help(String),
    Control(Control),
    /// One of [`DATA_COMMANDS`], in the form in which the command line has it.
    Data(ArgMatches),
}

pub(super) struct Grammar {
    root: Command,
    /// The flags that only `nokv shell` itself accepts.
    connection_flags: Vec<Arg>,
}

impl Grammar {
    pub(super) fn new() -> Self {
        let connect = ConnectArgs::augment_args(Command::new("connect"));
        let connection_flags = Vec::from_iter(connect.get_arguments().filter(|flag| flag.get_id() != "json").cloned());
        let program = conventions::command();
        let data = DATA_COMMANDS.iter().filter_map(|name| program.find_subcommand(name).cloned()).map(|command| {
            let hidden =
                connection_flags.iter().fold(command, |it, flag| it.mut_arg(flag.get_id(), |it| it.hide(true)));
            hidden.mut_group("NodesArgs", |group| group.required(false))
        });
        // With a help flag, `put KEY -h` would succeed in a transaction without writing.
        let root = Command::new("").no_binary_name(true).subcommand_required(true).disable_help_flag(true);
        let root = Control::augment_subcommands(root.subcommands(data)).help_template(HELP);
        let mut root = root.mut_subcommands(|statement| statement.display_order(0));
        root.build();
        Grammar { root, connection_flags }
    }

    pub(super) fn statements(&self) -> &Command {
        &self.root
    }

    pub(super) fn parse(&mut self, line: &str) -> Result<Statement, Failure> {
        let (mut words, is_ambiguous) = split_words(line).map_err(Failure::usage)?;
        let Some(first) = words.first_mut() else { return Ok(Statement::Empty) };
        *first = first.trim_end_matches(';').to_ascii_lowercase();
        let name = &first.clone();
        if self.root.find_subcommand(name).is_none() {
            let names = Vec::from_iter(self.root.get_subcommands().map(Command::get_name)).join(", ");
            return Err(Failure::usage(format!("unknown statement {name:?}")).with_advice(format!("use {names}")));
        }
        if is_ambiguous {
            let failure = Failure::usage("a word that begins with # may be data or a comment");
            return Err(failure.with_advice("put the data in double quotes, or a space after the # of a comment"));
        }
        if words.iter().any(|word| word.starts_with('\'')) {
            note("single quotes are part of a key or value; use double quotes around text that contains spaces");
        }
        if words.last().is_some_and(|word| word.ends_with(';')) && line.trim_end().ends_with(';') {
            note("the final semicolon is part of the argument; statements need no semicolon");
        }
        let invalid = |error: clap::Error| invalid(&error).with_advice(format!("see `help {name}`"));
        let matches = match self.root.try_get_matches_from_mut(&words) {
            Err(error) if error.kind() == ErrorKind::DisplayHelp => return Ok(Statement::Help(error.to_string())),
            parsed => parsed.map_err(invalid)?,
        };
        match matches.subcommand() {
            Some((name, arguments)) if DATA_COMMANDS.contains(&name) => self.check(arguments)?,
            _ => return Control::from_arg_matches(&matches).map(Statement::Control).map_err(invalid),
        }
        Ok(Statement::Data(matches))
    }

    /// Rejects the arguments that a command accepts and a statement does not.
    fn check(&self, arguments: &ArgMatches) -> Result<(), Failure> {
        if let Some(flag) = self.connection_flags.iter().find(|flag| is_given(arguments, flag)) {
            let failure =
                Failure::usage(format!("--{} applies to the whole shell", flag.get_long().unwrap_or_default()));
            return Err(failure.with_advice("specify it when you start `nokv shell`"));
        }
        if arguments.try_get_raw("value_file").ok().flatten().is_some_and(|mut files| files.any(|file| file == "-")) {
            return Err(Failure::usage("standard input contains the statements; specify a file for --value-file"));
        }
        Ok(())
    }
}

/// True if the line is meant to begin a transaction, whether or not the line is valid.
pub(super) fn means_begin(line: &str) -> bool {
    let line = line.trim_start().to_ascii_lowercase();
    ["begin", "start", "multi"].iter().any(|word| line.starts_with(word))
}

fn is_given(arguments: &ArgMatches, flag: &Arg) -> bool {
    arguments.value_source(flag.get_id().as_str()) == Some(ValueSource::CommandLine)
}

/// The first paragraph of the error and its tips, on one line.
fn invalid(error: &clap::Error) -> Failure {
    let text = error.to_string();
    let cause = text.trim_start_matches("error: ").lines().take_while(|line| !line.is_empty()).map(str::trim);
    let mut parts = vec![Vec::from_iter(cause).join(" ")];
    parts.extend(error.get(ContextKind::SuggestedArg).map(|flag| format!("did you mean {flag}?")));
    parts.extend(error.get(ContextKind::Suggested).map(ToString::to_string));
    Failure::usage(parts.join("; "))
}
