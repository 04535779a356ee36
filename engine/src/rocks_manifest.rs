//! A copy of RocksDB's manifest to which edits can be added: tables are left out, blob files are entered.
//! The layouts are those of RocksDB's `db/log_format.h` and `db/version_edit.h`.

const BLOCK_BYTES: usize = 32 << 10;
/// Checksum, length and type of a fragment.
const HEADER_BYTES: usize = 7;
const FULL: u8 = 1;
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;
const LAST: u8 = 4;

const DELETED_FILE: u64 = 6;
const COLUMN_FAMILY: u64 = 200;
const COLUMN_FAMILY_ADD: u64 = 201;
const BLOB_FILE_ADDITION: u64 = 400;

/// The edits of a manifest, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest(Vec<Vec<u8>>);

impl Manifest {
    /// Reads the edits up to the first one that is incomplete or damaged.
    pub fn decode(file: &[u8]) -> Self {
        Self::decode_prefix(file).0
    }

    /// True if a manifest, or a write-ahead log, which has the same framing, has no damaged record.
    pub fn is_intact(file: &[u8]) -> bool {
        Self::decode_prefix(file).1
    }

    fn decode_prefix(file: &[u8]) -> (Self, bool) {
        let (mut edits, mut edit) = (Vec::new(), Vec::new());
        for mut block in file.chunks(BLOCK_BYTES) {
            while let Some((&[a, b, c, d, low, high], rest)) = block.split_first_chunk()
                && !rest.is_empty()
            {
                let fragment = rest.split_at_checked(1 + usize::from(u16::from_le_bytes([low, high])));
                let fragment = fragment.filter(|(typed, _)| masked_crc32c(typed) == u32::from_le_bytes([a, b, c, d]));
                let Some(([kind, bytes @ ..], next)) = fragment else { return (Self(edits), false) };
                edit.extend(bytes);
                if matches!(*kind, FULL | LAST) {
                    edits.push(std::mem::take(&mut edit));
                }
                block = next;
            }
        }
        (Self(edits), true)
    }

    /// The file with these edits.
    pub fn encode(&self) -> Vec<u8> {
        let mut file = Vec::new();
        for edit in &self.0 {
            let (mut rest, mut is_first) = (edit.as_slice(), true);
            while is_first || !rest.is_empty() {
                let left = BLOCK_BYTES - file.len() % BLOCK_BYTES;
                let Some(room) = left.checked_sub(HEADER_BYTES) else {
                    file.resize(file.len() + left, 0);
                    continue;
                };
                let (bytes, next) = rest.split_at(rest.len().min(room));
                let kind = match (is_first, next.is_empty()) {
                    (true, true) => FULL,
                    (true, false) => FIRST,
                    (false, false) => MIDDLE,
                    (false, true) => LAST,
                };
                let typed = [&[kind], bytes].concat();
                file.extend(masked_crc32c(&typed).to_le_bytes());
                file.extend((bytes.len() as u16).to_le_bytes());
                file.extend(typed);
                (rest, is_first) = (next, false);
            }
        }
        file
    }

    /// The same without a table.
    pub fn without_table(&self, family: u64, level: u64, number: u64) -> Self {
        let mut manifest = self.clone();
        manifest.0.push(varints(&[DELETED_FILE, level, number, COLUMN_FAMILY, family]));
        manifest
    }

    /// Enters a blob file where its column family is created: it must precede the tables that refer to it.
    pub fn add_blob_file(&mut self, (family, name): (u64, &str), number: u64, values: u64, bytes: u64) {
        let creation = [varints(&[COLUMN_FAMILY_ADD, name.len() as u64]), name.into()].concat();
        let created = self.0.iter().position(|edit| edit.windows(creation.len()).any(|part| part == creation));
        // No checksum method, no checksum, and the end of the file's fields.
        let edit = varints(&[BLOB_FILE_ADDITION, number, values, bytes, 0, 0, 0, COLUMN_FAMILY, family]);
        self.0.insert(created.map_or(0, |at| at + 1), edit);
    }
}

/// CRC-32C as RocksDB stores it.
pub(crate) fn masked_crc32c(bytes: &[u8]) -> u32 {
    static TABLE: std::sync::LazyLock<[u32; 256]> = std::sync::LazyLock::new(|| {
        let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0x82f6_3b78);
        std::array::from_fn(|byte| (0..8).fold(byte as u32, shift))
    });
    let table = &*TABLE;
    let step = |crc: u32, byte: &u8| (crc >> 8) ^ table.get(usize::from(crc as u8 ^ byte)).copied().unwrap_or(0);
    (!bytes.iter().fold(!0, step)).rotate_right(15).wrapping_add(0xa282_ead8)
}

fn varints(numbers: &[u64]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for mut number in numbers.iter().copied() {
        while number >= 0x80 {
            bytes.push(number as u8 | 0x80);
            number >>= 7;
        }
        bytes.push(number as u8);
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edits_of_any_size_are_read_again_and_damage_leaves_a_prefix() {
        for first in BLOCK_BYTES - 16..BLOCK_BYTES {
            let manifest = Manifest(vec![vec![1; first], vec![2; 70_000], Vec::new(), vec![3; 5]]);
            let mut file = manifest.encode();
            assert_eq!(Manifest::decode(&file), manifest);
            file[50_000] ^= 1;
            assert_eq!(Manifest::decode(&file).0, manifest.0[..1]);
        }
    }
}
