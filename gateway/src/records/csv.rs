//! CSV as spreadsheets save it: an optional `sep=` line, a header, and rows.
//! The delimiter is the one with which the header has the key column.

use std::collections::BTreeSet;

use super::escaped;
use super::fields::{Cell, Layout, check_value_size, find, require, shown};
use super::numbers::{altered_id, as_json, is_ambiguous};
use super::options::parse_delimiter;
use super::rows::{Row, Rows, is_blank};
use super::text::Text;
use super::{FileEntry, InvalidFile, Options, Result};

/// The delimiters that are recognized, the most likely first.
const DELIMITERS: [u8; 4] = *b",;\t|";
/// The name of a first column that has none, where pandas and R write the labels of the rows.
const LABELS: &str = "index";

#[derive(Debug, Default)]
pub(super) struct CsvReader {
    has_begun: bool,
    /// From the options or the `sep=` line.
    delimiter: Option<u8>,
    rows: Option<Rows>,
    header: Option<Header>,
    /// The first number whose point may have been a thousands separator, the first key that looks altered, and the
    /// first row that repeats the header.
    doubts: [Option<String>; 3],
}

#[derive(Debug)]
struct Header {
    /// The cells as the file or the options have them.
    cells: Row,
    /// True if the file is a CSV export, whose cells are escaped.
    is_export: bool,
    /// Empty for a column without a name, which must have no content unless the value option ignores it.
    names: Vec<String>,
    /// True if the file gives the first column no name.
    has_labels: bool,
    /// For each column, whether it holds numbers.
    are_numbers: Vec<bool>,
    /// True if a space follows each delimiter, as in `id, name`. It is then not part of unquoted cells.
    is_spaced: bool,
    layout: Layout,
}

impl CsvReader {
    pub(super) fn next(&mut self, text: &mut Text, options: &Options) -> Result<Option<FileEntry>> {
        self.read(text, options).map_err(|error| error.at(format_args!("line {}", text.position.line)))
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        self.doubts.iter().flatten().cloned().collect()
    }

    fn read(&mut self, text: &mut Text, options: &Options) -> Result<Option<FileEntry>> {
        if self.rows.is_none() {
            self.begin(text, options)?;
        }
        let Some(rows) = &mut self.rows else { return Ok(None) };
        while let Some((row, bytes)) = rows.next(text.unread(), text.is_complete())? {
            let mut record = None;
            match &self.header {
                _ if is_blank(&row) => {}
                // An export escapes the keys that look like its header, so the row cannot be data.
                Some(header) if header.is_export && header.is_repeated_by(&row) => {}
                Some(header) if !header.is_export && row.iter().any(|cell| cell == escaped::VALUE) => {
                    let advice = format!("load the export by itself, without {}", options.named("columns"));
                    return Err(format!("the row is the header of a CSV export; {advice}").into());
                }
                Some(header) if begins_with_mark(&row, &rows.are_quoted) && !header.is_repeated_by(&row) => {
                    return Err("the row begins with a byte-order mark; load concatenated files one by one".into());
                }
                Some(header) => {
                    header.check_quotes(&row, rows.delimiter, options)?;
                    let with_line = |doubt| format!("line {}: {doubt}", text.position.line);
                    if let [number @ None, _, _] = &mut self.doubts {
                        *number = header.check_points(&row, rows.delimiter, options)?.map(with_line);
                    }
                    if let [_, key @ None, _] = &mut self.doubts {
                        *key = header.doubtful_key(&row, &rows.are_quoted).map(with_line);
                    }
                    if let [_, _, repeated @ None] = &mut self.doubts {
                        *repeated = header.doubtful_row(&row, options).map(with_line);
                    }
                    record = Some(header.record(row, &rows.are_quoted, options)?);
                }
                None if escaped::is_header(&row) => self.header = Some(Header::of_export(row, options)?),
                None => {
                    let header = Header::of(&row, &rows.are_quoted, options);
                    self.header = Some(header.map_err(|error| with_header_advice(&error, options))?);
                }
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
        let delimiter = self.delimiter.map_or_else(|| detect_delimiter(text.window(), options), Ok)?;
        self.rows = Some(Rows::new(delimiter, options));
        Ok(())
    }
}

/// True if the row is the beginning of another file. The mark would become a part of the first cell.
fn begins_with_mark(row: &[String], are_quoted: &[bool]) -> bool {
    row.first().is_some_and(|cell| cell.starts_with('\u{feff}')) && are_quoted.first() != Some(&true)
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
    let first_rows = DELIMITERS.map(|delimiter| (delimiter, first_row(window, delimiter, options).unwrap_or_default()));
    let fits = |row: &Row| {
        if !options.columns.is_empty() {
            return row.len() == options.columns.len();
        }
        let names: Vec<_> = row.iter().map(|name| name.trim()).collect();
        !matches!(find(&names, options.key.as_deref().unwrap_or("key"), "column"), Ok(None))
    };
    if options.columns.len() > 1 && first_rows.iter().filter(|(_, row)| fits(row)).count() > 1 {
        let option = options.named("delimiter");
        return Err(format!("the first row fits more than one delimiter; name it with {option}").into());
    }
    // R's `write.table` puts spaces between quoted names, which is invalid with any other delimiter.
    if first_rows.iter().all(|(_, row)| row.is_empty()) && first_row(window, b' ', options).is_some_and(|it| fits(&it))
    {
        return Ok(b' ');
    }
    let best = first_rows.iter().rev().max_by_key(|(_, row)| (fits(row), row.len()));
    Ok(best.map_or(b',', |(delimiter, _)| *delimiter))
}

/// The first row that is not blank.
fn first_row(mut window: &[u8], delimiter: u8, options: &Options) -> Option<Row> {
    let mut rows = Rows::new(delimiter, options);
    loop {
        let (row, bytes) = rows.next(window, true).ok()??;
        if !is_blank(&row) {
            return Some(row);
        }
        window = window.split_at(bytes).1;
    }
}

fn not_a_number(cell: &str, column: &str, options: &Options) -> InvalidFile {
    let advice = match ['.', ','].into_iter().any(|mark| as_json(cell, Some(mark)).is_some()) {
        true => format!("set {} to the file's decimal mark, point or comma", options.named("decimal")),
        false => format!("correct it, or omit the column from {}", options.named("numbers")),
    };
    let (cell, column, mark) = (shown(cell), shown(column), options.decimal_mark.unwrap_or('.'));
    format!("{cell} in column {column} is not a number such as 1234{mark}5; {advice}").into()
}

fn with_header_advice(error: &InvalidFile, options: &Options) -> InvalidFile {
    let (skip, columns) = (options.named("skip"), options.named("columns"));
    format!("{error}. If this line is not the header, use {skip} or {columns}").into()
}

/// True if `cell` is the column name `name`. A byte-order mark in the middle of the input hides the opening quote.
fn is_name(cell: &str, name: &str) -> bool {
    let cell = cell.strip_prefix('\u{feff}').map_or(cell, |rest| rest.trim_matches('"'));
    name.trim().eq_ignore_ascii_case(cell.trim())
}

/// The row is not skipped, because it may be data: `key,value` is a valid pair.
fn repeated_header(options: &Options) -> String {
    let advice =
        format!("if the row is not data, delete its key, and remove the line or use {}", options.named("skip"));
    format!("the row repeats the header, and is stored as a record; {advice}")
}

impl Header {
    fn of(row: &[String], are_quoted: &[bool], options: &Options) -> Result<Self> {
        let mut names: Vec<String> = row.iter().map(|name| name.trim().to_owned()).collect();
        while names.pop_if(|name| name.is_empty()).is_some() {}
        let has_labels = names.first().is_some_and(String::is_empty);
        if has_labels && (options.key.is_some() || options.value.is_some()) {
            let mut name = LABELS.to_owned();
            while names.iter().any(|other| other.eq_ignore_ascii_case(&name)) {
                name.insert(0, '_');
            }
            names.splice(..1, [name]);
        }
        let layout = Layout::of(&names, "column", options)?;
        let mut seen = BTreeSet::new();
        if let Some(name) = names.iter().find(|name| !name.is_empty() && !seen.insert(*name)) {
            return Err(format!("duplicate column {}", shown(name)).into());
        }
        let numbers: BTreeSet<_> =
            options.numbers.iter().map(|name| require(&names, name, "column")).collect::<Result<_>>()?;
        let has_space = |(at, name): (usize, &String)| name.starts_with(' ') && are_quoted.get(at) != Some(&true);
        let is_spaced = names.len() > 1 && row.iter().enumerate().take(names.len()).skip(1).all(has_space);
        let are_numbers = (0..names.len()).map(|at| numbers.contains(&at)).collect();
        Ok(Self { cells: row.to_vec(), is_export: false, names, has_labels, are_numbers, is_spaced, layout })
    }

    fn of_export(row: Row, options: &Options) -> Result<Self> {
        let given = [("key", &options.key), ("value", &options.value)];
        if let Some((name, _)) = given.iter().find(|(_, column)| column.is_some()) {
            return Err(format!("{} does not apply to a CSV export: omit it", options.named(name)).into());
        }
        let header = Self::of(&escaped::field_names(&row)?, &[], options)?;
        Ok(Self { cells: row, is_export: true, ..header })
    }

    /// True if `row` is the header again, as in concatenated files.
    fn is_repeated_by(&self, row: &[String]) -> bool {
        row.len() >= self.names.len() && self.cells.iter().zip(row).all(|(name, cell)| is_name(cell, name))
    }

    /// The warning for a row that looks like the header of a concatenated file. The row may still be data.
    fn doubtful_row(&self, row: &[String], options: &Options) -> Option<String> {
        let is_in_row = |name: &String| row.iter().any(|cell| is_name(cell, name));
        if self.is_repeated_by(row) {
            return Some(repeated_header(options));
        }
        self.cells.iter().all(is_in_row).then(|| {
            "the row repeats the header in another order, so the rows after it may be stored under wrong keys and \
             fields; load concatenated files one by one"
                .to_owned()
        })
    }

    /// Refuses a quoted cell that may be whole rows between two stray quotes: many programs that write tabs or bars
    /// quote nothing.
    fn check_quotes(&self, row: &[String], delimiter: u8, options: &Options) -> Result<()> {
        if options.quotes.is_some() || b",; ".contains(&delimiter) {
            return Ok(());
        }
        let has_rows = |cell: &String| {
            cell.contains(['\r', '\n']) && cell.split(char::from(delimiter)).count() >= self.names.len()
        };
        let Some(at) = row.iter().position(has_rows) else { return Ok(()) };
        let quotes = options.named("quotes");
        let advice = format!("set {quotes} to off if quotes are ordinary text, or to on if this is one cell");
        Err(format!("cell {} begins with a quote, and seems to contain further rows; {advice}", at + 1).into())
    }

    /// Looks for a number such as 1.200. Spreadsheets write semicolons where that means 1200, commas where it does not,
    /// and tabs in both places: the result is an error, nothing, or a warning.
    fn check_points(&self, row: &[String], delimiter: u8, options: &Options) -> Result<Option<String>> {
        if options.decimal_mark.is_some() || delimiter == b',' {
            return Ok(None);
        }
        let mut cells = row.iter().zip(&self.names).zip(&self.are_numbers);
        let found = cells.find(|((cell, _), is_number)| **is_number && is_ambiguous(cell.trim()));
        let Some(((cell, name), _)) = found else { return Ok(None) };
        let doubt = format!(
            "{} in column {} may have a decimal point or a thousands separator; set {} to point or comma",
            shown(cell),
            shown(name),
            options.named("decimal")
        );
        if delimiter == b';' { Err(doubt.into()) } else { Ok(Some(format!("{doubt} (point was assumed)"))) }
    }

    fn doubtful_key(&self, row: &[String], are_quoted: &[bool]) -> Option<String> {
        let at = self.layout.key().filter(|at| are_quoted.get(*at) == Some(&false))?;
        altered_id(row.get(at)?)
    }

    /// Refuses a cell that would be lost for want of a column name. Row numbers beside pairs are no loss.
    fn check_named(&self, at: usize, cell: &str, options: &Options) -> Result<()> {
        let advice = match self.names.get(at) {
            Some(name) if !name.is_empty() || options.value.is_some() => return Ok(()),
            _ if cell.is_empty() || (at == 0 && cell.parse::<u64>().is_ok()) => return Ok(()),
            Some(_) => format!("name the column, or choose one column with {}", options.named("value")),
            None => "name the column, or quote the cells that contain the delimiter (R's write.table needs \
                 row.names=FALSE or col.names=NA)"
                .to_owned(),
        };
        Err(format!("cell {} has no column name in the header; {advice}", at + 1).into())
    }

    fn record(&self, mut row: Row, are_quoted: &[bool], options: &Options) -> Result<FileEntry> {
        let unquoted = row.iter_mut().zip(are_quoted).skip(1).filter(|(_, is_quoted)| !**is_quoted);
        for cell in unquoted.map(|(cell, _)| cell).filter(|cell| self.is_spaced && cell.starts_with(' ')) {
            cell.remove(0);
            if cell.starts_with('"') && options.quotes != Some(false) {
                return Err("a space precedes an opening quote; remove it".into());
            }
        }
        let (cells, columns) = (row.len(), self.names.len());
        if self.is_export && cells == 1 {
            let causes = "the export was interrupted, or a spreadsheet did not split the file at commas";
            return Err(format!("the row has only 1 of {columns} cells: {causes}").into());
        }
        if cells < columns {
            return Err(format!("the row has only {cells} of {columns} cells").into());
        }
        row.iter().enumerate().try_for_each(|(at, cell)| self.check_named(at, cell.trim(), options))?;
        let cell = |at: usize| match row.get(at) {
            None => Ok(Cell::Null),
            Some(cell) if self.is_export => escaped::unescape(cell).map(Cell::Bytes),
            Some(cell) => Ok(Cell::Text(cell.clone())),
        };
        self.layout.record(cell, || self.object(&row, options), options)
    }

    /// The row as a JSON object.
    fn object(&self, row: &[String], options: &Options) -> Result<Vec<u8>> {
        // Escaping may multiply the size.
        check_value_size(self.names.iter().chain(row).map(String::len).sum())?;
        let string = |text: &str| serde_json::to_string(text).unwrap_or_default();
        let mut fields = Vec::new();
        for (at, ((name, is_number), cell)) in self.names.iter().zip(&self.are_numbers).zip(row).enumerate() {
            let value = match cell.trim() {
                "" if name.is_empty() || (at == 0 && self.has_labels) => continue,
                _ if !is_number => string(cell),
                cell => as_json(cell, options.decimal_mark).ok_or_else(|| not_a_number(cell, name, options))?,
            };
            fields.push(format!("{}:{value}", string(name)));
        }
        Ok(format!("{{{}}}", fields.join(",")).into_bytes())
    }
}
