//! CSV as spreadsheets save it: an optional `sep=` line, a header, and rows.
//! The delimiter is the one with which the header has the key column.

use std::collections::BTreeSet;

use serde_json::Number;

use super::fields::{Cell, Layout, check_value_size, find, require, shown};
use super::options::parse_delimiter;
use super::rows::{Row, Rows, is_blank};
use super::text::Text;
use super::{InvalidFile, Options, Record, Result};

/// The delimiters that are recognized, the most likely first.
const DELIMITERS: [u8; 4] = *b",;\t|";

#[derive(Debug, Default)]
pub(super) struct CsvReader {
    has_begun: bool,
    /// From the options or the `sep=` line.
    delimiter: Option<u8>,
    rows: Option<Rows>,
    header: Option<Header>,
}

#[derive(Debug)]
struct Header {
    /// Empty for a column without a name, which must have no content.
    names: Vec<String>,
    /// For each column, whether it holds numbers.
    are_numbers: Vec<bool>,
    /// True if a space follows each delimiter, as in `id, name`. It is then not part of unquoted cells.
    is_spaced: bool,
    layout: Layout,
}

impl CsvReader {
    pub(super) fn next(&mut self, text: &mut Text, options: &Options) -> Result<Option<Record>> {
        self.read(text, options).map_err(|error| error.at(format_args!("line {}", text.position.line)))
    }

    fn read(&mut self, text: &mut Text, options: &Options) -> Result<Option<Record>> {
        if self.rows.is_none() {
            self.begin(text, options)?;
        }
        let Some(rows) = &mut self.rows else { return Ok(None) };
        while let Some((row, bytes)) = rows.next(text.unread(), text.is_complete())? {
            let mut record = None;
            match &self.header {
                _ if is_blank(&row) => {}
                Some(header) => record = Some(header.record(row, &rows.are_quoted, options)?),
                None => self.header = Some(Header::of(&row, &rows.are_quoted, options).map_err(with_header_advice)?),
            }
            text.advance(bytes);
            if record.is_some() {
                return Ok(record);
            }
        }
        if self.header.is_none() && text.is_complete() {
            return Err("the input is empty".into());
        }
        Ok(None)
    }

    /// Reads what precedes the header, and sets `rows` once the delimiter is known.
    fn begin(&mut self, text: &mut Text, options: &Options) -> Result<()> {
        if !self.has_begun {
            if !text.is_window_final() {
                return Ok(());
            }
            let declared = read_sep_line(text);
            (self.has_begun, self.delimiter) = (true, options.delimiter.or(declared));
        }
        while text.position.line <= options.skip && !text.unread().is_empty() {
            let line_end = text.unread().iter().position(|byte| b"\r\n".contains(byte));
            text.advance(line_end.map_or(text.unread().len(), |end| end + 1));
        }
        if !text.is_window_final() {
            return Ok(());
        }
        if !options.columns.is_empty() {
            self.header = Some(Header::of(&options.columns, &[], options)?);
        }
        self.rows = Some(Rows::new(self.delimiter.map_or_else(|| detect_delimiter(text.window(), options), Ok)?));
        Ok(())
    }
}

/// Reads Excel's first line `sep=;`, if it is there, and returns its delimiter.
fn read_sep_line(text: &mut Text) -> Option<u8> {
    let line = text.window().split(|byte| b"\r\n".contains(byte)).next()?;
    let unquoted = line.strip_prefix(b"\"").and_then(|line| line.strip_suffix(b"\"")).unwrap_or(line);
    let (name, value) = unquoted.split_at_checked(4)?;
    let delimiter = parse_delimiter(value).filter(|_| name.eq_ignore_ascii_case(b"sep="))?;
    text.advance(line.len());
    Some(delimiter)
}

fn detect_delimiter(window: &[u8], options: &Options) -> Result<u8> {
    let first_rows = DELIMITERS.map(|delimiter| (delimiter, first_row(window, delimiter).unwrap_or_default()));
    let fits = |row: &Row| {
        if !options.columns.is_empty() {
            return row.len() == options.columns.len();
        }
        let names: Vec<_> = row.iter().map(|name| name.trim()).collect();
        !matches!(find(&names, options.key.as_deref().unwrap_or("key"), "column"), Ok(None))
    };
    if options.columns.len() > 1 && first_rows.iter().filter(|(_, row)| fits(row)).count() > 1 {
        return Err("the first row fits more than one delimiter; name it with the delimiter option".into());
    }
    let best = first_rows.iter().rev().max_by_key(|(_, row)| (fits(row), row.len()));
    Ok(best.map_or(b',', |(delimiter, _)| *delimiter))
}

/// The first row that is not blank.
fn first_row(mut window: &[u8], delimiter: u8) -> Option<Row> {
    let mut rows = Rows::new(delimiter);
    loop {
        let (row, bytes) = rows.next(window, true).ok()??;
        if !is_blank(&row) {
            return Some(row);
        }
        window = window.split_at(bytes).1;
    }
}

fn with_header_advice(error: InvalidFile) -> InvalidFile {
    format!("{error}. If this line is not the header, use the skip or columns option").into()
}

impl Header {
    fn of(row: &[String], are_quoted: &[bool], options: &Options) -> Result<Self> {
        let mut names: Vec<String> = row.iter().map(|name| name.trim().to_owned()).collect();
        while names.pop_if(|name| name.is_empty()).is_some() {}
        let layout = Layout::of(&names, "column", options)?;
        let mut seen = BTreeSet::new();
        if let Some(name) = names.iter().find(|name| !name.is_empty() && !seen.insert(*name)) {
            return Err(format!("duplicate column {}", shown(name)).into());
        }
        let numbers: BTreeSet<_> =
            options.numbers.iter().map(|name| require(&names, name, "column")).collect::<Result<_>>()?;
        let has_space = |(at, name): (usize, &String)| name.starts_with(' ') && are_quoted.get(at) != Some(&true);
        let is_spaced = names.len() > 1 && row.iter().enumerate().take(names.len()).skip(1).all(has_space);
        Ok(Self { are_numbers: (0..names.len()).map(|at| numbers.contains(&at)).collect(), names, is_spaced, layout })
    }

    fn record(&self, mut row: Row, are_quoted: &[bool], options: &Options) -> Result<Record> {
        let unquoted = row.iter_mut().zip(are_quoted).skip(1).filter(|(_, is_quoted)| !**is_quoted);
        for cell in unquoted.map(|(cell, _)| cell).filter(|cell| self.is_spaced && cell.starts_with(' ')) {
            cell.remove(0);
            if cell.starts_with('"') {
                return Err("a space precedes an opening quote; remove it".into());
            }
        }
        let (cells, columns) = (row.len(), self.names.len());
        if cells < columns {
            return Err(format!("the row has only {cells} of {columns} cells").into());
        }
        let has_name = |at: usize| self.names.get(at).is_some_and(|name| !name.is_empty());
        if let Some(at) = row.iter().enumerate().position(|(at, cell)| !has_name(at) && !cell.trim().is_empty()) {
            let advice = "name the column, or quote the cells that contain the delimiter";
            return Err(format!("cell {} has no column name in the header; {advice}", at + 1).into());
        }
        let cell = |at: usize| Ok(row.get(at).cloned().map_or(Cell::Null, Cell::Text));
        self.layout.record(cell, || self.object(&row), options)
    }

    /// The row as a JSON object.
    fn object(&self, row: &[String]) -> Result<Vec<u8>> {
        // Escaping may multiply the size.
        check_value_size(self.names.iter().chain(row).map(String::len).sum())?;
        let string = |text: &str| serde_json::to_string(text).unwrap_or_default();
        let mut fields = Vec::new();
        for ((name, is_number), cell) in self.names.iter().zip(&self.are_numbers).zip(row) {
            let value = match cell.trim() {
                _ if name.is_empty() => continue,
                _ if !is_number => string(cell),
                "" => "null".to_owned(),
                number if number.parse::<Number>().is_ok() => number.to_owned(),
                other => {
                    let (other, name) = (shown(other), shown(name));
                    return Err(format!("{other} in column {name} is not a number such as 1234.5").into());
                }
            };
            fields.push(format!("{}:{value}", string(name)));
        }
        Ok(format!("{{{}}}", fields.join(",")).into_bytes())
    }
}
