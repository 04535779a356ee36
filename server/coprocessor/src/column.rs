//! The columns of a scan, as a request describes them.
//! Stored values carry no type: the column says how their bytes are read.

use bytes::Bytes;
use prost::Message;

use crate::datum::{Datum, Kind};
use crate::error::Error;
use crate::tipb;

/// The id of the handle of a table without an integer primary key.
const HANDLE_ID: i64 = -1;
/// MySQL's type `CHAR`, and its largest length.
const TYPE_CHAR: i32 = 254;
const CHAR_LENGTH_MAX: i32 = 255;

#[derive(Debug)]
pub(crate) struct Column {
    pub id: i64,
    /// An error for a type that TinySQL can declare but has no values of. Its NULLs can be read.
    pub kind: Result<Kind, Error>,
    /// Whether the value is the row's handle, which is a part of its key.
    pub is_handle: bool,
    pub is_primary_key: bool,
    /// The value in rows that were written before the column was added.
    pub default: Datum<'static>,
    /// The declared length of a `CHAR`.
    pub char_length: Option<usize>,
}

impl Column {
    pub fn decode_all(encoded: Vec<Bytes>, max: usize) -> Result<Vec<Column>, Error> {
        Error::check_size(encoded.len(), max, "columns")?;
        encoded.into_iter().map(|bytes| Column::new(&Message::decode(bytes)?)).collect()
    }

    pub fn new(info: &tipb::ColumnInfo) -> Result<Column, Error> {
        let default = match info.default_val.as_slice() {
            [] => Datum::Null,
            mut bytes => Datum::take(&mut bytes).ok_or(Error::Malformed("invalid default value"))?.into_owned(),
        };
        Ok(Column {
            id: info.column_id,
            kind: kind_of(info.tp, info.flag),
            is_handle: info.pk_handle || info.column_id == HANDLE_ID,
            is_primary_key: info.pk_handle,
            default,
            char_length: (info.tp == TYPE_CHAR).then_some(info.column_len.clamp(0, CHAR_LENGTH_MAX) as usize),
        })
    }

    /// Checks that a datum has the column's type. An unsigned handle is stored as the signed integer of the same bits.
    pub fn adopt<'a>(&self, datum: Datum<'a>) -> Result<Datum<'a>, Error> {
        if datum.is_null() {
            return Ok(datum);
        }
        match (datum, self.kind.clone()?) {
            (Datum::Int(bits), Kind::Uint) => Ok(Datum::Uint(bits as u64)),
            (Datum::Uint(bits), Kind::Int) => Ok(Datum::Int(bits as i64)),
            (datum @ Datum::Int(_), Kind::Int)
            | (datum @ Datum::Uint(_), Kind::Uint)
            | (datum @ Datum::Real(_), Kind::Real)
            | (datum @ Datum::Bytes(_), Kind::Bytes) => Ok(datum),
            _ => Err(Error::Data("a value does not have its column's type")),
        }
    }
}

/// The kind of one of MySQL's column types.
pub(crate) fn kind_of(tp: i32, flag: u32) -> Result<Kind, Error> {
    match tp {
        1..=3 | 8 | 9 if flag & tipb::UNSIGNED_FLAG != 0 => Ok(Kind::Uint),
        1..=3 | 8 | 9 => Ok(Kind::Int),
        4 | 5 => Ok(Kind::Real),
        15 | 249..=254 => Ok(Kind::Bytes),
        // BIT
        16 => Ok(Kind::Uint),
        _ => Err(Error::Unsupported { what: "column type", code: tp.into() }),
    }
}
