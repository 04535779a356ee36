//! Keys of spaces, buckets and Redis databases for people: the user's part first, then the name of its space.
//! A space whose name is not known has its id instead. JSON output keeps the stored key.

use std::collections::{BTreeMap, BTreeSet};

use nokv_proto::nokvpb::SpaceName;
use nokv_proto::text::escaped;
use nokv_server::names::Target;
use nokv_spaces::{AccountId, Kind, Space, SpaceId};
use nokv_topology::KeyText;

/// For the reports of a recovery and a salvage.
pub(crate) const NAMES_LOST: &str = "Names of spaces, buckets, accounts or Redis databases may be lost. Their entries \
                                     cannot be opened, and no new name receives them; restore them from a backup.\n";
/// Characters of a name that are shown: all of a bucket's.
const NAME_CHARS_MAX: usize = 63;

/// The names of some spaces.
#[derive(Clone, Debug, Default)]
pub(crate) struct Names(pub(crate) BTreeMap<Space, SpaceName>);

/// A key as it is shown. Neither part has a control character.
pub(crate) struct KeyView {
    /// Empty at the start of a space or shard.
    pub(crate) own: String,
    /// `None` for a plain key.
    pub(crate) place: Option<String>,
}

impl KeyView {
    pub(crate) fn line(self) -> String {
        match self.place {
            None => self.own,
            Some(place) if self.own.is_empty() => format!("({place})"),
            Some(place) => format!("{} ({place})", self.own),
        }
    }
}

impl Names {
    /// The spaces whose names these keys need.
    pub(crate) fn needed_by(keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> BTreeSet<Space> {
        let mut spaces = BTreeSet::new();
        for key in keys {
            let Some((space, rest)) = split(key.as_ref()) else { continue };
            match space.kind {
                Kind::Space if rest.is_empty() => spaces.extend([space, previous(space)]),
                Kind::Space | Kind::Database => spaces.extend([space]),
                Kind::Index => spaces.extend([Space { kind: Kind::Space, ..space }]),
                _ => {}
            }
        }
        spaces
    }

    pub(crate) fn add(&mut self, names: Vec<SpaceName>) {
        self.0.extend(names.into_iter().filter_map(|name| Some((Space::containing(&name.prefix)?, name))));
    }

    /// A stored key, or its beginning.
    pub(crate) fn view(&self, key: &[u8], is_truncated: bool) -> KeyView {
        let Some((space, rest)) = split(key) else { return KeyView { own: text(key, is_truncated), place: None } };
        let (own, place) = match (space.kind, self.0.get(&space), rest) {
            (Kind::Space, None, []) if self.0.contains_key(&previous(space)) => {
                return KeyView { own: String::new(), place: Some(format!("end of {}", self.label(previous(space)))) };
            }
            (Kind::Space, Some(SpaceName { is_sharded: true, .. }), [high, low, own @ ..]) => {
                (own, format!("{}, shard {}", self.label(space), u16::from_be_bytes([*high, *low])))
            }
            // The key ends where the mark of an entry or of an element begins.
            (Kind::Database, ..) => {
                let end = rest.windows(2).position(|it| matches!(it, [0, 0 | 1]));
                (end.and_then(|end| rest.get(..end)).unwrap_or(rest), self.label(space))
            }
            (Kind::Directory, _, [1..=5, 0, name @ ..]) => (name, self.label(space)),
            _ => (rest, self.label(space)),
        };
        match own {
            [] => KeyView { own: String::new(), place: Some(format!("start of {place}")) },
            own => KeyView { own: text(own, is_truncated), place: Some(place) },
        }
    }

    /// The key of a slow request. One that is ASCII text stays as its store has escaped it.
    pub(crate) fn slow_view(&self, text: &str) -> KeyView {
        let (key, is_truncated) = slow_key(text);
        if text.contains(r"\x") { self.view(&key, is_truncated) } else { KeyView { own: text.to_owned(), place: None } }
    }

    fn label(&self, space: Space) -> String {
        let cut = |text: &str| match text.chars().nth(NAME_CHARS_MAX) {
            Some(_) => format!("{text:.NAME_CHARS_MAX$}..."),
            None => text.to_owned(),
        };
        let named = self.0.get(&space).map(|it| Target { account: cut(&it.account), name: cut(&it.name) });
        let (id, is_common) = (space.id.0, space.account == AccountId::NONE);
        let owner = match &named {
            _ if is_common => String::new(),
            Some(target) => format!(" of {}", escaped(&target.account)),
            None => format!(" of account #{}", space.account.0),
        };
        match (space.kind, named) {
            (Kind::Space, Some(target)) => target.to_string(),
            (Kind::Space, None) => format!("{} #{id}{owner}", if is_common { "space" } else { "bucket" }),
            (Kind::Database, Some(target)) => format!("Redis database {}{owner}", escaped(&target.name)),
            (Kind::Database, None) => format!("Redis space #{id}{owner}"),
            (Kind::Index, _) => format!("index of {}", self.label(Space { kind: Kind::Space, ..space })),
            (Kind::Replay, _) => format!("idempotency keys{owner}"),
            (Kind::Directory, _) => format!("directory{owner}"),
            (Kind::Account, _) => format!("account #{id}{owner}"),
        }
    }
}

fn split(key: &[u8]) -> Option<(Space, &[u8])> {
    let space = Space::containing(key)?;
    Some((space, key.get(space.prefix_bytes()..)?))
}

/// The space that ends where this one begins.
fn previous(space: Space) -> Space {
    Space { id: SpaceId(space.id.0.saturating_sub(1)), ..space }
}

fn text(key: &[u8], is_truncated: bool) -> String {
    // Half a character at the cut would turn all of it into hex.
    let cut = str::from_utf8(key).err().filter(|error| is_truncated && error.error_len().is_none());
    let key = cut.and_then(|error| key.get(..error.valid_up_to())).unwrap_or(key);
    format!("{}{}", KeyText::from_bytes(key), if is_truncated { "…" } else { "" })
}

/// The key of a slow request, which its store has escaped, and whether it is truncated.
pub(crate) fn slow_key(text: &str) -> (Vec<u8>, bool) {
    const BYTES_MAX: usize = 64;
    let mut key = unescaped(text).unwrap_or_else(|| text.into());
    let is_truncated = key.len() > BYTES_MAX;
    key.truncate(BYTES_MAX);
    (key, is_truncated)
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
    use super::*;

    #[test]
    fn the_users_part_comes_first_and_a_name_stays_text() {
        let space = |account, kind, id| Space { account: AccountId(account), kind, id: SpaceId(id) };
        let [odd, bucket, redis] = [space(0, Kind::Space, 10), space(3, Kind::Space, 1), space(3, Kind::Database, 7)];
        let mut names = Names::default();
        for (space, account, name) in [(odd, "", "a\n\u{1b}"), (bucket, "shop", "carts"), (redis, "shop", "0")] {
            let (prefix, is_sharded) = (space.key(&[]), space == bucket);
            names.add(vec![SpaceName { prefix, account: account.into(), name: name.into(), is_sharded }]);
        }
        for (key, expected) in [
            (odd.key("5 €".as_bytes()), r#"5 € (space "a\n\u{1b}")"#),
            (space(0, Kind::Space, 92).key(b"\n"), "hex:0a (space #92)"),
            (bucket.key(b"\0\x02alice"), "alice (bucket shop/carts, shard 2)"),
            (bucket.key(b"\0\x02"), "(start of bucket shop/carts, shard 2)"),
            (bucket.prefix_range(&[]).1, "(end of bucket shop/carts)"),
            (space(3, Kind::Index, 1).key(b"\x01"), "hex:01 (index of bucket shop/carts)"),
            (redis.key(b"cart\0\x01element"), "cart (Redis database 0 of shop)"),
            (b"\xffNK\x01"[..].into(), "hex:ff4e4b01"),
            ("€".repeat(30).into(), &format!("{}…", "€".repeat(21))),
            ("?".into(), "?"),
        ] {
            assert_eq!(names.slow_view(&key.escape_ascii().to_string()).line(), expected);
        }
    }
}
