//! CSV and JSON Lines exports, without processes: random entries read back unchanged, also after a spreadsheet has
//! saved the file again. The model of a spreadsheet shares no code with the writer or the reader.

use bytes::Bytes;
use nokv_gateway::records::{ExportWriter, FileEntry, Format, Options, RecordReader};
use nokv_spaces::Value;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

/// What keys and values are made of, besides random bytes.
const PIECES: &str = "a~007~12345678901234567890~1e5~1.50~2027-01-05~MARCH1~true~NA~=1+1~+~-~@~#~'~\"~,~;~|~ ~\t~\n~\
                      \r\n~\0~\\~\\n~\\x41~\\$~hex:61~{\"a\": 1.0}~[~sep=;~ö~表~🍎~\u{feff}~\u{a0}~\u{85}~\
                      \u{2028}~＝~key (nokv ✓)~value (nokv ✓)";
const HEADER: &str = "key (nokv ✓),value (nokv ✓)";

type Entries = Vec<(Bytes, Value)>;
type Sheet = Vec<Vec<String>>;

fn random_bytes(random: &mut StdRng, least: usize) -> Bytes {
    let (pieces, count) = (Vec::from_iter(PIECES.split('~')), random.random_range(least..4));
    let piece = |_| match pieces.get(random.random_range(..pieces.len() + 4)) {
        Some(piece) => piece.as_bytes().to_vec(),
        None => vec![random.random()],
    };
    (0..count).flat_map(piece).collect()
}

fn random_entries(random: &mut StdRng, has_entries: bool) -> Entries {
    let count = random.random_range(..12_usize);
    let entry = |_| {
        let mut value = Value::bytes(random_bytes(random, 0), None);
        if has_entries {
            value.ends_at_ms = random.random_bool(0.5).then(|| random.random());
            value.media_type = random.random_bool(0.5).then(|| "text/plain; charset=\"utf-8\"".to_owned());
        }
        (random_bytes(random, 1), value)
    };
    (0..count).map(entry).collect()
}

fn export(format: Format, has_entries: bool, entries: &Entries) -> Vec<u8> {
    let mut file = Vec::new();
    let mut writer = ExportWriter::begin(format, has_entries, &mut file);
    entries.iter().for_each(|(key, value)| writer.add(key, value, &mut file).unwrap());
    assert_eq!(writer.finish(&mut file), entries.len() as u64);
    file
}

fn csv_of(pairs: &[(&str, &str)]) -> String {
    let entry = |(key, value): &(&str, &str)| (key.to_string().into(), Value::bytes(value.to_string().into(), None));
    String::from_utf8(export(Format::Csv, false, &pairs.iter().map(entry).collect())).unwrap()
}

/// The entries and the warnings of a file, read with flags such as `key=id`.
fn read_with(flags: &[&str], file: &[u8]) -> Result<(Vec<FileEntry>, Vec<String>), String> {
    let mut options = Options::new(None, true).for_command_line();
    for (name, value) in flags.iter().filter_map(|flag| flag.split_once('=')) {
        options.set(name, value.as_bytes())?;
    }
    let (mut reader, mut entries) = (RecordReader::new(options), Vec::new());
    for chunk in file.chunks(61).map(Some).chain([None]) {
        match chunk {
            Some(chunk) => reader.push(chunk),
            None => reader.end(),
        }
        while let Some(entry) = reader.next_entry().map_err(|error| error.to_string())? {
            entries.push(entry);
        }
    }
    Ok((entries, reader.warnings()))
}

/// The entries of a file that needs no flag and causes no warning.
fn read(file: impl AsRef<[u8]>) -> Result<Vec<FileEntry>, String> {
    let (entries, warnings) = read_with(&[], file.as_ref())?;
    if warnings.is_empty() { Ok(entries) } else { Err(warnings.join("; ")) }
}

#[track_caller]
fn assert_rejected(file: impl AsRef<[u8]>, cause: &str) {
    let error = read(file).unwrap_err();
    assert!(error.contains(cause), "{error}");
}

/// Splits an export, whose cells have no line breaks.
fn open_sheet(file: &[u8]) -> Sheet {
    let split = |line: &str| {
        let (mut cells, mut is_quoted, mut previous) = (vec![String::new()], false, ',');
        for character in line.chars() {
            is_quoted ^= character == '"';
            match character {
                ',' if !is_quoted => cells.push(String::new()),
                '"' if !is_quoted || previous != '"' => {}
                _ => cells.last_mut().unwrap().push(character),
            }
            previous = character;
        }
        cells
    };
    std::str::from_utf8(file).unwrap().strip_prefix('\u{feff}').unwrap().lines().map(split).collect()
}

/// Saves a sheet with a random separator, quoting, line ending, column order, blank rows and Unicode encoding.
fn save_sheet(sheet: &Sheet, random: &mut StdRng) -> Vec<u8> {
    let separator = *[",", ";", "\t", "|"].choose(random).unwrap();
    let line_end = *["\n", "\r\n", "\r"].choose(random).unwrap();
    let [quotes_all, is_reversed, has_empty_column, has_sep_line] = [0; 4].map(|_| random.random_bool(0.3));
    let quote = |cell: &String| match quotes_all || cell.contains(separator) || cell.contains('"') {
        true => format!("\"{}\"", cell.replace('"', "\"\"")),
        false => cell.clone(),
    };
    let mut lines = Vec::from_iter(has_sep_line.then(|| format!("sep={separator}")));
    for row in sheet {
        let mut cells = Vec::from_iter(row.iter().map(quote));
        if is_reversed {
            cells.reverse();
        }
        cells.extend(has_empty_column.then(String::new));
        lines.extend(random.random_bool(0.2).then(|| separator.repeat(random.random_range(..3_usize))));
        lines.push(cells.join(separator));
    }
    let text = lines.join(line_end) + &line_end.repeat(random.random_range(..3_usize));
    match random.random_range(0..4) {
        0 => text.into_bytes(),
        1 => format!("\u{feff}{text}").into_bytes(),
        2 => format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        _ => format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_be_bytes).collect(),
    }
}

#[test]
fn random_entries_read_back_from_every_format() {
    for seed in 0..300_u64 {
        let (mut random, has_entries) = (StdRng::seed_from_u64(seed), seed.is_multiple_of(2));
        let entries = random_entries(&mut random, has_entries);
        let expected = read(export(Format::Export, has_entries, &entries)).unwrap();
        let pairs = expected.iter().map(|entry| (&entry.record.key, &entry.record.value));
        assert!(pairs.eq(entries.iter().map(|(key, value)| (key, &value.payload))), "seed {seed}");
        for format in [Format::Csv, Format::Json] {
            let file = export(format, has_entries, &entries);
            assert_eq!(read(&file).as_ref(), Ok(&expected), "seed {seed}, {format:?}");
            assert_eq!(read(file.repeat(2)), Ok([expected.clone(), expected.clone()].concat()), "seed {seed}");
            let text = String::from_utf8(file).unwrap();
            assert!(!text.contains(|it: char| it.is_control() && it != '\n'), "seed {seed}: {text:?}");
        }
    }
}

#[test]
fn a_csv_export_that_is_saved_again_reads_back() {
    for seed in 0..600_u64 {
        let (mut random, has_entries) = (StdRng::seed_from_u64(seed), seed.is_multiple_of(2));
        let file = export(Format::Csv, has_entries, &random_entries(&mut random, has_entries));
        let (sheet, expected) = (open_sheet(&file), read(&file).unwrap());
        for cell in sheet.iter().flatten() {
            let is_active = cell.starts_with(|first: char| first.is_ascii_digit() || "=+-@ ＝".contains(first));
            assert!(!is_active && !cell.contains(';'), "seed {seed}: {cell:?}");
        }
        let saved = save_sheet(&sheet, &mut random);
        assert_eq!(read(&saved).as_ref(), Ok(&expected), "seed {seed}: {}", saved.escape_ascii());

        // Some spreadsheets drop the apostrophe. A cell may then be rejected, but must not change.
        let drop_apostrophe = |cell: &String| cell.strip_prefix('\'').unwrap_or(cell).to_owned();
        let bare: Sheet = sheet.iter().map(|row| row.iter().map(drop_apostrophe).collect()).collect();
        match read_with(&[], &save_sheet(&bare, &mut random)) {
            Ok((entries, _)) => assert_eq!(entries, expected, "seed {seed}"),
            Err(error) => assert!(error.contains("no leading apostrophe"), "seed {seed}: {error}"),
        }
    }
}

#[test]
fn the_text_formats_stay_as_documented() {
    let pairs = [("apple", "Köln, Bonn"), ("007", "=1+1"), ("SEPT2", "True"), ("'a", "x;\ty\\ "), ("user:1", "")];
    let rows = "apple,\"Köln, Bonn\"\n'007,'=1+1\n'SEPT2,'True\n\\x27a,x\\x3b\\ty\\\\\\x20\nuser:1,\n";
    assert_eq!(csv_of(&pairs), format!("\u{feff}{HEADER}\n{rows}"));

    let value = Value { media_type: Some("a/b".to_owned()), ..Value::bytes(vec![0xff].into(), Some(9)) };
    let entries = vec![("k".into(), value)];
    let line = "{\"key\":\"k\",\"value_base64\":\"/w==\",\"nokv_expires_at_ms\":9,\"nokv_content_type\":\"a/b\"}\n";
    assert_eq!(export(Format::Json, true, &entries), line.as_bytes());
    let table = format!("\u{feff}{HEADER},nokv_expires_at_ms,nokv_content_type\nk,\\xff,'9,a/b\n");
    assert_eq!(export(Format::Csv, true, &entries), table.as_bytes());
}

#[test]
fn a_changed_export_is_rejected_with_the_cause() {
    let file = csv_of(&[("Köln", "表"), ("n", "12345678901234567890")]);
    let legacy = file.chars().skip(1).map(|it| u8::try_from(it).unwrap_or(b'?'));
    assert_rejected(Vec::from_iter(legacy), "line 1: the header has lost its ✓");
    assert_rejected(String::from_iter(file.bytes().map(char::from)), "line 1: the header has lost its ✓");
    assert_rejected(file.replace("'12345678901234567890", "1.23457E+19"), "line 3: \"1.23457E+19\" has no leading");
    assert_rejected(file.replace('表', "C:\\dir"), "line 2: invalid escape sequence");
    assert_rejected(file.replace(HEADER, &format!("{HEADER},notes")), "unexpected column \"notes\" in an export");
    assert_rejected(file.replace("value (nokv ✓)", "value"), "unexpected column \"value\" in an export");
    assert_rejected(file.replace(",value (nokv ✓)", ""), "the export has no column");
    assert_rejected(format!("{HEADER}\n\"k,\"\"a, b\"\"\"\n"), "did not split the file at commas");
    assert_rejected(format!("key,value\na,1\n{file}"), "line 3: the row is the header of a CSV export");
    for (flag, cause) in [("key=id", "--key does not apply"), ("columns=key,value", "without --columns")] {
        assert!(read_with(&[flag], file.as_bytes()).unwrap_err().contains(cause), "{flag}");
    }

    for length in [29_999, 30_000, 40_000] {
        assert_eq!(read(csv_of(&[("k", &"x".repeat(length))])).unwrap()[0].record.value.len(), length);
    }
    assert_eq!(read(csv_of(&[("key (nokv ✓)", "value (nokv ✓)")])).unwrap().len(), 1);
    assert_rejected(format!("{HEADER}\nk,{}\n", "x".repeat(32_767)), "spreadsheets cut cells");
}

#[test]
fn an_export_that_stops_after_any_write_is_rejected() {
    for seed in 0..100_u64 {
        let entries = random_entries(&mut StdRng::seed_from_u64(seed), false);
        for format in [Format::Csv, Format::Json, Format::Export] {
            let (mut file, mut pending) = (Vec::new(), Vec::new());
            let mut writer = ExportWriter::begin(format, false, &mut pending);
            for (key, value) in &entries {
                writer.add(key, value, &mut pending).unwrap();
                file.extend(writer.take_unfinished(&mut pending));
                assert!(read(&file).is_err(), "seed {seed}, {format:?}: {}", file.escape_ascii());
            }
            writer.finish(&mut pending);
            assert_eq!([file, pending].concat(), export(format, false, &entries), "seed {seed}, {format:?}");
        }
    }
}

#[test]
fn other_csv_files_are_not_unescaped() {
    let record = read("key,value\n'007,C:\\new\\x41 \n").unwrap().remove(0).record;
    assert_eq!((record.key, record.value), ("'007".into(), "C:\\new\\x41 ".into()));
}

#[test]
fn a_csv_file_that_looks_like_json_gets_advice() {
    let error = read_with(&["columns=key,value"], b"{3F25-04E0},Ann\n").unwrap_err();
    assert!(error.contains("--format csv"), "{error}");
}

#[test]
fn a_repeated_header_is_stored_with_a_warning() {
    for (flag, file, line) in [
        ("key=id", "id,name\n1,Ann\nid,name\n", 3),
        ("key=id", "\u{feff}\"id\",\"name\"\n1,Ann\n\u{feff}\"id\",\"name\"\n", 3),
        ("key=id", "id,name\n1,Ann\nname,id\n", 3),
        ("columns=key,value", "Key,Value\n3,Cy\n", 1),
    ] {
        let (entries, warnings) = read_with(&[flag], file.as_bytes()).unwrap();
        assert_eq!((entries.len(), warnings.len()), (2, 1), "{file}");
        assert!(warnings[0].starts_with(&format!("line {line}: the row repeats the header")), "{warnings:?}");
    }
    assert_eq!(read("key,value\nkey,1\n").unwrap().len(), 1);
}

#[test]
fn errors_name_the_flags() {
    let files: [(&[&str], &[u8], &str); 8] = [
        (&[], b"id,name\n", "with --key. If this line is not the header, use --skip or --columns"),
        (&[], b"key,value,n\n", "with --value"),
        (&[], b"key,value\na,\"b", "set --quotes to off"),
        (&[], b"key,value\na,\xf6\n", "with --encoding"),
        (&[], br#"{"7":"Ann"}"#, "use --map"),
        (&["skip=x"], b"", "invalid value \"x\" for --skip"),
        (&["numbers=n"], b"key,n\n", "--numbers applies to whole rows: use it with --key"),
        (&["key=id", "numbers=n"], b"id;n\n7;1.200\n", "set --decimal"),
    ];
    for (flags, file, expected) in files {
        let error = read_with(flags, file).unwrap_err();
        assert!(error.contains(expected) && !error.contains("option"), "{error}");
    }
}
