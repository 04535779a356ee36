//! The coprocessor: any request over a small table and its index, and valid requests over any row or index entry.
//! A request that decodes is run, and what it returns must be a response.

use nokv_coprocessor::testing::{self, Aggregate, Dag, Kind, Pairs, Value, call, column, constant};
use nokv_coprocessor::{KeyRange, Request, TYPE_ANALYZE, TYPE_DAG, tipb};
use prost::Message;

const COLUMNS: [(i64, Kind); 5] = [(1, Kind::Int), (2, Kind::Uint), (3, Kind::Real), (4, Kind::Bytes), (-1, Kind::Int)];

/// The `data` of a request of either type.
pub fn request(input: &[u8]) {
    let mut pairs = Pairs::default();
    for (handle, values) in (0..).zip(rows()) {
        pairs.0.insert(testing::row_key(1, handle), row_value(1, &values));
        pairs.0.insert(testing::index_key(1, 1, &values), handle.to_be_bytes().to_vec());
    }
    for range in [testing::table_range(1), testing::index_range(1, 1)] {
        run(TYPE_DAG, input, &mut pairs, &range);
        run(TYPE_ANALYZE, input, &mut pairs, &range);
    }
}

/// Examples of [`request`].
pub fn request_examples() -> Vec<Vec<u8>> {
    let text = constant(Value::Bytes(b"-1.5e3x".to_vec()));
    let quotient = call(211, vec![call(208, vec![column(2), text.clone()]), call(207, vec![column(0), column(1)])]);
    let choice = call(4110, vec![call(3116, vec![column(0)]), column(3), quotient.clone()]);
    let condition = call(3102, vec![call(4004, vec![column(3), text]), call(7029, vec![choice])]);
    let functions = [Aggregate::Count, Aggregate::Sum, Aggregate::Avg, Aggregate::Max, Aggregate::First];
    let table = || Dag::table_scan(1, &COLUMNS);
    vec![
        table().filter(condition).limit(2).encode(),
        table().aggregate(functions.into_iter().zip((0..).map(column)).collect(), vec![column(3)]).encode(),
        Dag::index_scan(1, 1, &COLUMNS).descending().top(vec![(quotient, true), (column(3), false)], 2).encode(),
        testing::analyze_columns(&[(4, Kind::Bytes)]),
        testing::analyze_index(2),
    ]
}

/// The value of a row, and the datums of an index key.
pub fn row(input: &[u8]) {
    let table = &mut Pairs([(testing::row_key(1, 1), input.to_vec())].into());
    run(TYPE_DAG, &Dag::table_scan(1, &COLUMNS).encode(), table, &testing::table_range(1));
    let index = &mut Pairs([([&testing::index_key(1, 1, &[]), input].concat(), input.to_vec())].into());
    run(TYPE_DAG, &Dag::index_scan(1, 1, &COLUMNS).encode(), index, &testing::index_range(1, 1));
    run(TYPE_ANALYZE, &testing::analyze_index(4), index, &testing::index_range(1, 1));
}

/// Examples of [`row`].
pub fn row_examples() -> Vec<Vec<u8>> {
    let key = |values: &[Value]| values.iter().chain([&Value::Int(1)]).flat_map(Value::ordered).collect();
    // Ids above 255 make a row large.
    rows().iter().flat_map(|values| [row_value(1, values), row_value(254, values), key(values)]).collect()
}

fn rows() -> [[Value; 4]; 3] {
    [
        [Value::Int(-3), Value::Uint(0), Value::Real(0.5), Value::Bytes(b"more than one group".to_vec())],
        [Value::Int(i64::MIN), Value::Uint(u64::MAX), Value::Real(f64::MAX), Value::Bytes(b"12".to_vec())],
        [Value::Null, Value::Uint(70_000), Value::Null, Value::Null],
    ]
}

fn row_value(first_id: i64, values: &[Value]) -> Vec<u8> {
    testing::row_value(&Vec::from_iter((first_id..).zip(values.iter().cloned())))
}

fn run(tp: i64, data: &[u8], pairs: &mut Pairs, range: &KeyRange) {
    let Ok(request) = Request::decode(tp, data) else { return };
    let mut left: usize = 128 << 10;
    let mut reserve = |bytes| left.checked_sub(bytes).map(|rest| left = rest).is_some();
    if let (TYPE_DAG, Ok(response)) = (tp, request.run(pairs, std::slice::from_ref(range), &mut reserve)) {
        let has_error = tipb::SelectResponse::decode(response.as_slice()).expect("a response").error.is_some();
        let width = tipb::DagRequest::decode(data).expect("it was decoded before").output_offsets.len();
        assert_eq!(testing::rows(&response, width).is_err(), has_error);
    }
}
