//! Random tables are written in a random format, dialect and encoding, cut into random chunks, and must read back
//! equal. One with a bad record must yield the records before it and name its line. The writers share no code with the
//! reader.

use std::time::Duration;

use encoding_rs::WINDOWS_1252;
use fastrand::Rng;
use serde_json::to_string;

use super::tests::read;
use super::{Options, Record};

const SEEDS: u64 = 3_000;
/// What cells are made of. All but the last three are in Windows-1252.
const PIECES: [&str; 25] = [
    "a", "007", "1.5", " ", ",", ";", "\t", "|", "\"", "\"\"", "\n", "\r", "\r\n", "\\", "{", "}", "[", "]", "null",
    "sep=;", "ö", "€", "表", "🍎", "\u{feff}",
];

/// Planted bugs: the writer and the reader disagree.
#[derive(Clone, Copy, PartialEq)]
enum Bug {
    None,
    LineBreaksUnquoted,
    EncodingNotNamed,
}

struct Model {
    random: Rng,
    bug: Bug,
    is_western: bool,
    line_end: &'static str,
    text: String,
    /// The line on which each row begins.
    lines: Vec<usize>,
    options: Options,
}

impl Model {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.usize(..choices.len())]
    }

    fn cell(&mut self) -> String {
        let pieces = &PIECES[..PIECES.len() - if self.is_western { 3 } else { 0 }];
        // Some files are longer than the window from which the delimiter is recognized.
        let times = if self.random.u32(..1_000) == 0 { 9_000 } else { 1 };
        (0..self.random.usize(..5)).map(|_| self.pick(pieces)).collect::<String>().repeat(times)
    }

    fn set(&mut self, name: &str, value: &str) {
        self.options.set(name, value.as_bytes()).unwrap();
    }

    fn begin_row(&mut self) {
        self.lines.push(1 + self.text.replace("\r\n", "\n").matches(['\r', '\n']).count());
    }

    fn write_csv(&mut self, names: &[String], rows: &[Vec<String>]) {
        let delimiter = self.pick(&[",", ";", "\t", "|"]);
        let (quotes_all, has_header) = (self.random.bool(), self.random.u8(..5) > 0);
        let padding = delimiter.repeat(self.pick(&[0, 0, 2]));
        if self.random.u8(..4) == 0 || !has_header {
            self.text += &format!("sep={delimiter}{}", self.line_end);
        } else if self.random.u8(..4) == 0 {
            self.text += &format!("Report; \"all, of it{}", self.line_end);
            self.set("skip", "1");
        }
        if rows.iter().flatten().any(|cell| cell.contains(delimiter) && cell.contains(['\r', '\n'])) {
            self.set("quotes", "on");
        }
        if !has_header {
            self.set("columns", &names.join(","));
        }
        for (at, row) in [names].into_iter().chain(rows.iter().map(Vec::as_slice)).enumerate() {
            while self.random.u8(..5) == 0 {
                let blank = self.pick(&["", " ", delimiter]).repeat(names.len());
                self.text += &(blank + self.line_end);
            }
            if at > 0 {
                self.begin_row();
            } else if !has_header {
                continue;
            }
            let quoted = |cell: &String| {
                let has_line_break = cell.contains(['\r', '\n']) && self.bug != Bug::LineBreaksUnquoted;
                let is_quoted =
                    quotes_all || cell.contains(delimiter) || cell.starts_with(['"', '\u{feff}']) || has_line_break;
                if is_quoted { format!("\"{}\"", cell.replace('"', "\"\"")) } else { cell.clone() }
            };
            self.text += &(row.iter().map(quoted).collect::<Vec<_>>().join(delimiter) + &padding);
            if at < rows.len() || self.random.bool() {
                self.text += self.line_end;
            }
        }
    }

    fn write_json(&mut self, names: &[String], rows: &[Vec<String>]) {
        let is_array = self.random.bool();
        let gap = self.pick(&["", " ", self.line_end]);
        self.text += if is_array { "[" } else { "" };
        for (at, row) in rows.iter().enumerate() {
            self.text += if is_array && at > 0 { "," } else { "" };
            self.text += &if is_array { gap.to_owned() } else { self.line_end.repeat(self.random.usize(1..3)) };
            self.begin_row();
            self.text += &object(names, row, gap);
        }
        self.text += if is_array { "]" } else { "" };
    }

    fn encode(&mut self) -> Vec<u8> {
        if self.is_western {
            if self.bug != Bug::EncodingNotNamed {
                self.set("encoding", "windows-1252");
            }
            return WINDOWS_1252.encode(&self.text).0.into_owned();
        }
        let is_marked = self.random.bool() || !self.text.chars().take(2).all(|first| first.is_ascii());
        let text = format!("{}{}", if is_marked { "\u{feff}" } else { "" }, self.text);
        match self.random.u8(..4) {
            0 => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            1 => text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            _ => text.into_bytes(),
        }
    }

    /// The names of the columns, the rows, and their records. The first column is the key.
    fn table(&mut self) -> (Vec<String>, Vec<Vec<String>>, Vec<Record>) {
        let (names, options) = self.pick::<(&[&str], &[&str])>(&[
            (&["key", "value"], &[]),
            (&["key", "value", "ttl"], &[]),
            (&["id", "name", "größe", "ttl"], &["key"]),
            (&["id", "name", "other"], &["key", "value"]),
        ]);
        options.iter().zip(names).for_each(|(option, name)| self.set(option, name));
        let has_ttl = names.get(2) == Some(&"ttl");
        let names: Vec<_> = names
            .iter()
            .map(|name| if self.random.bool() { name.to_ascii_uppercase() } else { (*name).into() })
            .collect();
        let (mut rows, mut records) = (Vec::new(), Vec::new());
        for _ in 0..self.random.usize(1..8) {
            let mut row: Vec<_> = names.iter().map(|_| self.cell()).collect();
            row[0] = row[0].chars().take(20).chain(['k']).collect();
            let ttl = has_ttl.then(|| self.random.u64(..3)).filter(|seconds| *seconds > 0);
            if has_ttl {
                row[2] = ttl.map(|seconds| seconds.to_string()).unwrap_or_default();
            }
            let is_json = options == ["key"];
            let value = if is_json { object(&names, &row, "") } else { row[1].clone() };
            records.push(Record {
                key: row[0].clone().into(),
                value: value.into(),
                ttl: ttl.map(Duration::from_secs),
                is_json,
            });
            rows.push(row);
        }
        (names, rows, records)
    }
}

fn object(names: &[String], row: &[String], gap: &str) -> String {
    let field = |(name, cell)| format!("{gap}{}:{gap}{}", to_string(name).unwrap(), to_string(cell).unwrap());
    format!("{{{}{gap}}}", names.iter().zip(row).map(field).collect::<Vec<_>>().join(","))
}

fn check(seed: u64, bug: Bug) -> Result<(), String> {
    let mut random = Rng::with_seed(seed);
    let (is_western, line_end) = (random.u8(..5) == 0, ["\n", "\r\n", "\r"][random.usize(..3)]);
    let options = Options::new(None, true);
    let mut model = Model { random, bug, is_western, line_end, text: String::new(), lines: Vec::new(), options };
    let (names, mut rows, mut expected) = model.table();
    let bad = model.random.usize(..4 * rows.len());
    if let Some(row) = rows.get_mut(bad) {
        (row[0], row[1]) = (String::new(), "no key".to_owned());
        expected.truncate(bad);
    }
    if model.random.u8(..3) == 0 {
        model.write_json(&names, &rows)
    } else {
        model.write_csv(&names, &rows)
    }
    let file = model.encode();
    let (mut rest, size_max) = (&file[..], model.pick(&[1, 5, 100, 100_000]));
    let chunks = std::iter::from_fn(|| {
        let size = model.random.usize(..=size_max.min(rest.len()));
        if rest.is_empty() { None } else { rest.split_off(..size) }
    });
    let (records, error) = read(&model.options, chunks);
    let is_error_right = match (&error, model.lines.get(bad)) {
        (Some(error), Some(line)) => {
            error.split([',', ':']).next() == Some(&format!("line {line}")) && error.ends_with("the key is empty")
        }
        (error, line) => error.is_none() && line.is_none(),
    };
    if records == expected && is_error_right {
        return Ok(());
    }
    Err(format!("seed {seed}: {:?}\nread {records:?}, {error:?}\nexpected {expected:?}", model.text))
}

#[test]
fn random_tables_read_back_equal_in_every_format() {
    (0..SEEDS).try_for_each(|seed| check(seed, Bug::None)).unwrap_or_else(|difference| panic!("{difference}"));
}

#[test]
fn planted_bugs_are_found() {
    for bug in [Bug::LineBreaksUnquoted, Bug::EncodingNotNamed] {
        assert!((0..100).any(|seed| check(seed, bug).is_err()));
    }
}
