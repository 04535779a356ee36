//! What a command leaves behind: an answer or a failure, each with the process's exit code.
//!
//! Exit codes are part of the interface: scripts distinguish "it failed" from "nobody knows whether it happened" by
//! them.

use std::fmt::Display;
use std::io::Write as _;
use std::process::ExitCode;

use nokv_proto::errors::{self, ErrorCode, Tagged};
use nokv_server::tso::ServeError;
use nokv_topology::ConfigError;

/// For the end of `nokv --help`.
pub(super) const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  error; the command had no effect
  2  invalid command line; nothing was attempted
  3  undetermined; a write was sent but its outcome is unknown, so read before you retry

Keys are plain text, or hex:6b6579 for arbitrary bytes. In a range, - or an omitted key means unbounded.
Durations are written as 500ms, 90s, 1h30m or 7d, and sizes as 512KiB, 64MiB or 2GiB.
Run `nokv COMMAND --help` for the options of a command.";

/// A process's exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// 0: done.
    Ok,
    /// 1: an error; nothing of what was asked has taken effect.
    Error,
    /// 2: the command line is wrong; nothing was tried.
    Usage,
    /// 3: a write was sent and its outcome could not be found out.
    Undetermined,
}

/// What a command prints on standard output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// Complete lines.
    pub text: Vec<u8>,
    /// Something worth knowing about the answer, printed on standard error; without a line end.
    pub note: Option<String>,
    /// Usually [`Exit::Ok`].
    pub exit: Exit,
}

/// Why a command did not do what it was asked; printed on standard error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// What went wrong and what to do, for people; without a line end. It may start with the tag of an error code,
    /// which is not printed.
    pub text: String,
    /// Never [`Exit::Ok`].
    pub exit: Exit,
    /// What the person should do now.
    pub advice: Option<String>,
    /// What went wrong, for programs: one word of those in the manual.
    pub reason: Option<&'static str>,
}

/// Prints a note on standard error at once.
pub(super) fn note(text: &str) {
    let _ = writeln!(std::io::stderr(), "note: {text}");
}

impl Answer {
    /// An answer after success.
    pub fn ok(text: impl Into<Vec<u8>>) -> Self {
        Answer { text: text.into(), note: None, exit: Exit::Ok }
    }

    /// The same answer with another exit code.
    pub fn with_exit(self, exit: Exit) -> Self {
        Answer { exit, ..self }
    }

    /// The same answer with one more note on standard error.
    pub fn with_note(self, note: String) -> Self {
        let earlier = self.note.map(|earlier| earlier + "\nnote: ").unwrap_or_default();
        Answer { note: Some(earlier + &note), ..self }
    }

    /// The same answer with these notes too, each on a line.
    pub(crate) fn with_notes(self, notes: impl IntoIterator<Item = impl Into<String>>) -> Self {
        notes.into_iter().map(Into::into).fold(self, Self::with_note)
    }

    /// A success that prints one JSON value on one line, with its ids and timestamps also as strings.
    pub fn json(value: &serde_json::Value) -> Self {
        Answer::ok(super::json::line(value))
    }
}

impl Failure {
    /// An error: nothing has taken effect.
    pub fn error(text: impl Into<String>) -> Self {
        Failure { text: text.into(), exit: Exit::Error, advice: None, reason: None }
    }

    /// A mistake on the command line.
    pub fn usage(text: impl Into<String>) -> Self {
        Failure { text: text.into(), exit: Exit::Usage, advice: None, reason: None }
    }

    /// A refusal by the cluster. Its JSON `reason` follows from the tag of `text` (`nokv_proto::errors`).
    pub fn refused(text: impl Into<String>) -> Self {
        let text = errors::of_placement("", &text.into());
        let reason = match errors::code_of(&text) {
            Some(ErrorCode::NotFound) => "not_found",
            Some(ErrorCode::AlreadyExists) => "exists",
            _ => "refused",
        };
        Failure { reason: Some(reason), ..Failure::error(text) }
    }

    /// `what` does not exist.
    pub(crate) fn not_found(what: impl Display) -> Self {
        Failure::refused(errors::tag(ErrorCode::NotFound, format_args!("{what} not found")))
    }

    /// `what` exists, and was to be created.
    pub(crate) fn exists(what: impl Display) -> Self {
        Failure::refused(errors::tag(ErrorCode::AlreadyExists, format_args!("{what} already exists")))
    }

    /// The same failure with advice.
    pub(crate) fn with_advice(self, advice: impl Into<String>) -> Self {
        Failure { advice: Some(advice.into()), ..self }
    }

    fn code(&self) -> Option<ErrorCode> {
        match self.exit {
            Exit::Usage => Some(ErrorCode::InvalidInput),
            Exit::Undetermined if self.reason == Some(ErrorCode::Unconfirmed.name()) => Some(ErrorCode::Unconfirmed),
            Exit::Undetermined => Some(ErrorCode::Undetermined),
            Exit::Ok | Exit::Error => {
                Tagged::parse(&self.text).map(|tagged| tagged.code).or_else(|| ErrorCode::from_name(self.reason?))
            }
        }
    }

    /// The text to print, without a line end.
    pub fn render(&self, json: bool) -> String {
        let text = errors::plain(&self.text);
        if json {
            let kind = match self.exit {
                Exit::Ok | Exit::Error => "error",
                Exit::Usage => "usage",
                Exit::Undetermined => "undetermined",
            };
            let (advice, reason, code) = (&self.advice, self.reason, self.code().map(ErrorCode::name));
            return serde_json::json!({ "error": text, "advice": advice, "kind": kind, "reason": reason, "code": code })
                .to_string();
        }
        match &self.advice {
            Some(advice) => format!("error: {text}\nadvice: {advice}"),
            None => format!("error: {text}"),
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        match exit {
            Exit::Ok => ExitCode::from(0),
            Exit::Error => ExitCode::from(1),
            Exit::Usage => ExitCode::from(2),
            Exit::Undetermined => ExitCode::from(3),
        }
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        Failure::error(error.to_string())
    }
}

impl From<ServeError> for Failure {
    fn from(error: ServeError) -> Self {
        Failure::error(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use nokv_placement::state::{KeyspaceRef, Refusal};

    use super::*;

    #[test]
    fn no_note_replaces_another() {
        let answer = Answer::ok("").with_note("a".to_owned()).with_notes(["b", "c"]);
        assert_eq!(answer.note.as_deref(), Some("a\nnote: b\nnote: c"));
    }

    #[test]
    fn programs_learn_why_placement_refuses() {
        let name = || "x".to_owned();
        for (refusal, reason) in [
            (Refusal::SnapshotNotFound(name()), "not_found"),
            (Refusal::KeyspaceNotFound(KeyspaceRef::Name(name())), "not_found"),
            (Refusal::SnapshotExists(name()), "exists"),
            (Refusal::KeyspaceExists(name()), "exists"),
            (
                Refusal::Wrong("a keyspace name must consist of 1 to 20 letters, digits, hyphens and underscores"),
                "refused",
            ),
        ] {
            let json: serde_json::Value =
                serde_json::from_str(&Failure::refused(refusal.to_string()).render(true)).unwrap();
            assert_eq!((&json["kind"], &json["reason"]), (&"error".into(), &reason.into()), "{refusal}");
        }
    }
}
