//! Stored rows and index entries. A column is decoded when it is asked for, and only then.
//!
//! ```text
//!   row key      t  table  _r  handle
//!   row value    128  flags  values:u16  nulls:u16  ids of the values  ids of the NULLs  end offsets  data
//!   index key    t  table  _i  index  a datum for each column  [the handle's datum]
//!   index value  the handle, if the key lacks it
//! ```
//!
//! The numbers of a row value are little endian. Ids and offsets have 1 and 2 bytes, or 4 each in a large row.

use std::borrow::Cow;
use std::cmp::Ordering;

use crate::column::Column;
use crate::datum::{Datum, Kind, decode_int, decode_real, decode_uint, take_ordered};
use crate::error::Error;

pub(crate) const ROW_FORMAT: u8 = 128;
pub(crate) const LARGE_ROW: u8 = 1;

const BAD_ROW: Error = Error::Data("invalid row");
pub(crate) const BAD_INDEX_KEY: Error = Error::Data("invalid index key");

/// What a scan reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    Table,
    Index,
}

pub(crate) struct Row<'a> {
    columns: &'a [Column],
    stored: Stored<'a>,
}

enum Stored<'a> {
    Table { handle: i64, value: RowValue<'a> },
    Index { datums: &'a [u8], value: &'a [u8] },
}

impl<'a> Row<'a> {
    pub fn new(layout: Layout, columns: &'a [Column], key: &'a [u8], value: &'a [u8]) -> Result<Self, Error> {
        let stored = match layout {
            Layout::Table => Stored::Table {
                handle: after_table(key, b"_r").and_then(decode_int).ok_or(Error::Data("invalid row key"))?,
                value: RowValue::parse(value).ok_or(BAD_ROW)?,
            },
            Layout::Index => Stored::Index { datums: index_datums(key)?, value },
        };
        Ok(Row { columns, stored })
    }

    /// The value of the scan's column at `position`.
    pub fn get(&self, position: usize) -> Result<Datum<'a>, Error> {
        let column = self.columns.get(position).ok_or(Error::Malformed("no such column"))?;
        match self.stored {
            Stored::Table { handle, .. } if column.is_handle => column.adopt(Datum::Int(handle)),
            Stored::Table { ref value, .. } => value.get(column),
            Stored::Index { mut datums, value } => {
                for _ in 0..position {
                    take_ordered(&mut datums).ok_or(BAD_INDEX_KEY)?;
                }
                column.adopt(if datums.is_empty() && column.is_handle {
                    Datum::Uint(decode_uint(value).ok_or(Error::Data("invalid handle in an index"))?)
                } else {
                    Datum::take(&mut datums).ok_or(BAD_INDEX_KEY)?
                })
            }
        }
    }
}

/// The datums of an index key.
pub(crate) fn index_datums(key: &[u8]) -> Result<&[u8], Error> {
    after_table(key, b"_i").and_then(|rest| rest.get(8..)).ok_or(BAD_INDEX_KEY)
}

fn after_table<'a>(key: &'a [u8], separator: &[u8; 2]) -> Option<&'a [u8]> {
    key.strip_prefix(b"t")?.get(8..)?.strip_prefix(separator)
}

struct RowValue<'a> {
    ids: Numbers<'a>,
    null_ids: Numbers<'a>,
    ends: Numbers<'a>,
    data: &'a [u8],
}

impl<'a> RowValue<'a> {
    fn parse(value: &'a [u8]) -> Option<Self> {
        let (&[ROW_FORMAT, flags, v0, v1, n0, n1], mut rest) = value.split_first_chunk()? else { return None };
        let (id_width, end_width) = if flags & LARGE_ROW != 0 { (4, 4) } else { (1, 2) };
        let mut take = |count: [u8; 2], width: usize| {
            let count = usize::from(u16::from_le_bytes(count));
            Some(Numbers { bytes: rest.split_off(..count * width)?, count, width })
        };
        let (ids, null_ids, ends) = (take([v0, v1], id_width)?, take([n0, n1], id_width)?, take([v0, v1], end_width)?);
        Some(RowValue { ids, null_ids, ends, data: rest })
    }

    fn get(&self, column: &'a Column) -> Result<Datum<'a>, Error> {
        match self.ids.find(column.id) {
            Some(index) => self.decode(index, column.kind.clone()?).ok_or(BAD_ROW),
            None if self.null_ids.find(column.id).is_some() => Ok(Datum::Null),
            None => column.adopt(column.default.borrowed()),
        }
    }

    fn decode(&self, index: usize, kind: Kind) -> Option<Datum<'a>> {
        let start = if index == 0 { 0 } else { self.ends.get(index - 1)? };
        let bytes = self.data.get(start as usize..self.ends.get(index)? as usize)?;
        Some(match kind {
            Kind::Int => {
                let bits = little_endian(bytes)?;
                let unused = 64 - 8 * bytes.len();
                Datum::Int((bits << unused) as i64 >> unused)
            }
            Kind::Uint => Datum::Uint(little_endian(bytes)?),
            Kind::Real => Datum::Real(decode_real(bytes)?),
            Kind::Bytes => Datum::Bytes(Cow::Borrowed(bytes)),
        })
    }
}

/// An array of unsigned numbers of `width` bytes each.
struct Numbers<'a> {
    bytes: &'a [u8],
    count: usize,
    width: usize,
}

impl Numbers<'_> {
    fn get(&self, index: usize) -> Option<u64> {
        little_endian(self.bytes.get(index * self.width..(index + 1) * self.width)?)
    }

    /// The index of a number, if they are sorted.
    fn find(&self, number: i64) -> Option<usize> {
        let number = u64::try_from(number).ok()?;
        let (mut low, mut high) = (0, self.count);
        while low < high {
            let middle = low.midpoint(high);
            match self.get(middle)?.cmp(&number) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Some(middle),
                Ordering::Greater => high = middle,
            }
        }
        None
    }
}

fn little_endian(bytes: &[u8]) -> Option<u64> {
    match *bytes {
        [a] => Some(a.into()),
        [a, b] => Some(u16::from_le_bytes([a, b]).into()),
        [a, b, c, d] => Some(u32::from_le_bytes([a, b, c, d]).into()),
        _ => bytes.try_into().ok().map(u64::from_le_bytes),
    }
}
