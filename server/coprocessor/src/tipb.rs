//! The messages of the protobuf package `tipb`, with the fields that TinySQL uses.
//! Repeated messages of a request stay encoded until their number and depth have been checked against the limits.
#![allow(missing_docs, reason = "the names are the protocol's")]

use bytes::Bytes;
use prost::Message;

/// Values of [`Executor::tp`].
pub mod executor_type {
    pub const TABLE_SCAN: i32 = 0;
    pub const INDEX_SCAN: i32 = 1;
    pub const SELECTION: i32 = 2;
    pub const AGGREGATION: i32 = 3;
    pub const TOP_N: i32 = 4;
    pub const LIMIT: i32 = 5;
}

/// Values of [`Expr::tp`].
pub mod expr_type {
    pub const NULL: i32 = 0;
    pub const INT64: i32 = 1;
    pub const UINT64: i32 = 2;
    pub const FLOAT32: i32 = 3;
    pub const FLOAT64: i32 = 4;
    pub const STRING: i32 = 5;
    pub const BYTES: i32 = 6;
    pub const COLUMN_REF: i32 = 201;
    pub const COUNT: i32 = 3001;
    pub const SUM: i32 = 3002;
    pub const AVG: i32 = 3003;
    pub const MIN: i32 = 3004;
    pub const MAX: i32 = 3005;
    pub const FIRST: i32 = 3006;
    pub const SCALAR_FUNC: i32 = 10_000;
}

/// Values of [`AnalyzeReq::tp`].
pub mod analyze_type {
    pub const INDEX: i32 = 0;
    pub const COLUMNS: i32 = 1;
}

/// The bit of a column's or a field type's `flag` that makes an integer unsigned.
pub const UNSIGNED_FLAG: u32 = 32;

#[derive(Clone, PartialEq, Message)]
pub struct DagRequest {
    /// Each an encoded [`Executor`].
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub executors: Vec<Bytes>,
    #[prost(uint64, tag = "4")]
    pub flags: u64,
    #[prost(uint32, repeated, tag = "5")]
    pub output_offsets: Vec<u32>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Executor {
    #[prost(int32, tag = "1")]
    pub tp: i32,
    #[prost(message, optional, tag = "2")]
    pub tbl_scan: Option<TableScan>,
    #[prost(message, optional, tag = "3")]
    pub idx_scan: Option<IndexScan>,
    #[prost(message, optional, tag = "4")]
    pub selection: Option<Selection>,
    #[prost(message, optional, tag = "5")]
    pub aggregation: Option<Aggregation>,
    #[prost(message, optional, tag = "6")]
    pub top_n: Option<TopN>,
    #[prost(message, optional, tag = "7")]
    pub limit: Option<Limit>,
}

#[derive(Clone, PartialEq, Message)]
pub struct TableScan {
    #[prost(int64, tag = "1")]
    pub table_id: i64,
    /// Each an encoded [`ColumnInfo`].
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub columns: Vec<Bytes>,
    #[prost(bool, tag = "3")]
    pub desc: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct IndexScan {
    #[prost(int64, tag = "1")]
    pub table_id: i64,
    #[prost(int64, tag = "2")]
    pub index_id: i64,
    /// Each an encoded [`ColumnInfo`].
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub columns: Vec<Bytes>,
    #[prost(bool, tag = "4")]
    pub desc: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct Selection {
    /// Each an encoded [`Expr`].
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub conditions: Vec<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Aggregation {
    /// Each an encoded [`Expr`].
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub group_by: Vec<Bytes>,
    /// Each an encoded [`Expr`].
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub agg_func: Vec<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
pub struct TopN {
    /// Each an encoded [`ByItem`].
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub order_by: Vec<Bytes>,
    #[prost(uint64, tag = "2")]
    pub limit: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct ByItem {
    #[prost(message, optional, tag = "1")]
    pub expr: Option<Expr>,
    #[prost(bool, tag = "2")]
    pub desc: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct Limit {
    #[prost(uint64, tag = "1")]
    pub limit: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct ColumnInfo {
    #[prost(int64, tag = "1")]
    pub column_id: i64,
    #[prost(int32, tag = "2")]
    pub tp: i32,
    #[prost(int32, tag = "4")]
    pub column_len: i32,
    #[prost(uint32, tag = "6")]
    pub flag: u32,
    #[prost(bytes = "vec", tag = "8")]
    pub default_val: Vec<u8>,
    #[prost(bool, tag = "21")]
    pub pk_handle: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct Expr {
    #[prost(int32, tag = "1")]
    pub tp: i32,
    #[prost(bytes = "vec", tag = "2")]
    pub val: Vec<u8>,
    /// Each an encoded [`Expr`].
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub children: Vec<Bytes>,
    #[prost(int32, tag = "4")]
    pub sig: i32,
    #[prost(message, optional, tag = "5")]
    pub field_type: Option<FieldType>,
}

#[derive(Clone, PartialEq, Message)]
pub struct FieldType {
    #[prost(int32, tag = "1")]
    pub tp: i32,
    #[prost(uint32, tag = "2")]
    pub flag: u32,
}

#[derive(Clone, PartialEq, Message)]
pub struct SelectResponse {
    #[prost(message, optional, tag = "1")]
    pub error: Option<Error>,
    #[prost(message, repeated, tag = "3")]
    pub chunks: Vec<Chunk>,
    #[prost(message, repeated, tag = "4")]
    pub warnings: Vec<Error>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Chunk {
    #[prost(bytes = "vec", tag = "3")]
    pub rows_data: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Error {
    #[prost(int32, tag = "1")]
    pub code: i32,
    #[prost(string, tag = "2")]
    pub msg: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct AnalyzeReq {
    #[prost(int32, tag = "1")]
    pub tp: i32,
    #[prost(message, optional, tag = "5")]
    pub idx_req: Option<AnalyzeIndexReq>,
    #[prost(message, optional, tag = "6")]
    pub col_req: Option<AnalyzeColumnsReq>,
}

#[derive(Clone, PartialEq, Message)]
pub struct AnalyzeIndexReq {
    #[prost(int64, tag = "1")]
    pub bucket_size: i64,
    #[prost(int32, tag = "2")]
    pub num_columns: i32,
    #[prost(int32, tag = "3")]
    pub cmsketch_depth: i32,
    #[prost(int32, tag = "4")]
    pub cmsketch_width: i32,
}

#[derive(Clone, PartialEq, Message)]
pub struct AnalyzeColumnsReq {
    #[prost(int64, tag = "1")]
    pub bucket_size: i64,
    #[prost(int64, tag = "2")]
    pub sample_size: i64,
    #[prost(int64, tag = "3")]
    pub sketch_size: i64,
    /// Each an encoded [`ColumnInfo`].
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub columns_info: Vec<Bytes>,
    #[prost(int32, tag = "5")]
    pub cmsketch_depth: i32,
    #[prost(int32, tag = "6")]
    pub cmsketch_width: i32,
}

#[derive(Clone, PartialEq, Message)]
pub struct AnalyzeIndexResp {
    #[prost(message, optional, tag = "1")]
    pub hist: Option<Histogram>,
    #[prost(message, optional, tag = "2")]
    pub cms: Option<CmSketch>,
}

#[derive(Clone, PartialEq, Message)]
pub struct AnalyzeColumnsResp {
    #[prost(message, repeated, tag = "1")]
    pub collectors: Vec<SampleCollector>,
    #[prost(message, optional, tag = "2")]
    pub pk_hist: Option<Histogram>,
}

#[derive(Clone, PartialEq, Message)]
pub struct SampleCollector {
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub samples: Vec<Vec<u8>>,
    #[prost(int64, tag = "2")]
    pub null_count: i64,
    #[prost(int64, tag = "3")]
    pub count: i64,
    #[prost(message, optional, tag = "4")]
    pub fm_sketch: Option<FmSketch>,
    #[prost(message, optional, tag = "5")]
    pub cm_sketch: Option<CmSketch>,
    #[prost(int64, tag = "6")]
    pub total_size: i64,
}

#[derive(Clone, PartialEq, Message)]
pub struct Histogram {
    #[prost(int64, tag = "1")]
    pub ndv: i64,
    #[prost(message, repeated, tag = "2")]
    pub buckets: Vec<Bucket>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Bucket {
    #[prost(int64, tag = "1")]
    pub count: i64,
    #[prost(bytes = "vec", tag = "2")]
    pub lower_bound: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    pub upper_bound: Vec<u8>,
    #[prost(int64, tag = "4")]
    pub repeats: i64,
}

#[derive(Clone, PartialEq, Message)]
pub struct CmSketch {
    #[prost(message, repeated, tag = "1")]
    pub rows: Vec<CmSketchRow>,
}

#[derive(Clone, PartialEq, Message)]
pub struct CmSketchRow {
    #[prost(uint32, repeated, tag = "1")]
    pub counters: Vec<u32>,
}

#[derive(Clone, PartialEq, Message)]
pub struct FmSketch {
    #[prost(uint64, tag = "1")]
    pub mask: u64,
    #[prost(uint64, repeated, tag = "2")]
    pub hashset: Vec<u64>,
}
