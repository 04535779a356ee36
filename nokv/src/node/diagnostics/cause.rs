//! The part of an error's text that a support bundle may have although its keys are not marked.
//! A message quotes a key, or first says that one follows; the text ends there. Before it, unusual words are removed.

use nokv_proto::errors;

/// Endings of words after which a key may follow.
const ANNOUNCERS: [&str; 9] = ["key", "keys", "prefix", "primary", "range", "bound", "bounds", "entry", "value"];
/// Quotations, escapes and structures.
const OPENERS: [char; 7] = ['"', '‹', '\\', '[', '{', '<', '='];
/// Ids of stores and regions, durations and error numbers are no longer than this.
const DIGITS_MAX: usize = 5;

/// The text without anything that may be a key.
pub(crate) fn redacted_cause(text: &str) -> String {
    let (text, mut kept, mut is_announced) = (errors::plain(text), Vec::new(), false);
    for word in text.split_whitespace() {
        if is_announced || word.contains(OPENERS) || word.starts_with('\'') {
            kept.push("?");
            break;
        }
        let bare = word.trim_matches(['(', ')', ',', ';', ':', '.', '`']).to_ascii_lowercase();
        is_announced = ANNOUNCERS.iter().any(|it| bare.ends_with(it));
        kept.push(if is_usual(&bare) { word } else { "?" });
    }
    kept.join(" ")
}

/// A word, a small number, an address or a location.
fn is_usual(word: &str) -> bool {
    let is_number = |text: &str| text.len() <= DIGITS_MAX && text.parse::<f32>().is_ok();
    word.chars().all(|it| it.is_ascii_alphabetic() || "-_'".contains(it))
        || is_number(word)
        || word.rsplit_once(':').is_some_and(|(host, port)| host != "hex" && is_number(port))
        || ["/", "file://", "s3://"].iter().any(|start| word.starts_with(start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_stay_and_keys_go() {
        for text in ["db-1:20160: Connection refused (os error 111)", "file:///mnt/b: No space left on device"] {
            assert_eq!(redacted_cause(text), text);
        }
        for (text, expected) in [
            ("write conflict: key ann smith was written", "write conflict: key ?"),
            (r#"failed at "ann smith": retry"#, "failed at ?"),
            (r#"Key(encoded "ann")"#, "? ?"),
            ("Region { start_key: ann }", "Region ?"),
            ("Corruption: 616E6E, hex:61 and ann@example.com", "Corruption: ? ? and ?"),
        ] {
            assert_eq!(redacted_cause(text), expected);
        }
    }
}
