//! Splits CSV into rows and cells with `csv_core`. That parser accepts any input, so the quotes are checked here: a
//! missing one would merge several rows into one cell without an error.

use csv_core::{ReadFieldResult, Reader, ReaderBuilder};

use super::{FIELDS_MAX, Options, RECORD_BYTES_MAX, Result};

/// The cells of a row; none for an empty line.
pub(super) type Row = Vec<String>;

#[derive(Debug)]
pub(super) struct Rows {
    parser: Reader,
    pub(super) delimiter: u8,
    has_quotes: bool,
    /// The advice in an error about quotes.
    quoting: String,
    /// Bytes of the current row that are parsed, and where its current cell begins.
    parsed: usize,
    cell_start: usize,
    cell: Vec<u8>,
    row: Row,
    /// For each cell of the latest row that has any, whether it was quoted.
    pub(super) are_quoted: Vec<bool>,
}

impl Rows {
    pub(super) fn new(delimiter: u8, options: &Options) -> Self {
        let has_quotes = options.quotes != Some(false);
        let mut parser = ReaderBuilder::new().delimiter(delimiter).quoting(has_quotes).build();
        // Its first call strips a byte-order mark, but only if that arrives in one piece.
        parser.read_field(b"\n", &mut [0]);
        let quoting = format!(
            "close each quoted cell, and write a quote inside it as two (R: qmethod=\"double\"); if quotes are \
             ordinary text in this file, set {} to off",
            options.named("quotes")
        );
        Self {
            parser,
            delimiter,
            has_quotes,
            quoting,
            parsed: 0,
            cell_start: 0,
            cell: Vec::new(),
            row: Row::new(),
            are_quoted: Vec::new(),
        }
    }

    /// The row at the start of `input`, and its length. After `None`, call it again with the same start.
    pub(super) fn next(&mut self, input: &[u8], is_complete: bool) -> Result<Option<(Row, usize)>> {
        match input.first() {
            None => return Ok(None),
            Some(b'\r' | b'\n') => return Ok(Some((Row::new(), 1))),
            Some(_) => {}
        }
        let input = input.get(..RECORD_BYTES_MAX).unwrap_or(input);
        let mut output = [0; 256];
        loop {
            let rest = input.split_at(self.parsed).1;
            if self.parsed == RECORD_BYTES_MAX {
                return Err(format!("the row is longer than {RECORD_BYTES_MAX} bytes; {}", self.quoting).into());
            }
            if rest.is_empty() && !is_complete {
                return Ok(None);
            }
            // The last row need not end with a line break.
            let (result, read, written) =
                self.parser.read_field(if rest.is_empty() { b"\n" } else { rest }, &mut output);
            self.cell.extend_from_slice(output.split_at(written).0);
            let cell_end = (self.parsed + read).saturating_sub(1);
            self.parsed = input.len().min(self.parsed + read);
            match result {
                ReadFieldResult::Field { record_end } => {
                    self.end_cell(input.get(self.cell_start..cell_end).unwrap_or_default())?;
                    if record_end {
                        self.cell_start = 0;
                        return Ok(Some((std::mem::take(&mut self.row), std::mem::take(&mut self.parsed))));
                    }
                }
                _ if rest.is_empty() => {
                    return Err(format!("the input ends inside a quoted cell; {}", self.quoting).into());
                }
                _ => {}
            }
        }
    }

    /// Adds the current cell, which the file has as `raw`, to the row.
    fn end_cell(&mut self, raw: &[u8]) -> Result<()> {
        let quoted = raw.strip_prefix(b"\"").filter(|_| self.has_quotes);
        if let Some(quoted) = quoted {
            let escaped = self.cell.iter().flat_map(|byte| std::iter::repeat_n(byte, 1 + usize::from(*byte == b'"')));
            if !escaped.chain(b"\"").eq(quoted) {
                let cell = self.row.len() + 1;
                return Err(format!("cell {cell} continues after its closing quote; {}", self.quoting).into());
            }
        }
        if self.row.len() == FIELDS_MAX {
            return Err(format!("the row has more than {FIELDS_MAX} cells").into());
        }
        self.are_quoted.truncate(self.row.len());
        self.are_quoted.push(quoted.is_some());
        self.row.push(String::from_utf8_lossy(&self.cell).into_owned());
        self.cell.clear();
        self.cell_start = self.parsed;
        Ok(())
    }
}

pub(super) fn is_blank(cells: &[String]) -> bool {
    cells.iter().all(|cell| cell.trim().is_empty())
}
