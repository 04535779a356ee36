//! Files that users load: NDJSON, JSON arrays and maps, CSV, exports. The first byte of an input chooses the options.
//! The records and the error must not depend on the size of the chunks.

use nokv_gateway::records::{FileEntry, InvalidFile, Options, RecordReader};
use nokv_spaces::{ExportEncoder, Value};

const OPTIONS: [(&str, &str); 6] =
    [("key", "id"), ("value", "n"), ("numbers", "n"), ("columns", "id,n"), ("skip", "1"), ("encoding", "windows-1252")];
/// One of these, or none, by the two highest bits.
const DIALECTS: [Option<(&str, &str)>; 4] =
    [None, Some(("map", "true")), Some(("quotes", "off")), Some(("decimal", "comma"))];

/// A file in any format.
pub fn file(input: &[u8]) {
    let Some((choice, file)) = input.split_first() else { return };
    let mut options = Options::new(None, true);
    for (_, (name, value)) in OPTIONS.iter().enumerate().filter(|(bit, _)| choice >> bit & 1 == 1) {
        assert_eq!(options.set(name, value.as_bytes()), Ok(()));
    }
    if let Some(Some((name, value))) = DIALECTS.get(usize::from(choice >> 6)) {
        assert_eq!(options.set(name, value.as_bytes()), Ok(()));
    }
    let (mut whole, mut pieces) = (Vec::new(), Vec::new());
    let end = read(file, file.len(), &options, &mut whole);
    for chunk_bytes in [1, 7] {
        pieces.clear();
        assert_eq!((read(file, chunk_bytes, &options, &mut pieces), &pieces), (end.clone(), &whole));
    }
    assert!(whole.iter().all(|entry| !entry.record.key.is_empty()));
}

fn read(file: &[u8], chunk_bytes: usize, options: &Options, records: &mut Vec<FileEntry>) -> Result<(), InvalidFile> {
    let mut reader = RecordReader::new(options.clone());
    for chunk in file.chunks(chunk_bytes.max(1)).map(Some).chain([None]) {
        match chunk {
            Some(chunk) => reader.push(chunk),
            None => reader.end(),
        }
        while let Some(record) = reader.next_entry()? {
            records.push(record);
        }
    }
    Ok(())
}

/// Examples of [`file()`].
pub fn examples() -> Vec<Vec<u8>> {
    let utf16 = "\u{feff}key\tvalue\r\nä\t🍎\r\n".encode_utf16().flat_map(u16::to_le_bytes);
    let (mut export, mut entry) = (vec![0], Value::bytes("1".into(), Some(7)));
    entry.media_type = Some("text/plain".to_owned());
    let mut encoder = ExportEncoder::begin_entries(&mut export);
    assert_eq!(encoder.add(b"a", &entry.encode(), &mut export), Ok(()));
    encoder.finish(&mut export);
    vec![
        export,
        b"\x40{\"a\": \"1\", \"b\": {\"c\": [1, 2]}}".to_vec(),
        b"\x81id\tn\n1\t\"a\n2\tb\"\n".to_vec(),
        b"\xc5;id;n\n0;7;-1.200,5\n1;8;NA\n".to_vec(),
        b"\0{\"key\":\"a\",\"value\":{\"b\":[1,\"\\\"}\"]},\"ttl\":5}\n\n{\"key_base64\":\"/w==\",\"value\":\"\"}"
            .to_vec(),
        b"\x01[\r\n {\"id\": 1, \"n\": null},\r\n {\"ID\": \"b\"}\r\n]".to_vec(),
        b"\0\xef\xbb\xbfsep=;\r\nKey;Value\r\n;\r\na;\"1\r\n\"\"2\"\"\"\r\n".to_vec(),
        b"\x35Title\nid,n,city,\n7,1.5,K\xf6ln,\n".to_vec(),
        b"\x0ba|1\rb|2".to_vec(),
        "\0key (nokv ✓),value (nokv ✓),nokv_expires_at_ms,nokv_content_type\n'7,\"ä,\\xff\\n\\\\\\$\",'9,a/b\n".into(),
        b"\0{\"key\":\"a\",\"value\":\"1\",\"nokv_expires_at_ms\":9,\"nokv_content_type\":\"a/b\"}\n".to_vec(),
        [0].into_iter().chain(utf16).collect(),
    ]
}
