//! A table, an index and a query from one seed, and their encodings.
//! Values come from small sets with the extremes of each type, so that ties, NULLs and overflows are common.

use fastrand::Rng;
use nokv_coprocessor::KeyRange;
use nokv_coprocessor::testing::{self, Aggregate, Dag, Expr, Kind, Pairs, Value};

use Kind::{Bytes, Int, Real, Uint};

/// Number, function, and type of the operands.
#[rustfmt::skip]
pub const SIGNATURES: [(i32, &str, Kind); 43] = [
    (100, "<", Int), (101, "<", Real), (103, "<", Bytes), (110, "<=", Int), (111, "<=", Real), (113, "<=", Bytes),
    (120, ">", Int), (121, ">", Real), (123, ">", Bytes), (130, ">=", Int), (131, ">=", Real), (133, ">=", Bytes),
    (140, "=", Int), (141, "=", Real), (143, "=", Bytes), (150, "<>", Int), (151, "<>", Real), (153, "<>", Bytes),
    (203, "+", Int), (200, "+", Real), (207, "-", Int), (204, "-", Real),
    (210, "*", Int), (218, "*", Uint), (208, "*", Real), (211, "/", Real),
    (3101, "and", Int), (3102, "or", Int), (3104, "not", Int), (3106, "not", Real),
    (3116, "is null", Int), (3113, "is null", Real), (3114, "is null", Bytes),
    (4001, "in", Int), (4002, "in", Real), (4004, "in", Bytes),
    (4101, "ifnull", Int), (4102, "ifnull", Real), (4104, "ifnull", Bytes),
    (4107, "if", Int), (4108, "if", Real), (4110, "if", Bytes), (7029, "length", Bytes),
];

const TABLE: i64 = 7;
const INDEX: i64 = 2;
/// The columns of every scan. The handle is last.
const KINDS: [Kind; 6] = [Int, Uint, Real, Bytes, Int, Int];
const HANDLE: usize = 5;
/// The column that was added later, and the value of rows that lack it.
pub const ADDED: usize = 4;
pub const DEFAULT: i64 = 3;

#[derive(Clone, Debug)]
pub enum Term {
    Column(usize),
    Constant(Value),
    Call { signature: i32, name: &'static str, operands: Kind, result: Kind, terms: Vec<Term> },
}

#[derive(Clone, Debug)]
pub enum Last {
    Nothing,
    Limit(u64),
    Top(Vec<(Term, bool)>, u64),
    Group(Vec<(Aggregate, Term)>, Vec<Term>),
}

#[derive(Clone, Debug)]
pub struct Stored {
    pub values: Vec<Value>,
    pub lacks_added: bool,
}

#[derive(Debug)]
pub struct Case {
    /// In the order of their keys.
    pub rows: Vec<Stored>,
    /// Of positions in `rows`.
    pub ranges: Vec<(usize, usize)>,
    pub is_descending: bool,
    pub conditions: Vec<Term>,
    pub last: Last,
    pub outputs: Vec<u32>,
    pub flags: u64,
    pub signatures: Vec<i32>,
    is_index: bool,
    is_unique: bool,
    /// Above 255, it makes rows large.
    first_id: i64,
}

struct Generator {
    random: Rng,
    signatures: Vec<i32>,
}

impl Generator {
    fn pick<T: Clone>(&mut self, from: &[T]) -> T {
        from[self.random.usize(..from.len())].clone()
    }

    fn several<T>(&mut self, min: usize, max: usize, mut make: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.random.usize(min..=max)).map(|_| make(self)).collect()
    }

    fn value(&mut self, kind: Kind) -> Value {
        match (kind, self.random.u8(..24)) {
            (_, 0..4) => Value::Null,
            (Int, 4) => Value::Int(self.pick(&[i64::MIN, i64::MAX, -129, 128, -40_000, 1 << 31, -(1 << 40)])),
            (Int, _) => Value::Int(self.random.i64(-3..4)),
            (Uint, 4 | 5) => Value::Uint(self.pick(&[u64::MAX, 1 << 63, 255, 65_535, (1 << 32) - 1])),
            (Uint, _) => Value::Uint(self.random.u64(..4)),
            (Real, 4) => Value::Real(self.pick(&[1e308, -1e308, 1e-300])),
            (Real, _) => Value::Real(f64::from(self.random.i8(-8..9)) / 4.0),
            (Bytes, _) => {
                let texts = ["", "a", "a ", "a\0", "abcdefgh", "abcdefghi", "\u{e9}", "2", "-1.5", "3x", "0"];
                Value::Bytes(self.pick(&texts).into())
            }
        }
    }

    /// A term that mostly has the wanted type.
    fn term(&mut self, wanted: Kind, depth: u8) -> Term {
        let kind = match wanted {
            _ if self.random.u8(..8) == 0 => self.pick(&KINDS),
            Int | Uint => self.pick(&[Int, Int, Uint]),
            kind => kind,
        };
        match self.random.u8(..if depth == 0 { 3 } else { 7 }) {
            0 => Term::Constant(self.value(kind)),
            1 | 2 => Term::Column(self.pick(&Vec::from_iter((0..KINDS.len()).filter(|&it| KINDS[it] == kind)))),
            _ => self.call(kind, depth - 1),
        }
    }

    fn call(&mut self, kind: Kind, depth: u8) -> Term {
        let keeps_type = |name| ["+", "-", "*", "/", "ifnull", "if"].contains(&name);
        let fitting = SIGNATURES.into_iter().filter(|&(signature, name, operands)| match keeps_type(name) {
            true => operands == kind || (operands, kind) == (Int, Uint) && signature != 210,
            false => kind == Int,
        });
        let (signature, name, operands) = self.pick(&Vec::from_iter(fitting));
        self.signatures.push(signature);
        let (min, max) = match name {
            "not" | "is null" | "length" => (1, 1),
            "if" => (3, 3),
            "in" => (2, 5),
            _ => (2, 2),
        };
        let mut terms = self.several(min, max, |it| it.term(operands, depth));
        if name == "in" && self.random.bool() {
            terms[1..].fill_with(|| Term::Constant(self.value(operands)));
        }
        Term::Call { signature, name, operands, result: kind, terms }
    }

    fn any_term(&mut self) -> Term {
        let (kind, depth) = (self.pick(&KINDS), self.random.u8(..3));
        self.term(kind, depth)
    }

    fn last(&mut self) -> Last {
        use Aggregate::*;
        match self.random.u8(..6) {
            0 => Last::Nothing,
            1 => Last::Limit(self.random.u64(..6)),
            2 | 3 => Last::Top(self.several(1, 3, |it| (it.any_term(), it.random.bool())), self.random.u64(..12)),
            _ => {
                let functions = self.several(1, 3, |it| match it.pick(&[Count, Sum, Avg, Min, Max, First]) {
                    First => (First, Term::Column(it.random.usize(..KINDS.len()))),
                    function => (function, it.any_term()),
                });
                Last::Group(functions, self.several(0, 2, Self::any_term))
            }
        }
    }
}

impl Case {
    pub fn new(seed: u64) -> Case {
        let mut it = Generator { random: Rng::with_seed(seed), signatures: Vec::new() };
        let is_index = it.random.u8(..3) == 0;
        let mut handle = -9;
        let rows = it.several(0, 20, |it| {
            handle += it.random.i64(1..4);
            let mut values = Vec::from(KINDS.map(|kind| it.value(kind)));
            values[HANDLE] = Value::Int(handle);
            Stored { values, lacks_added: !is_index && it.random.u8(..4) == 0 }
        });
        let last = it.last();
        let width = match &last {
            Last::Group(functions, by) => {
                functions.iter().map(|(function, _)| 1 + usize::from(*function == Aggregate::Avg)).sum::<usize>()
                    + by.len()
            }
            _ => KINDS.len(),
        };
        let mut case = Case {
            rows,
            ranges: Vec::new(),
            is_descending: it.random.bool(),
            conditions: it.several(0, 2, |it| it.term(Int, 2)),
            last,
            outputs: it.several(1, 6, |it| it.random.u32(..width as u32)),
            flags: it.pick(&[226, 226, 226, 1, 8, 16, 274]),
            signatures: std::mem::take(&mut it.signatures),
            is_index,
            is_unique: it.random.bool(),
            first_id: it.pick(&[1, 253]),
        };
        let mut rows = std::mem::take(&mut case.rows);
        rows.sort_by_key(|row| case.pair(row).0);
        rows.dedup_by_key(|row| case.pair(row).0);
        case.ranges = it.several(1, 3, |it| {
            let (a, b) = (it.random.usize(..=rows.len()), it.random.usize(..=rows.len()));
            if it.random.bool() { (0, rows.len()) } else { (a.min(b), a.max(b)) }
        });
        Case { rows, ..case }
    }

    fn pair(&self, row: &Stored) -> (Vec<u8>, Vec<u8>) {
        let (values, &Value::Int(handle)) = (&row.values[..HANDLE], &row.values[HANDLE]) else { unreachable!() };
        if !self.is_index {
            let count = if row.lacks_added { ADDED } else { HANDLE };
            let columns = Vec::from_iter((self.first_id..).zip(values[..count].iter().cloned()));
            (testing::row_key(TABLE, handle), testing::row_value(&columns))
        } else if self.is_unique && !values.contains(&Value::Null) {
            (testing::index_key(TABLE, INDEX, values), handle.to_be_bytes().to_vec())
        } else {
            (testing::index_key(TABLE, INDEX, &row.values), b"0".to_vec())
        }
    }

    pub fn pairs(&self) -> Pairs {
        Pairs(self.rows.iter().map(|row| self.pair(row)).collect())
    }

    pub fn key_ranges(&self) -> Vec<KeyRange> {
        let key = |position: usize| self.rows.get(position).map_or(b"u".to_vec(), |row| self.pair(row).0);
        self.ranges.iter().map(|&(start, end)| KeyRange { start: key(start), end: key(end) }).collect()
    }

    pub fn request(&self) -> Vec<u8> {
        let mut columns = Vec::from_iter((self.first_id..).zip(KINDS));
        columns[HANDLE].0 = -1;
        let mut infos = Vec::from_iter(columns.iter().map(|&(id, kind)| testing::column_info(id, kind)));
        infos[ADDED].default_val = Value::Int(DEFAULT).compact();
        let dag =
            if self.is_index { Dag::index_scan(TABLE, INDEX, &columns) } else { Dag::table_scan_of(TABLE, infos) };
        let dag = if self.is_descending { dag.descending() } else { dag };
        let dag = self.conditions.iter().fold(dag, |dag, condition| dag.filter(condition.expr()));
        let dag = match &self.last {
            Last::Nothing => dag,
            Last::Limit(limit) => dag.limit(*limit),
            Last::Top(order, limit) => dag.top(order.iter().map(|(term, desc)| (term.expr(), *desc)).collect(), *limit),
            Last::Group(functions, by) => dag.aggregate(
                functions.iter().map(|(function, term)| (*function, term.expr())).collect(),
                by.iter().map(Term::expr).collect(),
            ),
        };
        dag.outputs(self.outputs.clone()).flags(self.flags).encode()
    }
}

impl Term {
    fn expr(&self) -> Expr {
        match self {
            Term::Column(position) => testing::column(*position),
            Term::Constant(value) => testing::constant(value.clone()),
            Term::Call { signature, result, terms, .. } => Expr {
                field_type: Some(testing::field_type(*result)),
                ..testing::call(*signature, terms.iter().map(Term::expr).collect())
            },
        }
    }
}
