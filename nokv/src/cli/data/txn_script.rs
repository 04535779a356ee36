//! The little language of `nokv txn`: `put KEY VALUE`, `delete KEY`, `get KEY` and conditions, one after another.
//!
//! As arguments the operations are separated by `--`; on standard input each has a line, `#` begins a comment, and
//! words with blanks stand in double quotes (`\"` and `\\` inside them).

use nokv_topology::{KeyText, KeyTextError, ValueText};

use crate::cli::exit::note;

/// One step of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Set a key at commit.
    Put(Vec<u8>, Vec<u8>),
    /// Remove a key at commit.
    Delete(Vec<u8>),
    /// Read a key, own writes included.
    Get(Vec<u8>),
    /// End without writing unless a key is as expected, own writes included.
    Require(Vec<u8>, Expected),
}

/// What a condition expects of its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Expected {
    Value(Vec<u8>),
    Present,
    Absent,
}

impl Expected {
    /// What is wrong with a key that has `found`, if anything.
    pub(super) fn violation(&self, found: Option<&[u8]>) -> Option<&'static str> {
        match (self, found) {
            (Self::Value(_) | Self::Present, None) => Some("does not exist"),
            (Self::Value(value), Some(found)) if value != found => Some("has another value"),
            (Self::Absent, Some(_)) => Some("exists"),
            _ => None,
        }
    }
}

/// What is wrong with a script; nothing of it was done.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{place}: {problem}")]
pub(crate) struct ScriptError {
    /// "operation 2" or "line 7".
    place: String,
    problem: String,
}

/// The steps given as arguments, separated by `--`.
pub(crate) fn from_arguments(arguments: &[String]) -> Result<Vec<Step>, ScriptError> {
    let operations = arguments.split(|word| word == "--").filter(|words| !words.is_empty());
    let steps = operations.enumerate().map(|(n, words)| {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        step(&words).map_err(|problem| ScriptError { place: format!("operation {}", n + 1), problem })
    });
    steps.collect()
}

/// The steps given as lines.
pub(crate) fn from_lines(text: &str) -> Result<Vec<Step>, ScriptError> {
    let mut steps = Vec::new();
    for (n, line) in text.lines().enumerate() {
        let at = |problem| ScriptError { place: format!("line {}", n + 1), problem };
        let (words, is_ambiguous) = split_words(line).map_err(at)?;
        // Scripts for earlier releases may have such comments, so the line is not rejected.
        if is_ambiguous {
            note(&format!("line {}: the text from # on is a comment; put data with # in double quotes", n + 1));
        }
        if !words.is_empty() {
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            steps.push(step(&words).map_err(at)?);
        }
    }
    Ok(steps)
}

fn step(words: &[&str]) -> Result<Step, String> {
    let message = |error: KeyTextError| error.to_string();
    let key = |text: &str| text.parse::<KeyText>().and_then(KeyText::into_key).map_err(message);
    let bytes = |text: &str| text.parse::<ValueText>().map(ValueText::into_bytes).map_err(message);
    match words {
        ["put", name, value] => Ok(Step::Put(key(name)?, bytes(value)?)),
        ["delete", name] => Ok(Step::Delete(key(name)?)),
        ["get", name] => Ok(Step::Get(key(name)?)),
        ["require", name, value] => Ok(Step::Require(key(name)?, Expected::Value(bytes(value)?))),
        ["require-present", name] => Ok(Step::Require(key(name)?, Expected::Present)),
        ["require-absent", name] => Ok(Step::Require(key(name)?, Expected::Absent)),
        ["require" | "require-present" | "require-absent", ..] => Err(format!(
            "wrong number of arguments for {:?}; expected require KEY VALUE, require-present KEY or require-absent KEY",
            words.join(" ")
        )),
        ["put" | "delete" | "get", ..] => Err(format!(
            "wrong number of arguments for {:?}; expected put KEY VALUE, delete KEY or get KEY",
            words.join(" ")
        )),
        _ => Err(format!(
            "unknown operation {:?}; expected put, delete, get, require, require-present or require-absent",
            words.join(" ")
        )),
    }
}

/// The words of a line, and whether they are followed by a comment that may be meant as data, such as `#42`.
pub(crate) fn split_words(line: &str) -> Result<(Vec<String>, bool), String> {
    let mut words = Vec::new();
    let mut rest = line.trim_start();
    while !rest.is_empty() && !rest.starts_with('#') {
        let (word, behind) = match rest.strip_prefix('"') {
            Some(quoted) => quoted_word(quoted)?,
            None => {
                let (word, behind) = rest.split_at(rest.find(char::is_whitespace).unwrap_or(rest.len()));
                (word.to_string(), behind)
            }
        };
        if !behind.is_empty() && !behind.starts_with(char::is_whitespace) {
            return Err(format!("missing space before {behind:?}"));
        }
        words.push(word);
        rest = behind.trim_start();
        check_line_end(behind.strip_suffix(rest).unwrap_or_default(), rest)?;
    }
    check_line_end(rest.trim_end(), rest)?;
    let is_ambiguous = !words.is_empty() && rest.chars().nth(1).is_some_and(|it| !it.is_whitespace());
    Ok((words, is_ambiguous))
}

/// Rejects a carriage return in `skipped` white space or comment if the line continues. The `rest` is another line.
fn check_line_end(skipped: &str, rest: &str) -> Result<(), String> {
    if skipped.contains('\r') && !rest.is_empty() {
        return Err("a line ends with only a carriage return; save the script with LF or CRLF line endings".into());
    }
    Ok(())
}

/// The word up to the closing quote, and what is behind that.
fn quoted_word(text: &str) -> Result<(String, &str), String> {
    let mut word = String::new();
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match c {
            '"' => return Ok((word, chars.as_str())),
            '\\' => match chars.next() {
                Some(escaped @ ('"' | '\\')) => word.push(escaped),
                _ => return Err("inside quotes, \\ can only escape \" or \\; write bytes as hex:…".into()),
            },
            other => word.push(other),
        }
    }
    Err("missing closing quote".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(text: &str) -> Result<Vec<Step>, String> {
        let words: Vec<String> = text.split(' ').map(str::to_string).collect();
        from_arguments(&words).map_err(|error| error.to_string())
    }

    #[test]
    fn a_carriage_return_hides_no_line() {
        for line in ["# seed\rput a 1\r", "put a 1 # debit\rput b 2", "delete a\rdelete b"] {
            assert!(split_words(line).unwrap_err().contains("carriage return"), "{line:?}");
        }
        for (line, value) in [("put a 1\r\n", "1"), ("put a 1 # debit\r\n", "1"), ("put a \"1\r2\"", "1\r2")] {
            assert_eq!(split_words(line).unwrap().0, ["put", "a", value]);
        }
    }

    fn put(key: &str, value: &str) -> Step {
        Step::Put(key.into(), value.into())
    }

    #[test]
    fn operations_as_arguments() {
        let steps = [put("a", "1"), put("z", "2"), Step::Delete(b"b".to_vec()), Step::Get(b"\xff".to_vec())];
        assert_eq!(arguments("put a 1 -- put z 2 -- delete b -- get hex:ff").unwrap(), steps);
        assert_eq!(arguments("-- put a 1 --").unwrap(), [put("a", "1")]);
        assert_eq!(from_arguments(&[]).unwrap(), []);
        let blanks = ["put", "a b", ""].map(String::from);
        assert_eq!(from_arguments(&blanks).unwrap(), [put("a b", "")]);
    }

    #[test]
    fn operations_as_lines() {
        let text = "# a transfer\nput alice 90\n\n  put \"bob \\\"b\\\" \\\\\" \"\"  # to bob\r\ndelete hex:00\n";
        let steps = [put("alice", "90"), put("bob \"b\" \\", ""), Step::Delete(vec![0])];
        assert_eq!(from_lines(text).unwrap(), steps);
        assert_eq!(from_lines(" \n# nothing\n").unwrap(), []);
    }

    #[test]
    fn mistakes_name_their_place() {
        for (script, expected) in [
            ("put a 1 -- put b", "operation 2: wrong number of arguments for \"put b\""),
            ("put a b c", "operation 1: wrong number of arguments for \"put a b c\""),
            ("inc a", "operation 1: unknown operation \"inc a\""),
            ("get -", "operation 1: the key must not be empty"),
            ("put a hex:0", "operation 1: \"hex:0\" has an odd number"),
        ] {
            let error = arguments(script).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
        for (script, expected) in [
            ("\nput a \"1", "line 2: missing closing quote"),
            ("put \"a\"b 1", "line 1: missing space before \"b 1\""),
            ("put a \"\\n\"", "line 1: inside quotes"),
        ] {
            let error = from_lines(script).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
