//! Builders of rows and requests as TinySQL writes them, a reader of responses, and a source in memory.
//! For tests, the simulator and benchmarks.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use prost::Message;

use crate::column::Column;
pub use crate::datum::Kind;
use crate::datum::{Datum, encode_int, encode_real};
use crate::row::{LARGE_ROW, Layout, ROW_FORMAT, Row};
pub use crate::tipb::Expr;
use crate::tipb::{self, analyze_type, executor_type, expr_type};
use crate::{Direction, Error, KeyRange, Source};

/// The flags of a `SELECT`.
pub const SELECT_FLAGS: u64 = 226;

/// An SQL value.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum Value {
    Null,
    Int(i64),
    Uint(u64),
    Real(f64),
    Bytes(Vec<u8>),
}

impl Value {
    /// Its encoding in results, default values and samples.
    pub fn compact(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.datum().put_compact(&mut out);
        out
    }

    /// Its encoding in keys.
    pub fn ordered(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.datum().put_ordered(&mut out);
        out
    }

    fn datum(&self) -> Datum<'_> {
        match self {
            Value::Null => Datum::Null,
            Value::Int(value) => Datum::Int(*value),
            Value::Uint(value) => Datum::Uint(*value),
            Value::Real(value) => Datum::Real(*value),
            Value::Bytes(bytes) => Datum::Bytes(Cow::Borrowed(bytes)),
        }
    }

    fn of(datum: Datum<'_>) -> Value {
        match datum {
            Datum::Null => Value::Null,
            Datum::Int(value) => Value::Int(value),
            Datum::Uint(value) => Value::Uint(value),
            Datum::Real(value) => Value::Real(value),
            Datum::Bytes(bytes) => Value::Bytes(bytes.into_owned()),
        }
    }

    /// Its encoding in a row; `None` for NULL.
    fn stored(&self) -> Option<Vec<u8>> {
        let shortest = |bits: u64, fits: &dyn Fn(usize) -> bool| {
            let width = [1, 2, 4].into_iter().find(|width| fits(8 * width)).unwrap_or(8);
            bits.to_le_bytes().into_iter().take(width).collect()
        };
        Some(match self {
            Value::Null => return None,
            Value::Int(value) => shortest(*value as u64, &|bits| matches!(value >> (bits - 1), 0 | -1)),
            Value::Uint(value) => shortest(*value, &|bits| value >> bits == 0),
            Value::Real(value) => encode_real(*value).to_vec(),
            Value::Bytes(bytes) => bytes.clone(),
        })
    }
}

/// The key of a row.
pub fn row_key(table: i64, handle: i64) -> Vec<u8> {
    [&b"t"[..], &encode_int(table), b"_r", &encode_int(handle)].concat()
}

/// The keys of all rows of a table.
pub fn table_range(table: i64) -> KeyRange {
    let bound = |separator: &[u8]| [&b"t"[..], &encode_int(table), separator].concat();
    KeyRange { start: bound(b"_r"), end: bound(b"_s") }
}

/// The key of an index entry. Unless the index is unique, the last of the values is the handle.
pub fn index_key(table: i64, index: i64, values: &[Value]) -> Vec<u8> {
    let prefix = [&b"t"[..], &encode_int(table), b"_i", &encode_int(index)].concat();
    prefix.into_iter().chain(values.iter().flat_map(Value::ordered)).collect()
}

/// The keys of all entries of an index.
pub fn index_range(table: i64, index: i64) -> KeyRange {
    KeyRange { start: index_key(table, index, &[]), end: index_key(table, index + 1, &[]) }
}

/// The value of a row with these values, by the ids of their columns.
pub fn row_value(columns: &[(i64, Value)]) -> Vec<u8> {
    let sorted: BTreeMap<i64, Option<Vec<u8>>> = columns.iter().map(|(id, value)| (*id, value.stored())).collect();
    let (values, nulls): (Vec<_>, Vec<_>) = sorted.into_iter().partition(|(_, stored)| stored.is_some());
    let (mut data, mut ends) = (Vec::<u8>::new(), Vec::new());
    for (_, stored) in &values {
        data.extend(stored.iter().flatten());
        ends.push(data.len());
    }
    let is_large = data.len() > 0xffff || columns.iter().any(|(id, _)| *id > 0xff);
    let (flags, id_width, end_width) = if is_large { (LARGE_ROW, 4, 4) } else { (0, 1, 2) };
    let mut out = vec![ROW_FORMAT, flags];
    out.extend([values.len(), nulls.len()].into_iter().flat_map(|count| (count as u16).to_le_bytes()));
    out.extend(values.iter().chain(&nulls).flat_map(|(id, _)| id.to_le_bytes().into_iter().take(id_width)));
    out.extend(ends.iter().flat_map(|end| end.to_le_bytes().into_iter().take(end_width)));
    out.extend(data);
    out
}

/// Reads one column of a row's value.
pub fn row_column(value: &[u8], id: i64, kind: Kind) -> Result<Value, Error> {
    let columns = [Column::new(&column_info(id, kind))?];
    Row::new(Layout::Table, &columns, b"t\0\0\0\0\0\0\0\0_r\0\0\0\0\0\0\0\0", value)?.get(0).map(Value::of)
}

/// A type as the protocol has it.
pub fn field_type(kind: Kind) -> tipb::FieldType {
    match kind {
        Kind::Int => tipb::FieldType { tp: 8, flag: 0 },
        Kind::Uint => tipb::FieldType { tp: 8, flag: tipb::UNSIGNED_FLAG },
        Kind::Real => tipb::FieldType { tp: 5, flag: 0 },
        Kind::Bytes => tipb::FieldType { tp: 15, flag: 0 },
    }
}

/// A column without a default value. The id -1 is the handle.
pub fn column_info(id: i64, kind: Kind) -> tipb::ColumnInfo {
    let tipb::FieldType { tp, flag } = field_type(kind);
    tipb::ColumnInfo { column_id: id, tp, flag, ..Default::default() }
}

/// Messages as a request holds them.
pub fn encode_all<M: Message>(messages: impl IntoIterator<Item = M>) -> Vec<Bytes> {
    messages.into_iter().map(|message| message.encode_to_vec().into()).collect()
}

/// The scan's column at `position`.
pub fn column(position: usize) -> Expr {
    Expr { tp: expr_type::COLUMN_REF, val: encode_int(position as i64).to_vec(), ..Default::default() }
}

/// A constant.
pub fn constant(value: Value) -> Expr {
    let (tp, val) = match value {
        Value::Null => (expr_type::NULL, Vec::new()),
        Value::Int(value) => (expr_type::INT64, encode_int(value).to_vec()),
        Value::Uint(value) => (expr_type::UINT64, value.to_be_bytes().to_vec()),
        Value::Real(value) => (expr_type::FLOAT64, encode_real(value).to_vec()),
        Value::Bytes(bytes) => (expr_type::BYTES, bytes),
    };
    Expr { tp, val, ..Default::default() }
}

/// A call of a scalar function, such as 100 for `<` on integers.
pub fn call(signature: i32, arguments: Vec<Expr>) -> Expr {
    Expr { tp: expr_type::SCALAR_FUNC, sig: signature, children: encode_all(arguments), ..Default::default() }
}

/// An aggregate function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i32)]
#[allow(missing_docs)]
pub enum Aggregate {
    Count = expr_type::COUNT,
    Sum = expr_type::SUM,
    Avg = expr_type::AVG,
    Min = expr_type::MIN,
    Max = expr_type::MAX,
    First = expr_type::FIRST,
}

/// Builds the `data` of a request of [`TYPE_DAG`](crate::TYPE_DAG), one executor after the other.
#[derive(Clone, Debug)]
pub struct Dag {
    executors: Vec<tipb::Executor>,
    outputs: Vec<u32>,
    flags: u64,
}

impl Dag {
    /// A scan of a table's columns, by their ids. The id -1 is the handle.
    pub fn table_scan(table: i64, columns: &[(i64, Kind)]) -> Dag {
        Dag::table_scan_of(table, columns.iter().map(|&(id, kind)| column_info(id, kind)).collect())
    }

    /// The same with complete descriptions of the columns.
    pub fn table_scan_of(table: i64, columns: Vec<tipb::ColumnInfo>) -> Dag {
        let width = columns.len();
        let tbl_scan = Some(tipb::TableScan { table_id: table, columns: encode_all(columns), desc: false });
        Dag::new(tipb::Executor { tp: executor_type::TABLE_SCAN, tbl_scan, ..Default::default() }, width)
    }

    /// A scan of an index's columns, after which the handle may follow.
    pub fn index_scan(table: i64, index: i64, columns: &[(i64, Kind)]) -> Dag {
        let encoded = encode_all(columns.iter().map(|&(id, kind)| column_info(id, kind)));
        let idx_scan = Some(tipb::IndexScan { table_id: table, index_id: index, columns: encoded, desc: false });
        Dag::new(tipb::Executor { tp: executor_type::INDEX_SCAN, idx_scan, ..Default::default() }, columns.len())
    }

    fn new(scan: tipb::Executor, width: usize) -> Dag {
        Dag { executors: vec![scan], outputs: (0..width as u32).collect(), flags: SELECT_FLAGS }
    }

    /// Scans backwards.
    pub fn descending(mut self) -> Dag {
        for executor in &mut self.executors {
            executor.tbl_scan.iter_mut().for_each(|scan| scan.desc = true);
            executor.idx_scan.iter_mut().for_each(|scan| scan.desc = true);
        }
        self
    }

    /// Keeps the rows for which the condition is true.
    pub fn filter(self, condition: Expr) -> Dag {
        let selection = Some(tipb::Selection { conditions: encode_all([condition]) });
        self.then(tipb::Executor { tp: executor_type::SELECTION, selection, ..Default::default() })
    }

    /// Gives a row for each group: the aggregates, then the group's values.
    pub fn aggregate(self, functions: Vec<(Aggregate, Expr)>, group_by: Vec<Expr>) -> Dag {
        let averages = functions.iter().filter(|(function, _)| *function == Aggregate::Avg).count();
        let width = (functions.len() + averages + group_by.len()) as u32;
        let calls = functions.into_iter().map(|(tp, operand)| Expr { tp: tp as i32, ..call(0, vec![operand]) });
        let aggregation = Some(tipb::Aggregation { group_by: encode_all(group_by), agg_func: encode_all(calls) });
        self.then(tipb::Executor { tp: executor_type::AGGREGATION, aggregation, ..Default::default() })
            .outputs((0..width).collect())
    }

    /// Keeps the first `limit` rows in an order: expressions, each with whether it is descending.
    pub fn top(self, order: Vec<(Expr, bool)>, limit: u64) -> Dag {
        let order_by = encode_all(order.into_iter().map(|(expr, desc)| tipb::ByItem { expr: Some(expr), desc }));
        let top_n = Some(tipb::TopN { order_by, limit });
        self.then(tipb::Executor { tp: executor_type::TOP_N, top_n, ..Default::default() })
    }

    /// Keeps the first `limit` rows.
    pub fn limit(self, limit: u64) -> Dag {
        self.then(tipb::Executor { tp: executor_type::LIMIT, limit: Some(tipb::Limit { limit }), ..Default::default() })
    }

    /// Adds any executor.
    pub fn then(mut self, executor: tipb::Executor) -> Dag {
        self.executors.push(executor);
        self
    }

    /// Returns these columns instead of all.
    pub fn outputs(self, outputs: Vec<u32>) -> Dag {
        Dag { outputs, ..self }
    }

    /// Sets other flags than [`SELECT_FLAGS`].
    pub fn flags(self, flags: u64) -> Dag {
        Dag { flags, ..self }
    }

    /// The request's `data`.
    pub fn encode(self) -> Vec<u8> {
        let executors = encode_all(self.executors);
        tipb::DagRequest { executors, flags: self.flags, output_offsets: self.outputs }.encode_to_vec()
    }
}

/// The `data` of a request of [`TYPE_ANALYZE`](crate::TYPE_ANALYZE) for a table's columns, with TinySQL's sizes.
pub fn analyze_columns(columns: &[(i64, Kind)]) -> Vec<u8> {
    let col_req = Some(tipb::AnalyzeColumnsReq {
        bucket_size: 256,
        sample_size: 1000,
        sketch_size: 10_000,
        columns_info: encode_all(columns.iter().map(|&(id, kind)| column_info(id, kind))),
        cmsketch_depth: 5,
        cmsketch_width: 2048,
    });
    tipb::AnalyzeReq { tp: analyze_type::COLUMNS, col_req, idx_req: None }.encode_to_vec()
}

/// The same for an index of so many columns.
pub fn analyze_index(num_columns: i32) -> Vec<u8> {
    let request = tipb::AnalyzeIndexReq { bucket_size: 256, num_columns, cmsketch_depth: 5, cmsketch_width: 2048 };
    tipb::AnalyzeReq { tp: analyze_type::INDEX, idx_req: Some(request), col_req: None }.encode_to_vec()
}

/// The rows of a response to a [`Dag`], each of `width` columns. An error of SQL is returned as `code: message`.
pub fn rows(response_data: &[u8], width: usize) -> Result<Vec<Vec<Value>>, String> {
    let response = tipb::SelectResponse::decode(response_data).map_err(|error| error.to_string())?;
    if let Some(error) = response.error {
        return Err(format!("{}: {}", error.code, error.msg));
    }
    let mut rows = Vec::new();
    for chunk in &response.chunks {
        let mut data = chunk.rows_data.as_slice();
        while !data.is_empty() {
            let row: Option<Vec<Value>> = (0..width.max(1)).map(|_| Datum::take(&mut data).map(Value::of)).collect();
            rows.push(row.ok_or("a chunk does not hold whole rows")?);
        }
    }
    Ok(rows)
}

/// A source in memory.
#[derive(Clone, Debug, Default)]
pub struct Pairs(pub BTreeMap<Vec<u8>, Vec<u8>>);

impl Source for Pairs {
    type Error = Infallible;

    fn scan(
        &mut self,
        range: &KeyRange,
        direction: Direction,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), Infallible> {
        let end = if range.end.is_empty() { Bound::Unbounded } else { Bound::Excluded(range.end.as_slice()) };
        let mut pairs = self.0.range::<[u8], _>((Bound::Included(range.start.as_slice()), end));
        let _ = match direction {
            Direction::Forward => pairs.try_for_each(|(key, value)| visit(key, value)),
            Direction::Backward => pairs.rev().try_for_each(|(key, value)| visit(key, value)),
        };
        Ok(())
    }
}
