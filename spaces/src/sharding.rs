//! How the keys of a space are assigned to its shards. The choice is made once, and stored in the directory.
//! The hash and the probe keys are part of the stored format: neither may ever change.
//!
//! ```text
//! shards u16be · 01                                    hash of the key
//!              · 02 · bytes u16be                      hash of a prefix of that length
//!              · 03 · delimiter                        hash of what precedes the first delimiter
//!              · 04                                    hash of the {tag}
//!              · 05 · fingerprint u64be · name         a function of the program
//! ```

use std::fmt;
use std::str::FromStr;

use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use crate::{Damage, Result};

const RECORD: &str = "sharding of a space";
const FOREIGN: Damage = Damage::Foreign { what: RECORD };

const FUNCTION_NAME_BYTES_MAX: usize = 100;
/// Number and length of the keys from whose results a function's fingerprint is made.
const PROBES: u64 = 64;
const PROBE_BYTES: u64 = 64;
/// What they consist of: the digits and separators that functions look for.
const PROBE_ALPHABET: &[u8; 32] = b"0123456789abcdefXYZ/:-_.|#@{}=, ";

/// A program's own assignment of keys to shards; see [`Sharding::function`].
pub type ShardFunction = fn(&[u8]) -> u64;

/// What decides the shard of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ShardBy {
    /// The hash of the whole key.
    Hash,
    /// The hash of this many bytes at the start of the key.
    Prefix(u16),
    /// The hash of what precedes the first occurrence of this byte.
    Delimiter(u8),
    /// The hash of the key's `{tag}`.
    Tag,
    /// A function of the program.
    Function {
        /// Its name.
        name: String,
        /// A digest of its results for fixed probe keys.
        fingerprint: u64,
    },
}

/// The sharding of a space: what decides the shard of a key, and the number of shards. Neither can be changed later.
///
/// ```
/// use nokv_spaces::Sharding;
///
/// let by_customer = Sharding::delimiter(b'/').with_shards(64);
/// assert_eq!(by_customer.shard_of(b"alice/order-1"), by_customer.shard_of(b"alice/order-2"));
/// ```
#[derive(Clone, Debug)]
pub struct Sharding {
    by: ShardBy,
    shards: u16,
    /// `None` also in a sharding by function that was read from the directory.
    function: Option<ShardFunction>,
}

/// Reason why a sharding cannot be used. Nothing was read or written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ShardingError {
    /// The number of shards is out of range.
    #[error("the number of shards must be 1 to {}, not {shards}", Sharding::SHARDS_MAX)]
    Shards {
        /// The number given.
        shards: u16,
    },
    /// A prefix of no bytes would put all keys into one shard.
    #[error("the prefix that decides the shard must be at least 1 byte long")]
    EmptyPrefix,
    /// The name of the function is empty, too long, or has a control character.
    #[error("the name of a shard function must have 1 to {FUNCTION_NAME_BYTES_MAX} bytes and no control characters")]
    FunctionName,
    /// The text names no method.
    #[error("unknown sharding {text:?}; use hash, prefix:BYTES, delimiter:CHARACTER or tag")]
    Unknown {
        /// The text given.
        text: String,
    },
    /// The space is sharded by a function that this handle lacks. Open it with the function.
    #[error("the space is sharded by the function {name:?}, which this program lacks; open it with that function")]
    MissingFunction {
        /// The name of the function.
        name: String,
    },
    /// The function has the stored name, but other results. Use the function that the space was created with.
    #[error("the shard function {name:?} gives other results than the one that the space was created with")]
    OtherFunction {
        /// The name of the function.
        name: String,
    },
    /// The space exists with another sharding. Open it with that one, or copy its entries to a new space.
    #[error("the space exists with {stored}, not {wanted}; the sharding of a space cannot be changed")]
    Mismatch {
        /// The sharding that it has.
        stored: String,
        /// The sharding that was asked for.
        wanted: String,
    },
}

impl Sharding {
    /// The number of shards, unless [`Sharding::with_shards`] sets another.
    pub const SHARDS_DEFAULT: u16 = 32;
    /// The largest number of shards.
    pub const SHARDS_MAX: u16 = 1_024;

    fn of(by: ShardBy) -> Self {
        Self { by, shards: Self::SHARDS_DEFAULT, function: None }
    }

    /// By the hash of the whole key.
    pub fn hash() -> Self {
        Self::of(ShardBy::Hash)
    }

    /// By the hash of the first `bytes` of the key, or of all of a shorter key.
    pub fn prefix(bytes: u16) -> Self {
        Self::of(ShardBy::Prefix(bytes))
    }

    /// By the hash of what precedes the first `delimiter`, or of the whole key if it has none.
    pub fn delimiter(delimiter: u8) -> Self {
        Self::of(ShardBy::Delimiter(delimiter))
    }

    /// By the hash of what lies between the first `{` and the next `}`, as in Redis Cluster; of the whole key if there
    /// is nothing.
    pub fn tag() -> Self {
        Self::of(ShardBy::Tag)
    }

    /// By a function of the program: the shard of a key is its result modulo the number of shards.
    ///
    /// The function must accept any key, and give the same result for it in every program and every release. It is
    /// called here with some probe keys, and a space refuses a function whose results for them differ from those at its
    /// creation. That does not find every difference: give a changed function a new name.
    pub fn function(name: impl Into<String>, function: ShardFunction) -> Self {
        let by = ShardBy::Function { name: name.into(), fingerprint: fingerprint(function) };
        Self { function: Some(function), ..Self::of(by) }
    }

    /// The same with another number of shards, 1 to [`Sharding::SHARDS_MAX`].
    #[must_use]
    pub fn with_shards(self, shards: u16) -> Self {
        Self { shards, ..self }
    }

    /// What decides the shard of a key.
    pub fn by(&self) -> &ShardBy {
        &self.by
    }

    /// The number of shards.
    pub fn shards(&self) -> u16 {
        self.shards
    }

    /// Checks that a space can be created with it.
    ///
    /// # Errors
    /// The number of shards, the length of the prefix or the name of the function is invalid.
    pub fn check(&self) -> Result<(), ShardingError> {
        let is_name =
            |name: &str| (1..=FUNCTION_NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control);
        match &self.by {
            _ if !(1..=Self::SHARDS_MAX).contains(&self.shards) => Err(ShardingError::Shards { shards: self.shards }),
            ShardBy::Prefix(0) => Err(ShardingError::EmptyPrefix),
            ShardBy::Function { name, .. } if !is_name(name) => Err(ShardingError::FunctionName),
            _ => Ok(()),
        }
    }

    /// Checks that it is the sharding that a space was created with.
    ///
    /// # Errors
    /// [`ShardingError::Mismatch`], [`ShardingError::OtherFunction`].
    pub fn check_same(&self, stored: Option<&Self>) -> Result<(), ShardingError> {
        let described = |it: &Self| format!("sharding {it} and {} shards", it.shards);
        let (is_same, wanted) = (stored == Some(self), described(self));
        let stored = stored.map_or_else(|| "no sharding".to_owned(), described);
        match &self.by {
            _ if is_same => Ok(()),
            ShardBy::Function { name, .. } if stored == wanted => {
                Err(ShardingError::OtherFunction { name: name.clone() })
            }
            _ => Err(ShardingError::Mismatch { stored, wanted }),
        }
    }

    /// The shard of `key`.
    ///
    /// # Errors
    /// [`ShardingError::MissingFunction`]; [`ShardingError::Shards`] if there are no shards.
    pub fn shard_of(&self, key: &[u8]) -> Result<u16, ShardingError> {
        let number = match (&self.by, self.function) {
            (_, Some(function)) => function(key),
            (ShardBy::Function { name, .. }, None) => {
                return Err(ShardingError::MissingFunction { name: name.clone() });
            }
            _ => xxh3_64(self.deciding(key).map_or(key, |(hashed, _)| hashed)),
        };
        let shard = number.checked_rem(self.shards.into()).and_then(|shard| u16::try_from(shard).ok());
        shard.ok_or(ShardingError::Shards { shards: self.shards })
    }

    /// The part of `key` that is hashed, and the shortest prefix of `key` with which every key has that part. `None` if
    /// the whole key decides.
    pub(crate) fn deciding<'k>(&self, key: &'k [u8]) -> Option<(&'k [u8], &'k [u8])> {
        let find = |wanted: u8, from: usize| Some(from + key.get(from..)?.iter().position(|byte| *byte == wanted)?);
        let (hashed, prefix_bytes) = match self.by {
            ShardBy::Hash | ShardBy::Function { .. } => return None,
            ShardBy::Prefix(bytes) => (0..bytes.into(), bytes.into()),
            ShardBy::Delimiter(delimiter) => find(delimiter, 0).map(|at| (0..at, at + 1))?,
            ShardBy::Tag => {
                let from = find(b'{', 0)? + 1;
                find(b'}', from).filter(|to| *to > from).map(|to| (from..to, to + 1))?
            }
        };
        Some((key.get(hashed)?, key.get(..prefix_bytes)?))
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let method = match &self.by {
            ShardBy::Hash => vec![1],
            ShardBy::Prefix(bytes) => [&[2][..], &bytes.to_be_bytes()].concat(),
            ShardBy::Delimiter(delimiter) => vec![3, *delimiter],
            ShardBy::Tag => vec![4],
            ShardBy::Function { name, fingerprint } => [&[5][..], &fingerprint.to_be_bytes(), name.as_bytes()].concat(),
        };
        [&self.shards.to_be_bytes()[..], &method].concat()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self> {
        let (shards, method) = bytes.split_first_chunk().ok_or(FOREIGN)?;
        let by = match *method {
            [1] => ShardBy::Hash,
            [2, high, low] => ShardBy::Prefix(u16::from_be_bytes([high, low])),
            [3, delimiter] => ShardBy::Delimiter(delimiter),
            [4] => ShardBy::Tag,
            [5, ref function @ ..] => {
                let (fingerprint, name) = function.split_first_chunk().ok_or(FOREIGN)?;
                let name = std::str::from_utf8(name).map_err(|_| FOREIGN)?.to_owned();
                ShardBy::Function { name, fingerprint: u64::from_be_bytes(*fingerprint) }
            }
            [byte @ 6..=u8::MAX, ..] => return Err(Damage::Newer { what: RECORD, byte }),
            _ => return Err(FOREIGN),
        };
        let sharding = Self::of(by).with_shards(u16::from_be_bytes(*shards));
        sharding.check().map(|()| sharding).map_err(|_| FOREIGN)
    }
}

/// Functions are compared by their names and fingerprints.
impl PartialEq for Sharding {
    fn eq(&self, other: &Self) -> bool {
        (&self.by, self.shards) == (&other.by, other.shards)
    }
}

impl Eq for Sharding {}

/// The method, without the number of shards: `hash`, `prefix:8`, `delimiter:/`, `tag` or `function:NAME`. A delimiter
/// that is not a visible ASCII character is written as `0x1f`.
impl fmt::Display for Sharding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.by {
            ShardBy::Hash => f.write_str("hash"),
            ShardBy::Prefix(bytes) => write!(f, "prefix:{bytes}"),
            ShardBy::Delimiter(byte) if byte.is_ascii_graphic() => write!(f, "delimiter:{}", char::from(*byte)),
            ShardBy::Delimiter(byte) => write!(f, "delimiter:{byte:#04x}"),
            ShardBy::Tag => f.write_str("tag"),
            ShardBy::Function { name, .. } => write!(f, "function:{name}"),
        }
    }
}

/// Reads what `Display` writes, except a function, with the default number of shards.
impl FromStr for Sharding {
    type Err = ShardingError;

    fn from_str(text: &str) -> Result<Self, ShardingError> {
        let byte = |text: &str| match text.as_bytes() {
            [byte] => Some(*byte),
            _ => u8::from_str_radix(text.strip_prefix("0x")?, 16).ok(),
        };
        let sharding = match text.split_once(':') {
            None if text == "hash" => Some(Self::hash()),
            None if text == "tag" => Some(Self::tag()),
            Some(("prefix", bytes)) => bytes.parse().ok().map(Self::prefix),
            Some(("delimiter", delimiter)) => byte(delimiter).map(Self::delimiter),
            _ => None,
        };
        let sharding = sharding.ok_or_else(|| ShardingError::Unknown { text: text.to_owned() })?;
        sharding.check().map(|()| sharding)
    }
}

fn fingerprint(function: ShardFunction) -> u64 {
    let character = |place: u64| {
        let [.., random] = xxh3_64(&place.to_be_bytes()).to_be_bytes();
        PROBE_ALPHABET.get(usize::from(random) % PROBE_ALPHABET.len()).copied()
    };
    let mut digest = Xxh3::new();
    for probe in 0..PROBES {
        let key: Vec<u8> = (probe * PROBE_BYTES..(probe + 1) * PROBE_BYTES).filter_map(character).collect();
        digest.update(&function(&key).to_be_bytes());
    }
    digest.digest()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_byte(key: &[u8]) -> u64 {
        key.first().copied().unwrap_or_default().into()
    }

    fn all() -> [Sharding; 6] {
        let function = Sharding::function("first byte", first_byte);
        let (slash, zero) = (Sharding::delimiter(b'/'), Sharding::delimiter(0));
        [Sharding::hash(), Sharding::prefix(300), slash, zero, Sharding::tag(), function]
    }

    /// The numbers are those of the reference implementation of XXH3.
    #[test]
    fn the_hash_and_the_fingerprint_never_change() {
        let shards = |key: &[u8]| [32, 1_000].map(|shards| Sharding::hash().with_shards(shards).shard_of(key).unwrap());
        assert_eq!([&b"a"[..], b"order-000001", &[0xff; 300]].map(shards), [[31, 719], [30, 390], [6, 990]]);
        let by = ShardBy::Function { name: "f".to_owned(), fingerprint: 0xfdb_0397_d106_1a61 };
        assert_eq!(Sharding::function("f", first_byte).by, by);
    }

    #[test]
    fn a_key_is_in_the_shard_of_its_deciding_part() {
        let (prefix, slash, tag) = (Sharding::prefix(3), Sharding::delimiter(b'/'), Sharding::tag());
        for (sharding, key, part) in [
            (&prefix, "abcdef", "abc"),
            (&prefix, "ab", "ab"),
            (&slash, "alice/orders/1", "alice"),
            (&slash, "alice", "alice"),
            (&slash, "/etc", ""),
            (&tag, "cart:{alice}:1", "alice"),
            (&tag, "a{b}{c}", "b"),
            (&tag, "a{{b}}", "{b"),
            (&tag, "a{}{b}", "a{}{b}"),
            (&tag, "a}b{c", "a}b{c"),
        ] {
            let shard = |sharding: Sharding, key: &str| sharding.with_shards(1_021).shard_of(key.as_bytes()).unwrap();
            assert_eq!(shard(sharding.clone(), key), shard(Sharding::hash(), part), "{sharding} {key}");
        }
    }

    #[test]
    fn ascending_keys_spread_evenly() {
        let (sharding, mut counts) = (Sharding::hash(), [0_u32; 32]);
        (0..32_000_u64).for_each(|key| counts[usize::from(sharding.shard_of(&key.to_be_bytes()).unwrap())] += 1);
        assert!(counts.iter().all(|count| (880..1_120).contains(count)), "{counts:?}");
    }

    #[test]
    fn a_stored_function_is_missing_until_the_same_one_is_given() {
        let own = Sharding::function("f", first_byte);
        let stored = Sharding::decode(&own.encode()).unwrap();
        assert_eq!(own.shard_of(b"A"), Ok(1));
        assert_eq!(stored.shard_of(b"A"), Err(ShardingError::MissingFunction { name: "f".to_owned() }));
        assert_eq!(own.check_same(Some(&stored)), Ok(()));
        let other = Sharding::function("f", |key| first_byte(key) + u64::from(key.contains(&b'#')));
        assert_eq!(other.check_same(Some(&stored)), Err(ShardingError::OtherFunction { name: "f".to_owned() }));
        for other in [Sharding::function("g", first_byte), own.clone().with_shards(8), Sharding::hash()] {
            assert!(matches!(other.check_same(Some(&stored)), Err(ShardingError::Mismatch { .. })));
        }
        assert!(matches!(own.check_same(None), Err(ShardingError::Mismatch { .. })));
    }

    #[test]
    fn records_and_texts_are_read_as_written() {
        for sharding in all() {
            assert_eq!(Sharding::decode(&sharding.encode()), Ok(sharding.clone()));
            let parsed = sharding.to_string().parse::<Sharding>().ok();
            assert_eq!(parsed, sharding.function.is_none().then_some(sharding));
        }
        assert_eq!("delimiter::".parse(), Ok(Sharding::delimiter(b':')));
        for text in ["", "range", "hash:1", "prefix", "prefix:0", "prefix:70000", "delimiter:", "delimiter:ä"] {
            assert!(text.parse::<Sharding>().is_err(), "{text}");
        }
        for foreign in [&b""[..], b"\0\x20", b"\0\0\x01", b"\x04\x01\x01", b"\0\x20\x01\0", b"\0\x20\x02\0\0"] {
            assert_eq!(Sharding::decode(foreign), Err(FOREIGN));
        }
        assert_eq!(Sharding::decode(b"\0\x20\x06"), Err(Damage::Newer { what: RECORD, byte: 6 }));
        assert!(Sharding::hash().with_shards(0).shard_of(b"a").is_err());
    }
}
