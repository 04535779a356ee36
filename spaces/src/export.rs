//! The export format: key-value pairs as a stream of bytes, written and read by embedded stores and by gateways.
//! Its only checksum is at its end, so no pair is known to be intact before the decoder has finished.
//!
//! ```text
//! "nokv export, format 1\n" · pairs · 0 u32le · number of pairs u64le · CRC-32 of all before u32le
//!   pair    length of the key u32le · length of the value u32le · key · value
//! ```
//!
//! Format 2 has the entries of a space. Each value is an encoded [`crate::Value`], with its expiry and media type.

use bytes::Buf as _;
use nokv_percolator::Key;

const HEADER: &[u8] = b"nokv export, format 1\n";
const ENTRIES_HEADER: &[u8] = b"nokv export, format 2\n";
const LENGTHS_BYTES: usize = 8;
const CHECKSUM_BYTES: usize = 4;
const TRAILER_BYTES: usize = 12 + CHECKSUM_BYTES;
/// The limits of a cluster and of an embedded store.
const KEY_BYTES_MAX: usize = Key::USER_KEY_BYTES_MAX;
const VALUE_BYTES_MAX: usize = 4 << 20;

/// Reason why an export cannot be written or read. An export that cannot be read has to be copied or exported again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExportError {
    /// The stream does not start with the header of this format.
    #[error("unrecognized format: not a NoKV export, or one of a newer version")]
    UnknownFormat,
    /// A pair is outside the limits of the format.
    #[error("pair {index} has an empty key, a key over 64 KiB or a value over 4 MiB")]
    InvalidPair {
        /// The number of pairs before it.
        index: u64,
    },
    /// The trailer does not match the pairs.
    #[error("checksum mismatch: the data is corrupt")]
    ChecksumMismatch,
    /// The stream ends before its trailer does.
    #[error("unexpected end of data: it is truncated or corrupt")]
    Truncated,
    /// The stream continues after its trailer.
    #[error("unexpected data after the trailer")]
    TrailingData,
}

fn check_lengths(index: u64, key_bytes: usize, value_bytes: usize) -> Result<(), ExportError> {
    let is_valid = (1..=KEY_BYTES_MAX).contains(&key_bytes) && value_bytes <= VALUE_BYTES_MAX;
    if is_valid { Ok(()) } else { Err(ExportError::InvalidPair { index }) }
}

/// Writes an export. Each call appends to a buffer, which the caller may empty between calls.
#[derive(Debug)]
pub struct ExportEncoder {
    checksum: crc32fast::Hasher,
    pairs: u64,
}

impl ExportEncoder {
    /// The size of the largest value.
    #[doc(hidden)]
    pub const VALUE_BYTES_MAX: usize = VALUE_BYTES_MAX;

    /// Appends the header.
    pub fn begin(out: &mut Vec<u8>) -> Self {
        Self::with_header(HEADER, out)
    }

    /// Appends the header of format 2, whose values the caller encodes.
    #[doc(hidden)]
    pub fn begin_entries(out: &mut Vec<u8>) -> Self {
        Self::with_header(ENTRIES_HEADER, out)
    }

    fn with_header(header: &[u8], out: &mut Vec<u8>) -> Self {
        let mut encoder = Self { checksum: crc32fast::Hasher::new(), pairs: 0 };
        encoder.append(&[header], out);
        encoder
    }

    /// Appends a pair.
    ///
    /// # Errors
    /// [`ExportError::InvalidPair`] for a pair that could not be read back. Nothing is appended.
    pub fn add(&mut self, key: &[u8], value: &[u8], out: &mut Vec<u8>) -> Result<(), ExportError> {
        check_lengths(self.pairs, key.len(), value.len())?;
        self.append(&[&(key.len() as u32).to_le_bytes(), &(value.len() as u32).to_le_bytes(), key, value], out);
        self.pairs += 1;
        Ok(())
    }

    /// Appends the trailer, and returns the number of pairs.
    pub fn finish(mut self, out: &mut Vec<u8>) -> u64 {
        self.append(&[&0u32.to_le_bytes(), &self.pairs.to_le_bytes()], out);
        out.extend(self.checksum.finalize().to_le_bytes());
        self.pairs
    }

    fn append(&mut self, parts: &[&[u8]], out: &mut Vec<u8>) {
        let start = out.len();
        parts.iter().for_each(|part| out.extend_from_slice(part));
        self.checksum.update(out.split_at(start).1);
    }
}

/// A key and its value, in the decoder's buffer.
type Pair<'d> = (&'d [u8], &'d [u8]);

/// Reads an export that arrives in chunks of any size. It buffers one chunk and one pair.
#[derive(Debug, Default)]
pub struct ExportDecoder {
    buffer: Vec<u8>,
    /// Bytes at the start of `buffer` that are decoded.
    consumed: usize,
    checksum: crc32fast::Hasher,
    pairs: u64,
    state: State,
    accepts_entries: bool,
    has_entries: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Header,
    Pairs,
    Verified,
}

impl ExportDecoder {
    /// A decoder that also reads format 2.
    #[doc(hidden)]
    pub fn accepting_entries() -> Self {
        Self { accepts_entries: true, ..Self::default() }
    }

    /// True if the header of format 2 has been read, so that the caller has to decode the values.
    #[doc(hidden)]
    pub fn has_entries(&self) -> bool {
        self.has_entries
    }

    /// Adds the next chunk of the stream.
    pub fn push(&mut self, chunk: &[u8]) {
        self.buffer.drain(..std::mem::take(&mut self.consumed));
        self.buffer.extend_from_slice(chunk);
    }

    /// The next key and value; `None` if more input is needed, or if the export [is verified](Self::is_verified).
    ///
    /// # Errors
    /// If the stream is not an export, or is corrupt.
    pub fn next_pair(&mut self) -> Result<Option<Pair<'_>>, ExportError> {
        if self.state == State::Header {
            self.has_entries = match self.unread().get(..HEADER.len()) {
                None => return Ok(None),
                Some(HEADER) => false,
                Some(ENTRIES_HEADER) if self.accepts_entries => true,
                Some(_) => return Err(ExportError::UnknownFormat),
            };
            self.consume(HEADER.len());
            self.state = State::Pairs;
        }
        let mut unread = self.unread();
        // At least a trailer is still to come.
        if self.state == State::Verified || unread.len() < TRAILER_BYTES {
            return Ok(None);
        }
        let key_bytes = unread.get_u32_le() as usize;
        if key_bytes == 0 {
            let found = (unread.get_u64_le(), unread.get_u32_le());
            self.consume(TRAILER_BYTES - CHECKSUM_BYTES);
            if found != (self.pairs, self.checksum.clone().finalize()) {
                return Err(ExportError::ChecksumMismatch);
            }
            self.consumed += CHECKSUM_BYTES;
            self.state = State::Verified;
            return Ok(None);
        }
        let value_bytes = unread.get_u32_le() as usize;
        check_lengths(self.pairs, key_bytes, value_bytes)?;
        if unread.len() < key_bytes + value_bytes {
            return Ok(None);
        }
        self.pairs += 1;
        let (_, pair) = self.consume(LENGTHS_BYTES + key_bytes + value_bytes).split_at(LENGTHS_BYTES);
        Ok(Some(pair.split_at(key_bytes)))
    }

    /// True once the trailer has been read, and matches all pairs.
    pub fn is_verified(&self) -> bool {
        self.state == State::Verified
    }

    /// Checks that the input so far is exactly one export. Call it once [`Self::next_pair`] has returned `None`.
    ///
    /// # Errors
    /// [`ExportError::Truncated`] or [`ExportError::TrailingData`].
    pub fn check_complete(&self) -> Result<(), ExportError> {
        match (self.is_verified(), self.unread()) {
            (false, _) => Err(ExportError::Truncated),
            (true, []) => Ok(()),
            (true, _) => Err(ExportError::TrailingData),
        }
    }

    fn unread(&self) -> &[u8] {
        self.buffer.split_at(self.consumed).1
    }

    /// Takes bytes that the caller has seen in [`Self::unread`], and adds them to the checksum.
    fn consume(&mut self, bytes: usize) -> &[u8] {
        let (taken, _) = self.buffer.split_at(self.consumed).1.split_at(bytes);
        self.checksum.update(taken);
        self.consumed += bytes;
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

    /// Written by `nokv db export` and by `GET /export` of release 0.2.
    const RELEASED: [&[u8]; 2] =
        [include_bytes!("../testdata/embedded-0.2.export"), include_bytes!("../testdata/gateway-0.2.export")];

    fn encode(pairs: &Pairs) -> Vec<u8> {
        let mut out = Vec::new();
        let mut encoder = ExportEncoder::begin(&mut out);
        pairs.iter().for_each(|(key, value)| encoder.add(key, value, &mut out).unwrap());
        assert_eq!(encoder.finish(&mut out), pairs.len() as u64);
        out
    }

    fn decode(bytes: &[u8], chunk_bytes: usize) -> Result<Pairs, ExportError> {
        let (mut decoder, mut pairs) = (ExportDecoder::default(), Vec::new());
        for chunk in bytes.chunks(chunk_bytes) {
            decoder.push(chunk);
            while let Some((key, value)) = decoder.next_pair()? {
                pairs.push((key.to_vec(), value.to_vec()));
            }
        }
        decoder.check_complete().map(|()| pairs)
    }

    #[test]
    fn exports_of_release_0_2_decode_and_encode_to_the_same_bytes() {
        let pairs: [(&[u8], &[u8]); 4] = [(b"a", b"1"), (b"b", b""), (b"c\n", b"three"), (b"\xff\0", b"\xff")];
        let pairs: Pairs = pairs.iter().map(|(key, value)| (key.to_vec(), value.to_vec())).collect();
        for export in RELEASED {
            assert_eq!(decode(export, 5), Ok(pairs.clone()));
            assert_eq!(encode(&pairs), export);
        }
    }

    #[test]
    fn random_pairs_round_trip_in_chunks_of_any_size() {
        let mut random = fastrand::Rng::with_seed(7);
        for _ in 0..300 {
            let (count, chunk_bytes) = (random.usize(..8), random.usize(1..100));
            let mut bytes = |least| (0..random.usize(least..40)).map(|_| random.u8(..3)).collect();
            let pairs: Pairs = (0..count).map(|_| (bytes(1), bytes(0))).collect();
            assert_eq!(decode(&encode(&pairs), chunk_bytes), Ok(pairs));
        }
    }

    #[test]
    fn every_truncation_and_every_flipped_bit_is_detected() {
        let export = RELEASED[0];
        for at in 0..export.len() {
            assert_eq!(decode(&export[..at], 7), Err(ExportError::Truncated), "{at}");
            for bit in 0..8 {
                let mut corrupt = export.to_vec();
                corrupt[at] ^= 1 << bit;
                assert!(decode(&corrupt, 7).is_err(), "bit {bit} of byte {at}");
            }
        }
        assert_eq!(decode(&[export, b"x"].concat(), 7), Err(ExportError::TrailingData));
    }

    #[test]
    fn the_encoder_accepts_exactly_what_the_decoder_reads() {
        let largest = vec![(vec![1; KEY_BYTES_MAX], vec![2; VALUE_BYTES_MAX])];
        assert!(decode(&encode(&largest), 1 << 20) == Ok(largest));
        for (key_bytes, value_bytes) in [(0, 1), (KEY_BYTES_MAX + 1, 1), (1, VALUE_BYTES_MAX + 1)] {
            let mut out = Vec::new();
            let added = ExportEncoder::begin(&mut out).add(&vec![1; key_bytes], &vec![2; value_bytes], &mut out);
            assert_eq!((added, &out[..]), (Err(ExportError::InvalidPair { index: 0 }), HEADER));
        }
    }
}
