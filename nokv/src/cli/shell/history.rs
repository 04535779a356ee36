//! The history file, which only its owner can read.
//! The file never contains a value, because a value may be a secret.

use std::path::PathBuf;

use rustyline::Config;
use rustyline::history::{FileHistory, History as _};

use super::grammar::Statement;
use crate::cli::exit::note;

pub(super) const LINES_MAX: usize = 1_000;
const FILE_NAME: &str = ".nokv_history";

pub(super) struct HistoryFile {
    path: PathBuf,
    /// Separate from the editor's history, which has all lines of the session.
    saved: FileHistory,
}

impl HistoryFile {
    /// Loads the file into the editor's history. `None` if there is no file to use.
    pub(super) fn open(of_editor: &mut FileHistory) -> Option<Self> {
        let path = std::env::home_dir()?.join(FILE_NAME);
        // Saving changes the permissions, which must not happen to /dev/null behind a symbolic link.
        if path.exists() && !path.is_file() {
            return None;
        }
        let config = Config::builder().history_ignore_space(true).max_history_size(LINES_MAX).ok()?.build();
        let mut file = HistoryFile { path, saved: FileHistory::with_config(&config) };
        if !file.path.exists() {
            return Some(file);
        }
        let loaded = of_editor.load(&file.path).and_then(|()| file.saved.load(&file.path));
        file.unless_failed(loaded)
    }

    /// Saves a valid line, unless it has a value or begins with a space. `None` if the file cannot be written.
    pub(super) fn append(mut self, line: &str, statement: &Statement) -> Option<Self> {
        match statement {
            Statement::Empty => Some(self),
            Statement::Data(matches) if matches.subcommand_name() == Some("put") => Some(self),
            _ => {
                let appended = self.saved.add(line).and_then(|_| self.saved.append(&self.path));
                self.unless_failed(appended)
            }
        }
    }

    fn unless_failed(self, outcome: rustyline::Result<()>) -> Option<Self> {
        let Err(error) = outcome else { return Some(self) };
        note(&format!("the history is not saved: {}: {error}", self.path.display()));
        None
    }
}
