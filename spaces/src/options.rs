//! The options of a space's directory record. Each asks something of whoever uses the space, so a reader that does not
//! know one refuses the record.
//!
//! ```text
//! record   01 · space id u32be · [02 · length u16be · sharding] · [03 · 00 00] · [01 · { index }]
//! ```
//! The indexes reach to the end of the record, so they come last; release 0.2 refuses whatever precedes them.

use crate::directory::{FOREIGN, RECORD};
use crate::index::Index;
use crate::sharding::Sharding;
use crate::{Damage, Result};

const INDEXES: u8 = 1;
const SHARDING: u8 = 2;
const TWO_WAY: u8 = 3;

/// What a space's directory record says besides its id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpaceOptions {
    /// `None`: its keys are stored in their own order.
    pub sharding: Option<Sharding>,
    /// True if it is replicated in both directions: see [`crate::two_way`]. It has no indexes then.
    pub is_two_way: bool,
    /// The indexes that every writer has to maintain.
    pub indexes: Vec<Index>,
}

impl SpaceOptions {
    pub(crate) fn encode(&self, record: &mut Vec<u8>) {
        if let Some(sharding) = &self.sharding {
            put_option(record, SHARDING, &sharding.encode());
        }
        if self.is_two_way {
            put_option(record, TWO_WAY, &[]);
        }
        if !self.indexes.is_empty() {
            record.push(INDEXES);
            self.indexes.iter().for_each(|index| index.encode(record));
        }
    }

    pub(crate) fn decode(mut rest: &[u8]) -> Result<Self> {
        let sharding = take_option(&mut rest, SHARDING)?.map(Sharding::decode).transpose()?;
        let is_two_way = match take_option(&mut rest, TWO_WAY)? {
            Some(body) if !body.is_empty() || !rest.is_empty() => {
                return Err(Damage::Newer { what: RECORD, byte: TWO_WAY });
            }
            body => body.is_some(),
        };
        let mut indexes = Vec::new();
        match rest.split_off_first() {
            None => {}
            Some(&INDEXES) => indexes.push(Index::take(&mut rest)?),
            Some(option) => return Err(Damage::Newer { what: RECORD, byte: *option }),
        }
        while !rest.is_empty() {
            indexes.push(Index::take(&mut rest)?);
        }
        Ok(Self { sharding, is_two_way, indexes })
    }

    /// Refuses indexes, for a writer that does not maintain them.
    ///
    /// # Errors
    /// [`Damage::Newer`].
    pub fn without_indexes(self) -> Result<Self> {
        if self.indexes.is_empty() { Ok(self) } else { Err(Damage::Newer { what: RECORD, byte: INDEXES }) }
    }

    /// Refuses a two-way space, for a writer that leaves no tombstones.
    ///
    /// # Errors
    /// [`Damage::Newer`].
    pub fn without_two_way(self) -> Result<Self> {
        if self.is_two_way { Err(Damage::Newer { what: RECORD, byte: TWO_WAY }) } else { Ok(self) }
    }

    /// The indexes, for a reader that knows no other option.
    pub(crate) fn only_indexes(self) -> Result<Vec<Index>> {
        match self {
            Self { sharding: Some(_), .. } => Err(Damage::Newer { what: RECORD, byte: SHARDING }),
            Self { is_two_way: true, .. } => Err(Damage::Newer { what: RECORD, byte: TWO_WAY }),
            Self { indexes, .. } => Ok(indexes),
        }
    }
}

fn put_option(record: &mut Vec<u8>, option: u8, body: &[u8]) {
    record.push(option);
    record.extend(u16::try_from(body.len()).unwrap_or(u16::MAX).to_be_bytes());
    record.extend(body);
}

/// Takes the body of `option` off the beginning of `rest`, if it is there.
fn take_option<'r>(rest: &mut &'r [u8], option: u8) -> Result<Option<&'r [u8]>> {
    let Some(behind) = rest.strip_prefix(&[option]) else { return Ok(None) };
    let (length, behind) = behind.split_first_chunk().ok_or(FOREIGN)?;
    let (body, behind) = behind.split_at_checked(u16::from_be_bytes(*length).into()).ok_or(FOREIGN)?;
    *rest = behind;
    Ok(Some(body))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{Directory, IndexState, Space, SpaceId};

    #[test]
    fn the_stored_form_never_changes() {
        for (sharding, option) in [
            (Sharding::hash(), &b"\x02\0\x03\0\x20\x01"[..]),
            (Sharding::prefix(8).with_shards(1_024), b"\x02\0\x05\x04\0\x02\0\x08"),
            (Sharding::delimiter(b'/'), b"\x02\0\x04\0\x20\x03/"),
            (Sharding::tag(), b"\x02\0\x03\0\x20\x04"),
        ] {
            let options = SpaceOptions { sharding: Some(sharding), ..SpaceOptions::default() };
            assert_eq!(Directory::record_of(SpaceId(7), &options), [b"\x01\0\0\0\x07", option].concat());
        }
    }

    #[test]
    fn a_two_way_space_is_refused_by_earlier_readers_and_has_no_indexes() {
        let options = SpaceOptions { is_two_way: true, ..SpaceOptions::default() };
        let (spaces, record) = (Directory::SPACES, Directory::record_of(SpaceId(7), &options));
        assert_eq!(record, b"\x01\0\0\0\x07\x03\0\0"[..]);
        assert!(spaces.space(&record).is_err() && spaces.space_with_indexes(&record).is_err());
        let mut options = SpaceOptions { sharding: Some(Sharding::tag()), ..options };
        let read = |options: &SpaceOptions| spaces.space_with_options(&Directory::record_of(SpaceId(7), options));
        assert_eq!(read(&options), Ok((Space::new(SpaceId(7)), options.clone())));
        let (name, path) = ("mail".to_owned(), "/mail".to_owned());
        options.indexes.push(Index { id: 3, name, path, is_unique: true, state: IndexState::Ready, since_ms: 0 });
        assert!(read(&options).is_err());
    }

    #[test]
    fn sharding_combines_with_indexes_and_is_refused_by_readers_without_it() {
        let (name, path) = ("mail".to_owned(), "/mail".to_owned());
        let index = Index { id: 3, name, path, is_unique: true, state: IndexState::Ready, since_ms: 0 };
        let spaces = Directory::SPACES;
        for indexes in [vec![], vec![index]] {
            let mut options = SpaceOptions { indexes, ..SpaceOptions::default() };
            options.sharding = Some(Sharding::function("length", |key| key.len() as u64));
            let record = Directory::record_of(SpaceId(7), &options);
            assert_eq!(spaces.space_with_options(&record), Ok((Space::new(SpaceId(7)), options.clone())));
            // These two are all that release 0.2 reads records with.
            assert!(matches!(spaces.space(&record), Err(Damage::Newer { byte: 2, .. })));
            assert!(matches!(spaces.space_with_indexes(&record), Err(Damage::Newer { byte: 2, .. })));
            assert_eq!(spaces.named(&spaces.key("a"), &record).unwrap().name, "a");
            assert_eq!(Directory::renumbered(&record, SpaceId(9)), Ok(Directory::record_of(SpaceId(9), &options)));
            assert_eq!(options.clone().without_indexes().is_ok(), options.indexes.is_empty());
            for end in 6..25 {
                assert!(spaces.space_with_options(&Bytes::copy_from_slice(&record[..end])).is_err(), "{end}");
            }
        }
    }
}
