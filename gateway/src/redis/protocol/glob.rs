//! Patterns of keys: `*`, `?`, `[a-z]`, `[^a]`, and a backslash before what stands for itself.
//! They match bytes, not characters, and a class without an end ends with the pattern.

use crate::limits::budget::Budget;

/// Steps back between two looks at the deadline.
const RETRIES_PER_CHECK: usize = 64;

/// True if the whole `text` is as `pattern` says. False after the request's deadline, which then fails the request.
pub(crate) fn matches(pattern: &[u8], text: &[u8]) -> bool {
    // In Redis, several stars do not match an empty text.
    if text.is_empty() {
        return matches!(pattern, [] | [b'*']);
    }
    let (mut pattern, mut text) = (pattern, text);
    // Where to go on if the last star has to take one byte more.
    let mut star: Option<(&[u8], &[u8])> = None;
    loop {
        let after = match (pattern, text) {
            ([b'*', rest @ ..], _) => {
                star = Some((rest, text));
                pattern = rest;
                continue;
            }
            ([], []) => return true,
            (_, [byte, _after @ ..]) => one(pattern, *byte),
            (_, []) => None,
        };
        match (after, star) {
            (Some(rest), _) => (pattern, text) = (rest, text.get(1..).unwrap_or_default()),
            (None, Some((rest, [_, taken @ ..]))) => {
                if (taken.len() + 1) % RETRIES_PER_CHECK == 0 && Budget::check().is_err() {
                    return false;
                }
                star = Some((rest, taken));
                (pattern, text) = (rest, taken);
            }
            (None, _) => return false,
        }
    }
}

/// What every text that matches begins with.
pub(crate) fn literal_beginning(pattern: &[u8]) -> Vec<u8> {
    let mut beginning = Vec::new();
    let mut rest = pattern;
    loop {
        rest = match rest {
            [b'\\', escaped, rest @ ..] => {
                beginning.push(*escaped);
                rest
            }
            [] | [b'*' | b'?' | b'[' | b'\\', ..] => return beginning,
            [byte, rest @ ..] => {
                beginning.push(*byte);
                rest
            }
        };
    }
}

/// The rest of a pattern whose first part, no star, fits `byte`.
fn one(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    match pattern {
        [b'?', rest @ ..] => Some(rest),
        [b'[', rest @ ..] => class(rest, byte),
        [b'\\', escaped, rest @ ..] => (*escaped == byte).then_some(rest),
        [other, rest @ ..] => (*other == byte).then_some(rest),
        [] => None,
    }
}

/// The rest behind a class of bytes that has `byte`. One without an end ends with the pattern.
fn class(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    let (is_inverse, mut rest) = match pattern {
        [b'^', rest @ ..] => (true, rest),
        rest => (false, rest),
    };
    let mut has = false;
    loop {
        rest = match rest {
            [b'\\', escaped, rest @ ..] => {
                has |= *escaped == byte;
                rest
            }
            [b']', rest @ ..] => return (has != is_inverse).then_some(rest),
            [] => return (has != is_inverse).then_some(&[]),
            [first, b'-', last, rest @ ..] => {
                has |= (*first.min(last)..=*first.max(last)).contains(&byte);
                rest
            }
            [other, rest @ ..] => {
                has |= *other == byte;
                rest
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_whole_texts() {
        for (pattern, yes, no) in [
            ("*", &["", "a", "abc"][..], &[][..]),
            ("a*c", &["ac", "abc", "abcbc"], &["a", "abcd", "bc"]),
            ("*a*b*", &["ab", "xaxbx"], &["ba", "a"]),
            ("h?llo", &["hello", "hallo"], &["hllo", "heello"]),
            ("h[ae]llo", &["hello", "hallo"], &["hillo"]),
            ("h[^e]llo", &["hallo"], &["hello"]),
            ("h[a-c]llo", &["hbllo"], &["hdllo"]),
            ("h[c-a]llo", &["hbllo"], &["hdllo"]),
            ("\\*\\[a", &["*[a"], &["xa"]),
            ("a\\", &["a\\"], &["a"]),
            ("[a", &["a"], &["b"]),
            ("[\\]]", &["]"], &["\\"]),
            ("", &[""], &["a"]),
            ("**", &["a"], &[""]),
        ] {
            yes.iter().for_each(|text| assert!(matches(pattern.as_bytes(), text.as_bytes()), "{pattern} {text}"));
            no.iter().for_each(|text| assert!(!matches(pattern.as_bytes(), text.as_bytes()), "{pattern} {text}"));
        }
    }

    /// Stars are tried one after the other, not all combinations of them.
    #[test]
    fn many_stars_take_no_time() {
        assert!(!matches(format!("{}b", "a*".repeat(40)).as_bytes(), "a".repeat(10_000).as_bytes()));
    }

    #[test]
    fn what_is_literal_bounds_the_range() {
        for (pattern, beginning) in [("user:*", "user:"), ("a\\*b?", "a*b"), ("*", ""), ("key", "key"), ("a\\", "a")] {
            assert_eq!(literal_beginning(pattern.as_bytes()), beginning.as_bytes());
        }
    }
}
