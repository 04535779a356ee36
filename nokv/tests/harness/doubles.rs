//! Finds what a reader of JSON loses if it keeps numbers as doubles.
//! A new field with an id or a timestamp fails the first test that prints it; see `cli/json.rs`.

use serde_json::Value;

/// The fields in these lines of JSON that hold a number above 2^53, and have no `_str` beside them that equals it.
pub fn rounded_fields(lines: &str) -> Vec<String> {
    lines.lines().filter_map(|line| serde_json::from_str(line).ok()).flat_map(|value| rounded(&value)).collect()
}

fn rounded(value: &Value) -> Vec<String> {
    let mut found: Vec<String> = value.as_array().into_iter().flatten().flat_map(rounded).collect();
    for (name, field) in value.as_object().into_iter().flatten() {
        let numbers = field.as_array().map_or(std::slice::from_ref(field), Vec::as_slice);
        // The largest number stands for "for ever".
        let is_large = numbers.iter().any(|it| it.as_u64() > Some(1 << 53) && *it != i64::MAX);
        let [digits, beside] = [field, &value[format!("{name}_str")]].map(Value::to_string);
        if is_large && beside.replace('"', "") != digits {
            found.push(name.clone());
        }
        found.extend(rounded(field));
    }
    found
}
