//! JSON as commands print it. JavaScript and jq 1.6 round numbers above 2^53, so each id and timestamp `NAME` is
//! also given as the string `NAME_str`. The name decides this, not the value, so that the schema is stable.

use std::collections::BTreeMap;

use serde::ser::{Serialize, SerializeMap as _, Serializer};
use serde_json::{Map, Value};

/// The last words of the names of ids and timestamps.
const ENDINGS: [&str; 6] = ["id", "ids", "ts", "timestamp", "safe_point", "up_to"];
/// Their other names. One that has another meaning elsewhere, such as `start`, is passed to [`with_strings`] instead.
const NAMES: [&str; 9] = [
    "asked_for",
    "backup",
    "checkpoint",
    "last_backup",
    "last_range_deletion",
    "newest_commit",
    "overlapped_until",
    "parent",
    "switched_at",
];
/// Fields whose contents belong to the user.
const USERS_OWN: [&str; 2] = ["value", "config"];

/// One line of output.
pub(super) fn line(value: &Value) -> String {
    serde_json::to_string(&Exact(value)).expect("the keys of a JSON value are strings") + "\n"
}

/// Serializes a value with all its ids and timestamps also as strings.
pub(super) struct Exact<'a>(pub(super) &'a Value);

impl Serialize for Exact<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::Array(items) => serializer.collect_seq(items.iter().map(Exact)),
            Value::Object(fields) => {
                let strings = strings_of(fields, is_id);
                let mut sorted = BTreeMap::from_iter(fields);
                sorted.extend(strings.iter());
                let mut object = serializer.serialize_map(Some(sorted.len()))?;
                for (name, value) in sorted {
                    match USERS_OWN.contains(&name.as_str()) {
                        true => object.serialize_entry(name, value)?,
                        false => object.serialize_entry(name, &Exact(value))?,
                    }
                }
                object.end()
            }
            other => other.serialize(serializer),
        }
    }
}

/// The object, with these of its fields also as strings.
pub(super) fn with_strings(names: &[&str], mut object: Value) -> Value {
    if let Value::Object(fields) = &mut object {
        let strings = strings_of(fields, |name| names.contains(&name));
        fields.extend(strings);
    }
    object
}

fn is_id(name: &str) -> bool {
    let mut beginnings = ENDINGS.iter().filter_map(|ending| name.strip_suffix(ending));
    NAMES.contains(&name) || beginnings.any(|rest| rest.is_empty() || rest.ends_with('_'))
}

fn strings_of(fields: &Map<String, Value>, is_chosen: impl Fn(&str) -> bool) -> Map<String, Value> {
    let chosen = fields.iter().filter(|(name, _)| is_chosen(name));
    chosen.map(|(name, value)| (format!("{name}_str"), as_string(value))).collect()
}

fn as_string(value: &Value) -> Value {
    match value {
        Value::Number(number) => number.to_string().into(),
        Value::Array(items) => items.iter().map(as_string).collect(),
        other => other.clone(),
    }
}
