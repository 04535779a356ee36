//! Runs standard input as a script, up to the first error.
//! Each line of UTF-8 runs as soon as it arrives, so a program can wait for the response.

use std::io::{self, BufRead, Cursor, Read as _};

use nokv_client::saved_text;

use super::grammar::Grammar;
use super::session::Session;
use crate::cli::exit::Failure;

/// The limit of a line in UTF-8, and of a whole script in UTF-16.
const BYTES_MAX: u64 = 256 << 20;

pub(super) fn run(session: &mut Session) -> Result<(), Failure> {
    let (mut input, mut grammar, mut begin_line) = (as_utf_8(io::stdin().lock())?, Grammar::new(), 0);
    for number in 1_u64.. {
        if !session.is_in_transaction() {
            begin_line = number;
        }
        let Some(line) = read_line(&mut input).transpose() else { break };
        let executed = line.and_then(|line| session.execute(&line, grammar.parse(&line)));
        if executed.map_err(|failure| at_line(failure, number))?.is_break() {
            break;
        }
    }
    if session.is_in_transaction() {
        let failure = Failure::error("the script ended in a transaction, which was rolled back");
        return Err(at_line(failure.with_advice("end the transaction with `commit` or `rollback`"), begin_line));
    }
    Ok(())
}

/// The number follows the text, because the text may begin with the tag of an error code.
fn at_line(failure: Failure, number: u64) -> Failure {
    let remainder = "any transactions that the script committed before this line remain";
    let advice = failure.advice.map_or_else(|| remainder.to_owned(), |advice| format!("{advice}; {remainder}"));
    Failure { text: format!("{} (line {number})", failure.text), advice: Some(advice), ..failure }
}

/// Converts a script in UTF-16, as Windows PowerShell writes it, and passes any other input on.
fn as_utf_8(mut input: impl BufRead + 'static) -> Result<Box<dyn BufRead>, Failure> {
    if !matches!(input.fill_buf().map_err(unreadable)?, [0xff | 0xfe | 0, ..] | [_, 0, ..]) {
        return Ok(Box::new(input));
    }
    let mut bytes = Vec::new();
    check_length(input.take(BYTES_MAX + 1).read_to_end(&mut bytes))?;
    let text = saved_text(&bytes).map_err(|error| Failure::usage(format!("invalid script: {error}")))?;
    Ok(Box::new(Cursor::new(text)))
}

/// `None` at the end of the input. The line ending stays, as white space.
fn read_line(input: &mut impl BufRead) -> Result<Option<String>, Failure> {
    let mut bytes = Vec::new();
    if check_length(input.take(BYTES_MAX + 1).read_until(b'\n', &mut bytes))? == 0 {
        return Ok(None);
    }
    let line = String::from_utf8(bytes).map_err(|_| Failure::usage("invalid UTF-8; save the script as UTF-8"))?;
    // Files that were concatenated can each begin with a byte order mark.
    Ok(Some(line.trim_start_matches('\u{feff}').to_owned()))
}

fn check_length(read: io::Result<usize>) -> Result<usize, Failure> {
    let length = read.map_err(unreadable)?;
    if length as u64 > BYTES_MAX {
        return Err(Failure::usage(format!(
            "the input is longer than {BYTES_MAX} bytes; use `nokv load` for bulk data"
        )));
    }
    Ok(length)
}

fn unreadable(error: io::Error) -> Failure {
    Failure::error(format!("cannot read the script from standard input: {error}"))
}
