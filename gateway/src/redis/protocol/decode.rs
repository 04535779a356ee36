//! Requests from bytes, in the two forms that Redis knows: an array of strings, as every library sends it, and a plain
//! line, as people type it. Bytes may come in pieces of any size; none is looked at twice.

use bytes::{Buf as _, Bytes, BytesMut};

/// A command's name and its arguments; never empty.
pub type Request = Vec<Bytes>;

/// Longest line without an end: a plain request, or the head of a string.
const LINE_BYTES_MAX: usize = 64 << 10;
/// Most strings in a request.
const STRINGS_MAX: i64 = 1 << 20;
/// Longest string: well above the largest value, so that one too large gets an error and keeps its connection.
const STRING_BYTES_MAX: i64 = 32 << 20;
/// Bytes of all strings of a request: well above what a transaction may write, for the same reason.
const REQUEST_BYTES_MAX: usize = 256 << 20;
/// Most strings, and the longest one, before authentication: as in Redis.
const RESTRICTED_STRINGS_MAX: i64 = 10;
const RESTRICTED_STRING_BYTES_MAX: usize = 16 << 10;
/// Room made at once for the strings of a request that is to have more.
const STRINGS_AT_ONCE: usize = 64;

/// The memory that a request takes, in bytes.
pub(crate) fn memory_of(request: &[Bytes]) -> usize {
    request.iter().map(Bytes::len).sum::<usize>() + size_of_val(request)
}

/// Bytes that are no request. The connection cannot go on, since nobody knows where the next one begins. The text is
/// Redis's own.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Protocol error: {0}")]
pub struct Invalid(pub String);

/// What is known of a request whose bytes have not all come.
#[derive(Debug, Default)]
pub struct Decoder {
    strings: Vec<Bytes>,
    /// Strings that are still to come.
    missing: usize,
    /// Length of the next one, once its head has come.
    length: Option<usize>,
    /// Bytes that were searched for the end of a line.
    searched: usize,
    /// Bytes of the request's strings, as far as their heads have come.
    request_bytes: usize,
    is_restricted: bool,
}

impl Decoder {
    /// Sets whether only small requests are accepted, as from a client that has to authenticate first.
    pub(crate) fn restrict(&mut self, is_restricted: bool) {
        self.is_restricted = is_restricted;
    }

    /// Takes the next whole request from the front of `bytes`; `None` if more must come first.
    ///
    /// # Errors
    /// [`Invalid`]; do not go on after it.
    pub fn next(&mut self, bytes: &mut BytesMut) -> Result<Option<Request>, Invalid> {
        loop {
            if self.missing == 0 {
                match bytes.first() {
                    None => return Ok(None),
                    Some(b'*') => {
                        let Some(count) = self.line(bytes, "too big mbulk count string", number)? else {
                            return Ok(None);
                        };
                        let count = count.filter(|count| *count <= STRINGS_MAX);
                        let count = count.ok_or_else(|| Invalid("invalid multibulk length".to_owned()))?;
                        if self.is_restricted && count > RESTRICTED_STRINGS_MAX {
                            return Err(Invalid("unauthenticated multibulk length".to_owned()));
                        }
                        self.request_bytes = 0;
                        self.missing = usize::try_from(count).unwrap_or(0);
                        self.strings = Vec::with_capacity(self.missing.min(STRINGS_AT_ONCE));
                    }
                    Some(_) => {
                        let Some(words) = self.line(bytes, "too big inline request", words)? else { return Ok(None) };
                        let words = words.ok_or_else(|| Invalid("unbalanced quotes in request".to_owned()))?;
                        if !words.is_empty() {
                            return Ok(Some(words));
                        }
                    }
                }
                continue;
            }
            let Some(string) = self.string(bytes)? else { return Ok(None) };
            self.strings.push(string);
            self.missing -= 1;
            if self.missing == 0 {
                return Ok(Some(std::mem::take(&mut self.strings)));
            }
        }
    }

    /// The memory of the complete strings of an incomplete request, in bytes.
    pub(crate) fn memory(&self) -> usize {
        if self.missing == 0 { 0 } else { self.request_bytes - self.string_bytes() + size_of_val(&self.strings[..]) }
    }

    /// The length of the string that is being received; 0 between strings.
    pub(crate) fn string_bytes(&self) -> usize {
        self.length.unwrap_or(0)
    }

    /// True if a request has begun and not ended, with what is left of `bytes`.
    pub fn is_within(&self, bytes: &BytesMut) -> bool {
        self.missing > 0 || !bytes.is_empty()
    }

    fn string(&mut self, bytes: &mut BytesMut) -> Result<Option<Bytes>, Invalid> {
        let length = match self.length {
            Some(length) => length,
            None => {
                match bytes.first() {
                    None => return Ok(None),
                    Some(b'$') => {}
                    Some(other) => return Err(Invalid(format!("expected '$', got '{}'", char::from(*other)))),
                }
                let Some(length) = self.line(bytes, "too big bulk count string", number)? else { return Ok(None) };
                let length = length.filter(|length| *length <= STRING_BYTES_MAX);
                let length = length.and_then(|length| usize::try_from(length).ok());
                let length = length.ok_or_else(|| Invalid("invalid bulk length".to_owned()))?;
                if self.is_restricted && length > RESTRICTED_STRING_BYTES_MAX {
                    return Err(Invalid("unauthenticated bulk length".to_owned()));
                }
                self.request_bytes += length;
                if self.request_bytes > REQUEST_BYTES_MAX {
                    return Err(Invalid(format!("the request exceeds the limit of {REQUEST_BYTES_MAX} bytes")));
                }
                length
            }
        };
        if bytes.len() < length + 2 {
            self.length = Some(length);
            return Ok(None);
        }
        self.length = None;
        let string = bytes.split_to(length).freeze();
        bytes.advance(2);
        Ok(Some(string))
    }

    /// Takes and parses the next line, without its end, which is a line feed with or without a carriage return.
    fn line<T>(&mut self, bytes: &mut BytesMut, too_long: &str, parse: fn(&[u8]) -> T) -> Result<Option<T>, Invalid> {
        let new = bytes.get(self.searched..).unwrap_or_default();
        let Some(end) = new.iter().position(|byte| *byte == b'\n') else {
            self.searched = bytes.len();
            return if bytes.len() > LINE_BYTES_MAX { Err(Invalid(too_long.to_owned())) } else { Ok(None) };
        };
        let length = std::mem::take(&mut self.searched) + end;
        let line = bytes.get(..length).unwrap_or_default();
        let parsed = parse(line.strip_suffix(b"\r").unwrap_or(line));
        bytes.advance(length + 1);
        Ok(Some(parsed))
    }
}

/// The number behind the first byte of a line.
fn number(line: &[u8]) -> Option<i64> {
    let digits = std::str::from_utf8(line.get(1..)?).ok()?;
    // Neither Rust's plus sign nor leading zeros are numbers to Redis.
    let plain = digits.strip_prefix('-').unwrap_or(digits);
    let is_number = plain.starts_with(|first: char| ('1'..='9').contains(&first)) || digits == "0";
    digits.parse().ok().filter(|_| is_number)
}

/// The words of a line as a shell would see them; `None` if a quotation mark has no other.
fn words(line: &[u8]) -> Option<Vec<Bytes>> {
    // Redis reads lines as C strings.
    let mut rest = line.split(|byte| *byte == 0).next()?.trim_ascii_start();
    let mut words = Vec::new();
    while !rest.is_empty() {
        let mut word = Vec::new();
        loop {
            rest = match rest {
                [] => break,
                [space, ..] if space.is_ascii_whitespace() => break,
                [b'"', rest @ ..] => quoted(rest, &mut word)?,
                [b'\'', rest @ ..] => single_quoted(rest, &mut word)?,
                [byte, rest @ ..] => {
                    word.push(*byte);
                    rest
                }
            };
        }
        words.push(word.into());
        rest = rest.trim_ascii_start();
    }
    Some(words)
}

/// Reads up to the closing mark, behind which a word ends, and returns what follows.
fn quoted<'l>(mut rest: &'l [u8], word: &mut Vec<u8>) -> Option<&'l [u8]> {
    loop {
        let (byte, after) = match rest {
            [b'\\', b'x', high, low, after @ ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {
                let digit = |byte: &u8| char::from(*byte).to_digit(16).unwrap_or_default() as u8;
                (digit(high) << 4 | digit(low), after)
            }
            [b'\\', escaped, after @ ..] => {
                let byte = match escaped {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'b' => 8,
                    b'a' => 7,
                    other => *other,
                };
                (byte, after)
            }
            [b'"', after @ ..] => return ends_word(after),
            [byte, after @ ..] => (*byte, after),
            [] => return None,
        };
        word.push(byte);
        rest = after;
    }
}

fn single_quoted<'l>(mut rest: &'l [u8], word: &mut Vec<u8>) -> Option<&'l [u8]> {
    loop {
        let (byte, after) = match rest {
            [b'\\', b'\'', after @ ..] => (b'\'', after),
            [b'\'', after @ ..] => return ends_word(after),
            [byte, after @ ..] => (*byte, after),
            [] => return None,
        };
        word.push(byte);
        rest = after;
    }
}

fn ends_word(after: &[u8]) -> Option<&[u8]> {
    after.first().is_none_or(u8::is_ascii_whitespace).then_some(after)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All requests of `bytes`, which come in pieces of `size`.
    fn requests(bytes: &[u8], size: usize) -> Result<Vec<Vec<String>>, Invalid> {
        let (mut decoder, mut buffer, mut found) = (Decoder::default(), BytesMut::new(), Vec::new());
        for piece in bytes.chunks(size) {
            buffer.extend_from_slice(piece);
            while let Some(request) = decoder.next(&mut buffer)? {
                found.push(request.iter().map(|word| word.escape_ascii().to_string()).collect());
            }
        }
        Ok(found)
    }

    #[test]
    fn requests_come_in_two_forms_and_in_pieces_of_any_size() {
        let bytes = b"*2\r\n$3\r\nGET\r\n$4\r\na\r\nb\r\nPING\r\n\r\n*0\r\n*-1\r\n\
            set 'it\\'s' \"\\x41\\n\" x\\n\n*1\r\n$0\r\n\r\n";
        for size in 1..bytes.len() + 1 {
            let found = requests(bytes, size).unwrap();
            assert_eq!(
                found,
                [&["GET", "a\\r\\nb"][..], &["PING"], &["set", "it\\'s", "A\\n", "x\\\\n"], &[""]],
                "in pieces of {size}"
            );
        }
    }

    #[test]
    fn what_is_no_request_is_refused_in_redis_words() {
        let long = |first: &str| [first.as_bytes(), &[b'1'; LINE_BYTES_MAX + 1]].concat();
        for (bytes, text) in [
            (b"*3000000000\r\n".to_vec(), "invalid multibulk length"),
            (b"*+1\r\n".to_vec(), "invalid multibulk length"),
            (b"*1\r\nfoo\r\n".to_vec(), "expected '$', got 'f'"),
            (b"*1\r\n$-10\r\n".to_vec(), "invalid bulk length"),
            (b"*1\r\n$2000000000\r\n".to_vec(), "invalid bulk length"),
            (b"*1\r\n$blabla\r\n".to_vec(), "invalid bulk length"),
            (b"set \"a\r\n".to_vec(), "unbalanced quotes in request"),
            (b"set \"a\"b\r\n".to_vec(), "unbalanced quotes in request"),
            (long("a"), "too big inline request"),
            (long("*"), "too big mbulk count string"),
            (long("*1\r\n$"), "too big bulk count string"),
        ] {
            let error = requests(&bytes, 1_000).unwrap_err();
            assert_eq!(error.to_string(), format!("Protocol error: {text}"));
        }
    }

    #[test]
    fn a_request_is_refused_before_it_exceeds_its_size_limit() {
        let string = [format!("${STRING_BYTES_MAX}\r\n").as_bytes(), &vec![0; 32 << 20], b"\r\n"].concat();
        let (mut decoder, mut bytes) = (Decoder::default(), BytesMut::new());
        for part in [&b"*1\r\n"[..], &string, b"*9\r\n"].into_iter().chain([&string[..]; 8]) {
            bytes.extend_from_slice(part);
            decoder.next(&mut bytes).unwrap();
        }
        let refused = decoder.next(&mut BytesMut::from("$1\r\n")).unwrap_err();
        assert_eq!(refused.0, "the request exceeds the limit of 268435456 bytes");
    }

    /// A head alone takes no memory for what it says is to come.
    #[test]
    fn strings_take_no_room_before_they_come() {
        let mut decoder = Decoder::default();
        assert_eq!(decoder.next(&mut BytesMut::from(&b"*1048576\r\n$3\r\nG"[..])), Ok(None));
        assert!(decoder.strings.capacity() <= STRINGS_AT_ONCE);
    }
}
