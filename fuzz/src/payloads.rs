//! Binary data that users supply: exports, the changes that a rejoin has saved, and what Redis scripts decode.
//! What decodes must encode to the same data.

use nokv_gateway::redis::run_with_decoders;
use nokv_replication::Discarded;
use nokv_spaces::{AccountId, Database, Directory, ExportDecoder, ExportEncoder, ExportError, Space, SpaceId, Value};

/// An export. The result does not depend on the size of the chunks, and a valid export has one encoding.
pub fn export(input: &[u8]) {
    let whole = reencode(input, input.len());
    for chunk_bytes in [1, 7] {
        assert_eq!(reencode(input, chunk_bytes), whole);
    }
    assert!(whole.is_err() || whole.as_deref() == Ok(input));
}

fn reencode(input: &[u8], chunk_bytes: usize) -> Result<Vec<u8>, ExportError> {
    let (mut decoder, mut out) = (ExportDecoder::default(), Vec::new());
    let mut encoder = ExportEncoder::begin(&mut out);
    for chunk in input.chunks(chunk_bytes.max(1)) {
        decoder.push(chunk);
        while let Some((key, value)) = decoder.next_pair()? {
            assert_eq!(encoder.add(key, value, &mut out), Ok(()));
        }
    }
    decoder.check_complete()?;
    encoder.finish(&mut out);
    Ok(out)
}

/// Examples of [`export`].
pub fn export_examples() -> Vec<Vec<u8>> {
    let mut empty = Vec::new();
    ExportEncoder::begin(&mut empty).finish(&mut empty);
    vec![include_bytes!("../../spaces/testdata/gateway-0.2.export").to_vec(), empty]
}

/// A change that a rejoin has saved. Its checksum rejects nearly every input, so the input is also split at commas into
/// a key, a value and directory records, which get a valid one.
pub fn saved_change(input: &[u8]) {
    let _ = Discarded::decode(input);
    if let Some(change) = sealed_change(input).and_then(|sealed| Discarded::decode(&sealed)) {
        assert_eq!(change.shown().value.is_some(), change.value.is_some());
    }
}

fn sealed_change(input: &[u8]) -> Option<Vec<u8>> {
    let (mut parts, mut change) = (input.split(|byte| *byte == b','), Discarded::default());
    (change.key, change.value) = (parts.next()?.to_vec().into(), parts.next().map(|it| it.to_vec().into()));
    let (mut decoder, mut out) = (ExportDecoder::default(), Vec::new());
    let mut encoder = ExportEncoder::begin(&mut out);
    decoder.push(&change.encode().ok()?);
    while let Some((field, value)) = decoder.next_pair().ok()? {
        encoder.add(field, value, &mut out).ok()?;
    }
    while let Some((name, record)) = parts.next().zip(parts.next()) {
        encoder.add(name, record, &mut out).ok()?;
    }
    encoder.finish(&mut out);
    Some(out)
}

/// Examples of [`saved_change`].
pub fn saved_change_examples() -> Vec<Vec<u8>> {
    let (space, database) = (Space::new(SpaceId(7)), Database::of(AccountId::NONE, SpaceId(8)));
    let (value, name) = (Value::bytes("v".into(), None).encode_kept(), Directory::SPACES.key("carts"));
    let keys = [space.key(b"k"), database.entry(b"k"), database.elements(b"k", 1), "k".into()];
    let fields = keys.map(|key| [key, value.clone(), name.clone(), Directory::record(space.id)].join(&b','));
    let sealed = Vec::from_iter(fields.iter().filter_map(|it| sealed_change(it)));
    assert!(sealed.iter().all(|it| Discarded::decode(it).is_some_and(|it| it.shown().space == "carts")));
    [sealed, fields.into()].concat()
}

const MSGPACK: &str = "
local input = ...
pcall(cmsgpack.unpack, input)
pcall(cmsgpack.unpack_limit, input, 2, #input % 5)
local is_valid, offset, value = pcall(cmsgpack.unpack_one, input)
if not is_valid then return end
assert(offset == -1 or (offset > 0 and offset < #input), 'offset outside the input')
-- pack writes nil for tables that are nested too deeply, and tables as keys cannot be compared.
local function is_comparable(value, depth)
  if type(value) ~= 'table' then return true end
  for key, item in pairs(value) do
    if type(key) == 'table' or not is_comparable(item, depth + 1) then return false end
  end
  return depth < 16
end
local function is_within(one, other)
  if type(one) ~= 'table' or type(other) ~= 'table' then return one == other or (one ~= one and other ~= other) end
  for key, item in pairs(one) do
    if not is_within(item, other[key]) then return false end
  end
  return true
end
if not is_comparable(value, 0) then return end
local again = cmsgpack.unpack(cmsgpack.pack(value))
assert(is_within(value, again) and is_within(again, value), 'the value changed in a round trip')
";

/// MessagePack, as `cmsgpack.unpack` and its variants read it.
pub fn msgpack(input: &[u8]) {
    assert_eq!(run_with_decoders(MSGPACK, &[input]), Ok(()), "{}", input.escape_ascii());
}

/// Examples of [`msgpack`].
pub fn msgpack_examples() -> Vec<Vec<u8>> {
    let examples: [&[u8]; 5] = [
        b"\x83\xa1a\x93\x01\xff\xc3\xd9\x01b\xcb\x3f\xf1\0\0\0\0\0\x01\x07\xca\x3f\xc0\0\0",
        b"\x98\xcc\x80\xcd\x01\0\xce\0\x01\0\0\xcf\0\0\0\x01\0\0\0\0\
          \xd0\x80\xd1\x80\0\xd2\x80\0\0\0\xd3\x80\0\0\0\0\0\0\0",
        b"\xdc\0\x02\xde\0\x01\xda\0\x01k\xc2\xdd\0\0\0\x01\xdf\0\0\0\x01\xdb\0\0\0\x01k\xc0",
        b"\x01\xa2ab\x90",
        &[0x91; 120],
    ];
    examples.map(<[u8]>::to_vec).into()
}

const STRUCT: &str = "
local format, data = ...
pcall(struct.unpack, format, data, #data % 7)
local values = {pcall(struct.unpack, format, data)}
local has_size, size = pcall(struct.size, format)
if not values[1] then return end
local used = values[#values] - 1
assert(used <= #data, 'read past the end of the data')
if not has_size then return end
assert(size == used, 'size and unpack disagree')
assert(#struct.pack(format, unpack(values, 2, #values - 1)) == size, 'size and pack disagree')
";

/// A format of `struct.unpack`, a line break, and the data.
pub fn lua_struct(input: &[u8]) {
    let parts: Vec<&[u8]> = input.splitn(2, |byte| *byte == b'\n').chain([&[][..]]).take(2).collect();
    assert_eq!(run_with_decoders(STRUCT, &parts), Ok(()), "{}", input.escape_ascii());
}

/// Examples of [`lua_struct`].
pub fn lua_struct_examples() -> Vec<Vec<u8>> {
    let formats = [">bBhHlLT", "<!4 b i3 x I16 f d c2", "Bc0 s !i"];
    formats.map(|format| [format.as_bytes(), b"\n\x02abline\0", &[0x81; 64]].concat()).into()
}

const JSON: &str = "
local is_valid, value = json_decode(...)
if not is_valid then return end
-- NaN and infinity are decoded, but not encoded.
local is_encoded, text = json_encode(value)
if not is_encoded then return end
local is_decoded, again = json_decode(text)
assert(is_decoded, 'what was encoded does not decode')
assert(type(value) ~= 'string' or value == again, 'the string changed in a round trip')
";

/// JSON, as `cjson.decode` reads it.
pub fn lua_json(input: &[u8]) {
    assert_eq!(run_with_decoders(JSON, &[input]), Ok(()), "{}", input.escape_ascii());
}

/// Examples of [`lua_json`].
pub fn lua_json_examples() -> Vec<Vec<u8>> {
    let examples: [&[u8]; 4] = [
        br#"{"a": [1, -2.5e3, 0x1f, true, false, null], "b": {"c": {}}}"#,
        b"\"\\u00e4\\ud83c\\udf4e\\n\\\\\\\"\xff\"",
        b"[NaN, -Infinity]",
        &[b'['; 220],
    ];
    examples.map(<[u8]>::to_vec).into()
}
