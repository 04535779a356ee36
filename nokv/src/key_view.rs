//! Keys of spaces, buckets and Redis databases in tables: the user's part first, then the id of its space.
//! JSON output keeps the stored key.

use nokv_spaces::{AccountId, Kind, Space, is_reserved};

/// For the reports of a recovery and a salvage.
pub(crate) const NAMES_LOST: &str = "Names of spaces, buckets, accounts or Redis databases may be lost. Their entries \
                                     cannot be opened, and no new name receives them; restore them from a backup.\n";

/// `None` for any other key. In a sharded space the user's part follows two bytes of its shard.
pub(crate) fn in_space(key: &[u8]) -> Option<String> {
    let account = AccountId::of_key(key);
    let prefix_bytes = Space { account, ..account.part() }.prefix_bytes();
    let (prefix, rest) = key.split_at_checked(prefix_bytes).filter(|_| is_reserved(key))?;
    let [kind, id @ ..] = *prefix.last_chunk::<5>()?;
    let (noun, own) = match Kind::from_byte(kind)? {
        Kind::Space => ("space", rest),
        // The key ends where the mark of an entry or of an element begins.
        Kind::Database => {
            ("Redis space", rest.get(..rest.windows(2).position(|it| matches!(it, [0, 0 | 1])).unwrap_or(rest.len()))?)
        }
        _ => return None,
    };
    let owner = if account == AccountId::NONE { String::new() } else { format!(" of account {}", account.0) };
    Some(format!("{} ({noun} {}{owner})", own.escape_ascii(), u32::from_be_bytes(id)))
}

/// The key of a slow request, which its store has escaped.
pub(crate) fn slow_key(text: &str) -> String {
    unescaped(text).and_then(|key| in_space(&key)).unwrap_or_else(|| text.to_owned())
}

/// The reverse of `escape_ascii`.
fn unescaped(text: &str) -> Option<Vec<u8>> {
    let (mut key, mut rest) = (Vec::new(), text.as_bytes());
    loop {
        let (byte, after) = match rest {
            [] => return Some(key),
            [b'\\', b'x', high, low, after @ ..] => {
                (u8::from_str_radix(std::str::from_utf8(&[*high, *low]).ok()?, 16).ok()?, after)
            }
            [b'\\', b'n', after @ ..] => (b'\n', after),
            [b'\\', b'r', after @ ..] => (b'\r', after),
            [b'\\', b't', after @ ..] => (b'\t', after),
            [b'\\', byte, after @ ..] | [byte, after @ ..] => (*byte, after),
        };
        key.push(byte);
        rest = after;
    }
}

#[cfg(test)]
mod tests {
    use nokv_spaces::SpaceId;

    use super::*;

    #[test]
    fn the_users_part_comes_first() {
        let shown = |key: &[u8]| slow_key(&key.escape_ascii().to_string());
        for id in 0..=256 {
            assert_eq!(shown(&Space::new(SpaceId(id)).key(b"alice\n")), format!("alice\\n (space {id})"));
        }
        let database = Space { account: AccountId(3), kind: Kind::Database, id: SpaceId(7) };
        for row in [&b"cart\0\0"[..], b"cart\0\x01element", b"cart"] {
            assert_eq!(shown(&database.key(row)), "cart (Redis space 7 of account 3)");
        }
        for other in ["?", r"abc\x01defgh", r"\xffNK\x01", r"\xffNK\x00\x00\x00\x00\x00name", r"\xzz"] {
            assert_eq!(slow_key(other), other);
        }
    }
}
