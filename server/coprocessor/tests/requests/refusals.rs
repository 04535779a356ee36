//! What is malformed, unknown or beyond a limit is an error, never a crash or a partial result.
//! Also the cases that the model does not generate: failing sources, foreign data, padding, unsigned handles.

use std::ops::ControlFlow;

use nokv_coprocessor::limits::*;
use nokv_coprocessor::testing::*;
use nokv_coprocessor::tipb::{self, ColumnInfo};
use nokv_coprocessor::{Direction, Error, Failure, KeyRange, Request, Source, TYPE_ANALYZE, TYPE_DAG};
use prost::Message;

const NOT: i32 = 3104;
const OR: i32 = 3102;
const EQUAL: i32 = 140;

fn scan() -> Dag {
    Dag::table_scan(1, &[(1, Kind::Int)])
}

fn int(value: i64) -> Expr {
    constant(Value::Int(value))
}

fn table(values: impl IntoIterator<Item = Value>) -> Pairs {
    Pairs((0..).zip(values).map(|(handle, value)| (row_key(1, handle), row_value(&[(1, value)]))).collect())
}

fn run<S: Source>(dag: Dag, source: &mut S) -> Result<Vec<Value>, Failure<S::Error>> {
    let everything = KeyRange { start: Vec::new(), end: Vec::new() };
    let data = Request::decode(TYPE_DAG, &dag.encode()).unwrap().run(source, &[everything], &mut |_| true)?;
    Ok(rows(&data, 1).unwrap().concat())
}

fn refusal(dag: Dag) -> Error {
    Request::decode(TYPE_DAG, &dag.encode()).unwrap_err()
}

#[test]
fn malformed_requests_are_refused() {
    let no_body = tipb::Executor { tp: tipb::executor_type::TOP_N, ..Default::default() };
    let bad_default = ColumnInfo { default_val: vec![3, 0], ..column_info(1, Kind::Int) };
    for dag in [
        scan().filter(column(1)),
        scan().filter(Expr { val: vec![1], ..int(1) }),
        scan().filter(constant(Value::Real(-f64::NAN))),
        scan().filter(call(EQUAL, vec![int(1)])),
        scan().filter(call(OR, vec![int(1), int(1), int(1)])),
        scan().filter(call(4001, vec![int(1)])),
        scan().outputs(vec![1]),
        scan().aggregate(vec![(Aggregate::Avg, column(0))], vec![]).outputs(vec![2]),
        scan().limit(1).filter(int(1)),
        scan().then(no_body),
        Dag::table_scan_of(1, vec![bad_default]),
    ] {
        assert!(matches!(refusal(dag.clone()), Error::Malformed(_)), "{dag:?}");
    }
    for (tp, data) in [(TYPE_DAG, &b""[..]), (TYPE_DAG, b"\x12\x7f"), (TYPE_ANALYZE, b"")] {
        assert!(matches!(Request::decode(tp, data), Err(Error::Malformed(_))));
    }
    let backwards = KeyRange { start: b"b".to_vec(), end: b"a".to_vec() };
    let result = Request::decode(TYPE_DAG, &scan().encode()).unwrap().run(&mut table([]), &[backwards], &mut |_| true);
    assert!(matches!(result, Err(Failure::Request(Error::Malformed(_)))));
}

#[test]
fn what_is_unknown_is_named() {
    let errors = [
        Request::decode(105, b"").unwrap_err(),
        refusal(scan().filter(call(102, vec![int(1), int(1)]))),
        refusal(scan().filter(Expr { tp: 107, ..int(1) })),
        refusal(scan().then(tipb::Executor { tp: 6, ..Default::default() })),
    ];
    let named = ["request type 105", "function signature 102", "expression type 107", "executor type 6"];
    for (error, name) in errors.iter().zip(named) {
        assert_eq!(error.to_string(), format!("the coprocessor does not support {name}; it serves TinySQL only"));
    }
}

#[test]
fn the_deepest_expression_runs_on_a_small_stack_and_a_deeper_one_is_refused() {
    // A string where a real is expected adds a conversion at each level.
    let level = |inner, at: usize| call([4102, 4104][at % 2], vec![inner, int(0)]);
    let nested = move |depth: usize| scan().filter((1..depth).fold(column(0), level));
    let deepest = move || run(nested(EXPRESSION_DEPTH_MAX), &mut table([0, 5].map(Value::Int))).unwrap();
    let thread = std::thread::Builder::new().stack_size(1 << 20).spawn(deepest).unwrap();
    assert_eq!(thread.join().unwrap(), [Value::Int(5)]);
    for depth in [EXPRESSION_DEPTH_MAX + 1, 10_000] {
        assert!(matches!(refusal(nested(depth)), Error::TooLarge { max: EXPRESSION_DEPTH_MAX, .. }));
    }
}

#[test]
fn a_long_chain_of_or_is_not_nesting() {
    let chain = (1..2000).fold(int(0), |left, value| call(OR, vec![left, call(EQUAL, vec![column(0), int(value)])]));
    let selected = run(scan().filter(call(NOT, vec![chain])), &mut table([0, 1, 1999, 2000].map(Value::Int)));
    assert_eq!(selected.unwrap(), [0, 2000].map(Value::Int));
}

#[test]
fn sizes_are_limited() {
    let limit = |error| if let Error::TooLarge { max, .. } = error { max } else { panic!("{error}") };
    let list = |length| scan().filter(call(4001, vec![int(1); length]));
    assert!(Request::decode(TYPE_DAG, &list(EXPRESSION_NODES_MAX - 1).encode()).is_ok());
    assert_eq!(limit(refusal(list(EXPRESSION_NODES_MAX))), EXPRESSION_NODES_MAX);
    assert_eq!(limit(refusal(scan().filter(constant(Value::Bytes(vec![0; REQUEST_BYTES_MAX]))))), REQUEST_BYTES_MAX);
    assert_eq!(limit(refusal(scan().outputs(vec![0; COLUMNS_MAX + 1]))), COLUMNS_MAX);
    assert_eq!(limit(refusal(Dag::table_scan(1, &vec![(1, Kind::Int); COLUMNS_MAX + 1]).outputs(vec![]))), COLUMNS_MAX);
    assert_eq!(limit(refusal(Dag::index_scan(1, 1, &[(1, Kind::Int); INDEX_COLUMNS_MAX + 1]))), INDEX_COLUMNS_MAX);
    assert_eq!(limit(refusal((0..EXECUTORS_MAX).fold(scan(), |dag, _| dag.filter(int(1))))), EXECUTORS_MAX);

    let analyze = |change: fn(&mut tipb::AnalyzeColumnsReq)| {
        let mut request = tipb::AnalyzeReq::decode(analyze_columns(&[]).as_slice()).unwrap();
        change(request.col_req.as_mut().unwrap());
        Request::decode(TYPE_ANALYZE, &request.encode_to_vec()).unwrap_err()
    };
    assert_eq!(limit(analyze(|it| it.bucket_size = i64::MAX)), BUCKETS_MAX);
    assert_eq!(limit(analyze(|it| it.sample_size = i64::MAX)), SAMPLES_MAX);
    assert_eq!(limit(analyze(|it| it.sketch_size = i64::MAX)), SAMPLES_MAX);
    assert_eq!(limit(analyze(|it| it.cmsketch_depth = i32::MAX)), SKETCH_DEPTH_MAX);
    assert_eq!(limit(analyze(|it| it.cmsketch_width = i32::MAX)), SKETCH_WIDTH_MAX);
    assert!(matches!(analyze(|it| it.cmsketch_width = -1), Error::Malformed(_)));
}

#[test]
fn foreign_data_is_an_error() {
    let row = row_value(&[(1, Value::Int(1 << 20))]);
    let mut pairs = Vec::from_iter((0..row.len()).map(|cut| (scan(), row_key(1, 1), row[..cut].to_vec())));
    let index = || Dag::index_scan(1, 1, &[(1, Kind::Int), (-1, Kind::Int)]);
    pairs.extend([
        (scan(), b"other".to_vec(), row.clone()),
        (scan(), row_key(1, 1), row_value(&[(1, Value::Bytes(b"abc".to_vec()))])),
        (index(), row_key(1, 1), row),
        (index(), index_key(1, 1, &[Value::Int(1)]), b"0".to_vec()),
        (index(), index_key(1, 1, &[Value::Real(1.0), Value::Int(1)]), b"0".to_vec()),
    ]);
    for (dag, key, value) in pairs {
        let result = run(dag, &mut Pairs([(key, value)].into()));
        assert!(matches!(result, Err(Failure::Request(Error::Data(_)))), "{result:?}");
    }
}

#[test]
fn only_the_nulls_of_an_unsupported_type_can_be_read() {
    let dates = || Dag::table_scan_of(1, vec![ColumnInfo { tp: 10, ..column_info(1, Kind::Int) }]);
    assert_eq!(run(dates(), &mut table([Value::Null])), Ok(vec![Value::Null]));
    let unsupported = Error::Unsupported { what: "column type", code: 10 };
    assert_eq!(run(dates(), &mut table([Value::Int(1)])), Err(Failure::Request(unsupported)));
}

/// Has a lock after its pairs.
struct Locked(Pairs);

impl Source for Locked {
    type Error = &'static str;

    fn scan(
        &mut self,
        _: &KeyRange,
        _: Direction,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), &'static str> {
        self.0.0.iter().try_for_each(|(key, value)| visit(key, value)).break_value().ok_or("locked")
    }
}

#[test]
fn a_failing_source_leaves_no_result_unless_the_limit_was_reached() {
    let source = &mut Locked(table([7, 8].map(Value::Int)));
    let sum = scan().aggregate(vec![(Aggregate::Sum, column(0))], vec![]);
    for dag in [scan(), scan().limit(3), scan().top(vec![(column(0), false)], 1), sum] {
        assert_eq!(run(dag, source), Err(Failure::Source("locked")));
    }
    assert_eq!(run(scan().limit(2), source).unwrap(), [7, 8].map(Value::Int));
}

#[test]
fn an_unsigned_handle_is_unsigned_in_rows_and_in_both_kinds_of_index() {
    let handle = |dag: Dag, key, value| run(dag.outputs(vec![1]), &mut Pairs([(key, value)].into())).unwrap();
    let columns = [(1, Kind::Int), (-1, Kind::Uint)];
    let index = || Dag::index_scan(1, 1, &columns);
    let expected = [Value::Uint(u64::MAX)];
    assert_eq!(handle(Dag::table_scan(1, &columns), row_key(1, -1), row_value(&[])), expected);
    assert_eq!(handle(index(), index_key(1, 1, &[Value::Null, Value::Int(-1)]), b"0".to_vec()), expected);
    assert_eq!(handle(index(), index_key(1, 1, &[Value::Int(1)]), vec![0xff; 8]), expected);
}

#[test]
fn char_is_padded_in_expressions_on_request() {
    let chars = Dag::table_scan_of(1, vec![ColumnInfo { tp: 254, column_len: 3, ..column_info(1, Kind::Bytes) }]);
    let chars = chars.filter(call(143, vec![column(0), constant(Value::Bytes("\u{e9}  ".into()))]));
    let stored = [Value::Bytes("\u{e9}".into())];
    assert_eq!(run(chars.clone(), &mut table(stored.clone())).unwrap(), []);
    assert_eq!(run(chars.flags(SELECT_FLAGS | 4), &mut table(stored.clone())).unwrap(), stored);
}

#[test]
fn a_condition_is_rounded_as_by_tinysql() {
    let reals = Dag::table_scan(1, &[(1, Kind::Real)]).filter(column(0));
    let selected = run(reals, &mut table([-0.5, -0.25, 0.0, 0.25, 0.5].map(Value::Real)));
    assert_eq!(selected.unwrap(), [-0.5, 0.5].map(Value::Real));
}
