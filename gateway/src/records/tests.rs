//! Files as users bring them, and the error for each mistake.
//! Every file is read in chunks of several sizes.

use super::*;

/// The records of a file, and the error that ended them.
pub(super) fn read<'c>(options: &Options, chunks: impl Iterator<Item = &'c [u8]>) -> (Vec<Record>, Option<String>) {
    let (mut reader, mut records) = (RecordReader::new(options.clone()), Vec::new());
    for chunk in chunks.map(Some).chain([None]) {
        match chunk {
            Some(chunk) => reader.push(chunk),
            None => reader.end(),
        }
        while let Some(record) = reader.next_record().transpose() {
            match record {
                Ok(record) => records.push(record),
                Err(error) => return (records, Some(error.to_string())),
            }
        }
    }
    (records, None)
}

/// `key=value` for each record, then the error. `query` is like `key=id&skip=2`.
fn shown(query: &str, file: impl AsRef<[u8]>) -> Vec<String> {
    let mut options = Options::new(None, query.contains("bucket"));
    for (name, value) in query.split('&').filter_map(|option| option.split_once('=')) {
        options.set(name, value.as_bytes()).unwrap();
    }
    let file = file.as_ref();
    let whole = read(&options, [file].into_iter());
    for size in if file.len() < 10_000 { vec![1, 2, 7] } else { vec![70_001] } {
        assert_eq!(read(&options, file.chunks(size)), whole, "in chunks of {size}");
    }
    let show = |Record { key, value, ttl, .. }: &Record| {
        let ttl = ttl.map(|ttl| format!(" for {ttl:?}")).unwrap_or_default();
        format!("{}={}{ttl}", String::from_utf8_lossy(key), String::from_utf8_lossy(value))
    };
    whole.0.iter().map(show).chain(whole.1).collect()
}

#[track_caller]
fn assert_refused(query: &str, file: impl AsRef<[u8]>, records_before: usize, start: &str) {
    let shown = shown(query, file);
    assert!(shown.len() == records_before + 1 && shown[records_before].starts_with(start), "{start}\n{shown:?}");
}

#[test]
fn a_space_within_quotes_is_data() {
    assert_eq!(shown("", "key, value\na,\" x\"\nb, y\nc,\" \"\"z\"\n"), ["a= x", "b=y", "c= \"z"]);
    assert_eq!(shown("", "key,\" value\"\na, x\n"), ["a= x"]);
}

#[test]
fn the_lines_that_release_0_2_accepts_keep_their_meaning() {
    for file in [
        "\u{feff}{\"key\":\"a\",\"value\":\"1\"}\r\n \x0c\r\n\t{ \"value\" : \"\" , \"key\" : \"b\" } ",
        r#"{"key_base64":"YQ==","key":null,"value":null,"value_base64":"MQ=="} {"k\u0065y":"\u0062","value":""}"#,
        "[\"a\",null,\"1\",null]\n[null,\"Yg==\",null,\"\"]\n",
    ] {
        assert_eq!(shown("", file), ["a=1", "b="], "{file}");
    }
    let json = Options::new(Some(Format::Json), false);
    assert_eq!(read(&json, [&b"\n"[..]].into_iter()), (vec![], None));
    let export = include_bytes!("../../../spaces/testdata/gateway-0.2.export");
    assert_eq!(shown("prefix=p/", export)[..3], ["p/a=1", "p/b=", "p/c\n=three"]);
}

#[test]
fn json_values_keep_their_text() {
    let file =
        r#"[ {"Key": 12345678901234567890123, "Value": {"z": 1.50, "a": [ "x y" ]}}, {"key":"b","value":true} ] []"#;
    assert_eq!(shown("", file), [r#"12345678901234567890123={"z":1.50,"a":["x y"]}"#, "b=true"]);
    let record = r#"{"ID":1,"id":"x","value":"v","ttl":0}"#;
    assert_eq!(shown("key=id", record), [format!("x={record}")]);
    assert_eq!(shown("key=ID&value=value", record), ["1=v"]);
}

#[test]
fn tables_become_pairs_or_objects() {
    for (query, file, expected) in [
        ("", "Value ; KEY;;\r1,5;a;;\r", "a=1,5"),
        ("", "\"sep=:\"\n\n:\nkey:value\na:\"x\"", "a=x"),
        ("", "key,value\na,5\" nail", "a=5\" nail"),
        ("", "value, key\n1, a", "a=1"),
        ("", "key,value\na, 1", "a= 1"),
        ("", "key|value\na|", "a="),
        ("key=id", "a, b, c;id\n1, 2;007\n", r#"007={"a, b, c":"1, 2","id":"007"}"#),
        ("key=id", "\"a\nb\";;id\n;;7\n", r#"7={"a\nb":"","id":"7"}"#),
        ("key=straße&value=Ü", "STRAßE,ü,other\na,1,2", "a=1"),
        ("key=id&numbers=n,M", "id,n,m\n7, -1.50e3 ,", r#"7={"id":"7","n":-1.50e3,"m":null}"#),
        ("columns=key,value", "a\t1,2,3", "a=1,2,3"),
        ("skip=2&prefix=p/", "\"Report\r\n\r\nkey,value\r\na,1", "p/a=1"),
        ("bucket&ttl=9", "key,value,TTL\na,1,5", "a=1 for 5s"),
        ("bucket&ttl=9", "key,value,ttl\na,1,", "a=1 for 9s"),
    ] {
        assert_eq!(shown(query, file), [expected], "{file}");
    }
    assert_eq!(shown("encoding=windows-1252", b"key;value\nK\xf6ln;5 \x80"), ["Köln=5 €"]);
    assert_eq!(shown("encoding=windows-1252", "\u{feff}key;value\nKöln;5"), ["Köln=5"]);
}

#[test]
fn invalid_json_names_the_line_and_the_cause() {
    let good = r#"{"key":"a","value":"1"}"#;
    for (line, cause) in [
        (r#"{"key":"","value":"1"}"#, "the key is empty"),
        (r#"{"key":["a"],"value":"1"}"#, "the key must be a string or a number"),
        (r#"{"key":"a"}"#, r#"field "value" not found in ["key"]"#),
        (r#"{"key":"a","value":null}"#, "the value is null"),
        (r#"{"id":"a","n":1}"#, r#"field "key" not found in ["id", "n"]; name the field"#),
        (r#"{"key":"a","value":"1","note":"x"}"#, r#"unexpected field "note""#),
        (r#"{"key":"a","key":"b","value":"1"}"#, r#"duplicate field "key""#),
        (r#"{"key":"a","key_base64":"","value":"1"}"#, "key and key_base64 are mutually exclusive"),
        (r#"{"key_base64":"/05L","value":"1"}"#, "keys that begin with FF 4E 4B are reserved"),
        (r#"{"key":"a","value":"1","ttl":5}"#, "a time to live is not supported for plain keys"),
        (r#"{"key":"a","value":"1","ttl":0.5}"#, r#"invalid ttl "0.5""#),
        (r#"{"key":"a","value":"\ud83d"}"#, "invalid JSON string"),
        (r#"  {"key":"a","value":NaN}"#, "invalid JSON: expected value at column 22"),
        (r#"{"key":"a","value":"1""#, "invalid JSON: expected `,` or `}` at line 4 column 1"),
        (r#"{"key":"a","value":"1}"#, "invalid JSON: control character"),
        ("a,b", "expected a JSON object"),
    ] {
        assert_refused("", format!("{good}\r\n\r\n{line}\n{good}"), 1, &format!("line 3: {cause}"));
    }
    assert_refused(
        "",
        format!("[{good},{good}"),
        2,
        "line 1, element 3: invalid JSON: the input ends inside the array",
    );
    assert_refused("", format!("[{good},\n]"), 1, "line 2, element 2: invalid JSON: trailing comma");
    assert_refused("", format!("[{good}{good}]"), 1, "line 1, element 2: invalid JSON: expected a comma");
    assert_refused("", "\n{\"key\":", 0, "line 2: invalid JSON: the input ends inside this record");
    assert_refused("", r#"["a","b"]"#, 0, "line 1: expected a JSON object");
    assert_refused("skip=1", good, 0, "the skip option does not apply to JSON");
}

#[test]
fn invalid_csv_names_the_line_and_the_cause() {
    for (row, cause) in [
        (&b",1"[..], "the key is empty"),
        (b"b", "the row has only 1 of 2 cells"),
        (b"\xef\xbb\xbfb,1", "the row begins with a byte-order mark"),
        (b"b,1,5", "cell 3 has no column name"),
        (b"b,\"open", "the input ends inside a quoted cell"),
        (b"b,\"open\nc,\"x\"", "cell 2 continues after its closing quote"),
        (b"b,K\xf6ln", "the text is not valid UTF-8; save the file as UTF-8, or name its encoding"),
    ] {
        let file = [b"key,value\r\na,\"1\r\n2\"\r\n", row, b"\r\nz,9\r\n"].concat();
        assert_refused("", file, 1, &format!("line 4: {cause}"));
    }
    assert_refused("", "id;name\n1;Ann", 0, r#"line 1: column "key" not found in ["id", "name"]"#);
    assert_refused("", "key, value\na, \"1\"", 0, "line 2: a space precedes an opening quote");
    assert_refused("key=id", "id,a,a\n", 0, r#"line 1: duplicate column "a""#);
    assert_refused("key=id&numbers=n", "id;n\n1;2,5", 0, r#"line 2: "2,5" in column "n" is not a number"#);
    assert_refused("columns=key,value", "a;1,5", 0, "line 1: the first row fits more than one delimiter");
    assert_refused("", "", 0, "line 1: the input is empty");
    assert_refused("", b"PK\x03\x04\x14\0", 0, "the input is a spreadsheet");
}

#[test]
fn nothing_grows_beyond_its_limit() {
    let long = |bytes| "x".repeat(bytes);
    assert_refused("", format!("key,value\n{},1", long(65_537)), 0, "line 2: the key exceeds the limit of 65536");
    assert_refused("", format!("key,value\n{}", ",".repeat(FIELDS_MAX)), 0, "line 2: the row has more than 16384");
    let fields = format!("{{{}\"key\":1}}", "\"\":0,".repeat(FIELDS_MAX));
    assert_refused("", fields, 0, "line 1: invalid JSON: more than 16384 fields");
    // A record that never ends is refused while it is still arriving.
    let chunk = long(1 << 20);
    for start in ["key,value\na,\"", "{\"key\":\"a\",\"value\":\""] {
        let endless = std::iter::once(start.as_bytes()).chain(std::iter::repeat(chunk.as_bytes()));
        let (_, error) = read(&Options::default(), endless);
        assert!(error.as_ref().unwrap().contains("is longer than 27262976 bytes"), "{error:?}");
    }
}

#[test]
fn hexadecimal_is_decoded_only_beside_the_same_bytes_in_base64() {
    let both = r#"{"key":"hex:2d","key_base64":"LQ==","value":"hex:610a","value_base64":"YQo="}"#;
    for query in ["", "key=key&value=value"] {
        assert_eq!(shown(query, both), ["-=a\n"]);
        assert_eq!(shown(query, r#"{"key":"k","value":"hex:610a"}"#), ["k=hex:610a"]);
    }
    let differing = both.replace("610a", "620a");
    assert!(shown("", &differing)[0].contains("value and value_base64 are mutually exclusive"));
    assert_eq!(shown("value=value", &differing), ["-=hex:620a"]);
}

#[test]
fn numbers_keep_their_digits_or_are_refused() {
    let read = |decimal: &str, cell: &str| shown(&format!("key=id&numbers=n{decimal}"), format!("id;n\n7;{cell}"));
    let (point, comma) = ("&decimal=point", "&decimal=comma");
    for (decimal, cell, json) in [
        ("", "-.5", "-0.5"),
        ("", "+5.", "5"),
        ("", "1e+05", "1e+05"),
        ("", "0.125", "0.125"),
        ("", "NA", "null"),
        ("", "89014103211118510721", "89014103211118510721"),
        (point, "1.200", "1.200"),
        (point, "1,200.50", "1200.50"),
        (comma, "1.200", "1200"),
        (comma, "−1\u{202f}200,5e-3", "-1200.5e-3"),
    ] {
        assert_eq!(read(decimal, cell), [format!(r#"7={{"id":"7","n":{json}}}"#)]);
    }
    let never = ["-1.200", "1,200", "007", ".", "-", "+-1", "e5", "Inf", "5%", "1 2"].map(|cell| ("", cell));
    for (decimal, cell) in never.into_iter().chain([(comma, "1.5"), (comma, "0.125"), (point, "1.200,5")]) {
        assert!(read(decimal, cell)[0].starts_with(&format!("line 2: {cell:?} in column")), "{cell}");
    }
}

#[test]
fn a_map_is_read_member_by_member() {
    let map = "{ \"a:\\\",\" : \"}\",\n\"b\":{\"c\": [1, 2]} , \"c\":1.50}\n{}";
    assert_eq!(shown("map=true", map), ["a:\",=}", r#"b={"c":[1,2]}"#, "c=1.50"]);
    for (rest, cause) in [
        ("", "invalid JSON: the input ends inside the map"),
        (r#""b":2"#, "invalid JSON: the input ends inside this record"),
        (r#""b":x}"#, "invalid JSON: expected value at column 12"),
        (r#""b"}"#, "invalid JSON: expected a colon"),
        ("}", "expected a JSON map"),
    ] {
        assert_refused("map=true", format!(r#"{{"a":1,{rest}"#), 1, &format!("line 1, element 2: {cause}"));
    }
}
