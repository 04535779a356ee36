//! Reads statements from a terminal, with line editing.
//! An error is printed, and the shell continues.

use std::io::{self, Write as _};

use rustyline::error::ReadlineError;
use rustyline::history::DefaultHistory;
use rustyline::{Behavior, CompletionType, Config, Editor};

use super::completion::Completion;
use super::grammar::Grammar;
use super::history::{HistoryFile, LINES_MAX};
use super::session::Session;
use crate::cli::exit::{Failure, note};

pub(super) fn run(session: &mut Session, uses_history_file: bool) -> Result<(), Failure> {
    session.check_cluster()?;
    let mut grammar = Grammar::new();
    let mut editor = editor(&grammar).map_err(terminal_failure)?;
    let mut history = uses_history_file.then(|| HistoryFile::open(editor.history_mut())).flatten();
    let _ = writeln!(io::stderr(), "Type `help` for the statements, and `exit` or Ctrl+D to leave.");
    'input: loop {
        let text = match editor.readline(session.prompt()) {
            Ok(text) => text,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => break,
            Err(error) => return Err(terminal_failure(error)),
        };
        // Pasted text can have several lines, and stops at its first error as a script does.
        let mut lines = text.lines().filter(|line| !line.trim().is_empty());
        while let Some(line) = lines.next() {
            let parsed = grammar.parse(line);
            editor.add_history_entry(line).map_err(terminal_failure)?;
            if let Ok(statement) = &parsed {
                history = history.and_then(|file| file.append(line, statement));
            }
            match session.execute(line, parsed) {
                Ok(flow) if flow.is_break() => break 'input,
                Ok(_) => {}
                Err(failure) => {
                    let _ = writeln!(io::stderr(), "{}", failure.render(session.prints_json()));
                    if lines.next().is_some() {
                        note(&format!("the pasted lines after {line:?} were not run"));
                    }
                    break;
                }
            }
        }
    }
    if session.is_in_transaction() {
        note("the open transaction was rolled back");
    }
    Ok(())
}

fn editor(grammar: &Grammar) -> rustyline::Result<Editor<Completion, DefaultHistory>> {
    // The prompt stays on the terminal if standard output is redirected.
    let config = Config::builder().behavior(Behavior::PreferTerm).completion_type(CompletionType::List);
    let mut editor = Editor::with_config(config.max_history_size(LINES_MAX)?.build())?;
    editor.set_helper(Some(Completion(grammar.statements().clone())));
    Ok(editor)
}

fn terminal_failure(error: ReadlineError) -> Failure {
    Failure::error(format!("cannot read from the terminal: {error}"))
}
