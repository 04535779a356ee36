//! Users' names as text: which characters are invisible, and how a name is printed.
//! The standard library's `escape_debug` decides by tables that change with the compiler, and escapes the combining
//! marks of Hindi or Thai.

/// True for control, format and private-use characters, and for whitespace other than the space.
///
/// Replicas of placement reject a snapshot's name by this function, so a change needs a new cluster version.
pub fn is_invisible(character: char) -> bool {
    let code = u32::from(character);
    let is_space = matches!(code, 0xa0 | 0x1680 | 0x2000..=0x200a | 0x2028 | 0x2029 | 0x202f | 0x205f | 0x3000);
    let is_format = matches!(code, 0xad | 0x600..=0x605 | 0x61c | 0x6dd | 0x70f | 0x890 | 0x891 | 0x8e2 | 0x180e)
        || matches!(code, 0x200b..=0x200f | 0x202a..=0x202e | 0x2060..=0x206f | 0xfeff | 0xfff9..=0xfffb)
        || matches!(code, 0x1_10bd | 0x1_10cd | 0x1_3430..=0x1_343f | 0x1_bca0..=0x1_bca3 | 0x1_d173..=0x1_d17a)
        || matches!(code, 0xe_0000..=0xe_007f);
    let is_private = matches!(code, 0xe000..=0xf8ff | 0xfffe | 0xffff | 0xf_0000..);
    character.is_control() || is_space || is_format || is_private
}

/// Escapes invisible characters, quotes and backslashes, as in a string literal of Rust.
pub fn escaped(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_invisible(character) || matches!(character, '"' | '\'' | '\\') {
            escaped.extend(character.escape_debug());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_of_any_script_are_printed_unchanged() {
        for word in ["größe", "gro\u{308}ße", "नमस्ते", "ข้อมูล", "備份 2"] {
            assert_eq!(escaped(word), word);
        }
    }

    #[test]
    fn no_invisible_character_is_printed() {
        assert_eq!(escaped("a\n\u{1b}[\u{202e}\"\\"), r#"a\n\u{1b}[\u{202e}\"\\"#);
        for character in (char::MIN..=char::MAX).filter(|&it| is_invisible(it) || it.is_whitespace()) {
            assert!(escaped(&character.to_string()).chars().all(|it| matches!(it, ' '..='~')), "{character:?}");
        }
    }
}
