//! JSON as commands print it. JavaScript and jq 1.6 round numbers above 2^53, so each id and timestamp `NAME` is
//! also given as the string `NAME_str`. The name decides this, not the value, so that the schema is stable.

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
    format!("{}\n", exact(value.clone()))
}

/// The value, with all its ids and timestamps also as strings.
pub(super) fn exact(mut value: Value) -> Value {
    add_strings(&mut value);
    value
}

/// The object, with these of its fields also as strings.
pub(super) fn with_strings(names: &[&str], mut object: Value) -> Value {
    if let Value::Object(fields) = &mut object {
        add_beside(fields, |name| names.contains(&name));
    }
    object
}

fn add_strings(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(add_strings),
        Value::Object(fields) => {
            let ours = fields.iter_mut().filter(|(name, _)| !USERS_OWN.contains(&name.as_str()));
            ours.for_each(|(_, value)| add_strings(value));
            add_beside(fields, is_id);
        }
        _ => {}
    }
}

fn is_id(name: &str) -> bool {
    let mut beginnings = ENDINGS.iter().filter_map(|ending| name.strip_suffix(ending));
    NAMES.contains(&name) || beginnings.any(|rest| rest.is_empty() || rest.ends_with('_'))
}

fn add_beside(fields: &mut Map<String, Value>, is_chosen: impl Fn(&str) -> bool) {
    let chosen = fields.iter().filter(|(name, _)| is_chosen(name));
    let strings: Vec<_> = chosen.map(|(name, value)| (format!("{name}_str"), as_string(value))).collect();
    fields.extend(strings);
}

fn as_string(value: &Value) -> Value {
    match value {
        Value::Number(number) => number.to_string().into(),
        Value::Array(items) => items.iter().map(as_string).collect(),
        other => other.clone(),
    }
}
