//! Scripts that clients of the Redis protocol have loaded, by their digests.
//! They lie beside the directory, so that every gateway finds what another was given.

use bytes::Bytes;

use crate::directory::beside;
use crate::space::AccountId;
use crate::{Damage, Result};

/// Beginning of their keys, which no name has.
const SCRIPT: u8 = 0xfd;
/// Version of the records.
const VERSION: u8 = 1;

/// Keys and records of scripts.
#[derive(Clone, Copy, Debug)]
pub struct Scripts;

impl Scripts {
    /// The key of an account's script with this digest.
    pub fn key(account: AccountId, digest: &str) -> Bytes {
        beside(account, &[&[SCRIPT], digest.as_bytes()].concat())
    }

    /// The range of all scripts of an account: the first key, and the first one behind.
    pub fn all(account: AccountId) -> (Bytes, Bytes) {
        (beside(account, &[SCRIPT]), beside(account, &[SCRIPT + 1]))
    }

    /// The record of a script.
    pub fn record(text: &[u8]) -> Bytes {
        [&[VERSION], text].concat().into()
    }

    /// The script in a record.
    ///
    /// # Errors
    /// [`Damage`] if it is none.
    pub fn decode(record: &Bytes) -> Result<Bytes> {
        const WHAT: &str = "script record";
        match record.first() {
            Some(&VERSION) => Ok(record.slice(1..)),
            Some(byte) => Err(Damage::Newer { what: WHAT, byte: *byte }),
            None => Err(Damage::Foreign { what: WHAT }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Directory, Sweeper};

    #[test]
    fn scripts_lie_among_no_other_records() {
        let key = Scripts::key(AccountId::NONE, "0123");
        let (start, end) = Scripts::all(AccountId::NONE);
        assert!(Directory::SPACES.names().1 < start && start < key && key < end && end <= Sweeper::lease_key());
        assert_eq!(Scripts::decode(&Scripts::record(b"return 1")).unwrap(), "return 1");
        assert!(Scripts::decode(&Bytes::new()).is_err() && Scripts::decode(&b"\x02x".to_vec().into()).is_err());
    }
}
