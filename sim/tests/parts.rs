//! Splits a long test into several that run side by side.
//! The parts take its rows in turn, so every row is run once, however many there are.

/// One of the parts of a test.
#[derive(Clone, Copy)]
pub struct Part {
    index: usize,
    count: usize,
}

impl Part {
    pub fn named(name: &str, all: &[&str]) -> Self {
        Part { index: all.iter().position(|it| *it == name).expect("one of the parts"), count: all.len() }
    }

    /// This part's share of `rows`.
    pub fn of<T>(self, rows: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
        rows.into_iter().skip(self.index).step_by(self.count)
    }
}

/// `in_parts!(search: a b)` makes the tests `search::a` and `search::b` of `fn search(part: Part)`.
macro_rules! in_parts {
    ($test:ident: $($part:ident)+) => {
        mod $test {
            const ALL: &[&str] = &[$(stringify!($part)),+];
            $(#[test]
            fn $part() {
                super::$test($crate::parts::Part::named(stringify!($part), ALL));
            })+
        }
    };
}
pub(crate) use in_parts;

#[test]
fn every_row_is_in_exactly_one_part() {
    let all = ["a", "b", "c"];
    for count in 0..10 {
        let mut rows: Vec<u32> = all.iter().flat_map(|name| Part::named(name, &all).of(0..count)).collect();
        rows.sort_unstable();
        assert_eq!(rows, Vec::from_iter(0..count));
    }
}
