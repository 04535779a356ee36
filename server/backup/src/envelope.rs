//! The outer form of every file: compressed, optionally encrypted, and checksummed together with its name.
//!
//! ```text
//! "NoKVbak" 01 · 00 · zstd frame · checksum
//! "NoKVbak" 01 · 01 · key id, 8 bytes · nonce, 12 bytes · AES-256-GCM(zstd frame) · tag · checksum
//! checksum   XXH3-64 of all before, seeded with XXH3-64 of the file's name, u64le
//! ```

use std::fmt;
use std::io::Read;
use std::sync::Arc;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{Error, Result};

const MAGIC: &[u8] = b"NoKVbak";
const VERSION: u8 = 1;
/// Of a file that replaces raw keys, so that release 0.3 refuses it. The form is the same.
const VERSION_RAW: u8 = 2;
const PLAIN: u8 = 0;
const ENCRYPTED: u8 = 1;
const ZSTD_LEVEL: i32 = 1;
/// Enough for the manifest of several million files.
const PAYLOAD_BYTES_MAX: u64 = 1 << 30;

/// A key for AES-256-GCM.
#[derive(Clone)]
pub struct EncryptionKey {
    cipher: Arc<LessSafeKey>,
    /// Tells a wrong key from a damaged file.
    id: [u8; 8],
}

impl fmt::Debug for EncryptionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("EncryptionKey")
    }
}

impl EncryptionKey {
    /// Parses a key file: 64 hexadecimal digits.
    pub fn parse(text: &str) -> Result<Self> {
        let invalid = || Error::Refused("expected 64 hexadecimal digits, as from `openssl rand -hex 32`".to_owned());
        let digits: Vec<u32> =
            text.trim().chars().map(|c| c.to_digit(16)).collect::<Option<_>>().ok_or_else(invalid)?;
        if digits.len() != 64 {
            return Err(invalid());
        }
        let bytes: Vec<u8> =
            digits.chunks(2).map(|pair| pair.iter().fold(0, |byte, &it| byte << 4 | it as u8)).collect();
        let cipher = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &bytes).map_err(|_| invalid())?);
        let digest = ring::digest::digest(&ring::digest::SHA256, &[b"NoKV backup key id", &bytes[..]].concat());
        Ok(Self { cipher: Arc::new(cipher), id: *digest.as_ref().first_chunk().ok_or_else(invalid)? })
    }

    /// Identifies the key without revealing it.
    #[doc(hidden)]
    pub fn fingerprint(&self) -> String {
        hex(self.id)
    }
}

fn hex(id: [u8; 8]) -> String {
    format!("{:016x}", u64::from_be_bytes(id))
}

/// The fingerprint of the key with which `file` is encrypted.
pub(crate) fn fingerprint(file: &[u8]) -> Option<String> {
    file.get(MAGIC.len() + 2..)?.first_chunk::<8>().copied().filter(|_| is_encrypted(file)).map(hex)
}

pub(crate) fn random<const N: usize>() -> std::result::Result<[u8; N], &'static str> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map(|()| bytes).map_err(|_| "the system has no random numbers")
}

fn checksum(name: &str, bytes: &[u8]) -> [u8; 8] {
    xxh3_64_with_seed(bytes, xxh3_64(name.as_bytes())).to_le_bytes()
}

/// The checksum that ends `file`.
pub(crate) fn digest(file: &[u8]) -> u64 {
    file.last_chunk().copied().map_or(0, u64::from_le_bytes)
}

/// True if NoKV has written `file`, even if it is damaged or has another key.
pub(crate) fn is_sealed(file: &[u8]) -> bool {
    file.starts_with(MAGIC)
}

/// True if `file` says that it is encrypted.
pub(crate) fn is_encrypted(file: &[u8]) -> bool {
    file.get(MAGIC.len() + 1) == Some(&ENCRYPTED)
}

/// The content of the file `name` that holds `payload`.
pub fn seal(name: &str, payload: &[u8], key: Option<&EncryptionKey>) -> Result<Vec<u8>> {
    if payload.len() as u64 > PAYLOAD_BYTES_MAX {
        return Err(Error::Refused(format!("backup file {name} would be larger than 1 GiB")));
    }
    let mut body = zstd::bulk::compress(payload, ZSTD_LEVEL).map_err(|error| Error::unavailable(name, error))?;
    let mut file = Vec::with_capacity(body.len() + 64);
    file.extend(MAGIC);
    let version = if crate::raw::is_replacement(name) { VERSION_RAW } else { VERSION };
    file.extend([version, if key.is_some() { ENCRYPTED } else { PLAIN }]);
    if let Some(key) = key {
        let nonce: [u8; NONCE_LEN] = random().map_err(|error| Error::unavailable(name, error))?;
        file.extend(key.id.iter().chain(&nonce));
        let sealed =
            key.cipher.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(name), &mut body);
        sealed.map_err(|_| Error::unavailable(name, "encryption failed"))?;
    }
    file.extend(body);
    file.extend(checksum(name, &file));
    Ok(file)
}

/// The payload of the file `name`. A file that is not encrypted is read with or without a key.
pub fn unseal(name: &str, file: &[u8], key: Option<&EncryptionKey>) -> Result<Vec<u8>> {
    let damaged = |reason: &str| Error::damaged(name, reason);
    let (checked, stated) = file.split_last_chunk::<8>().ok_or_else(|| damaged("it is empty or truncated"))?;
    let rest = checked.strip_prefix(MAGIC).ok_or_else(|| damaged("it is not a NoKV backup file"))?;
    if checksum(name, checked) != *stated {
        return Err(damaged("checksum mismatch"));
    }
    let decrypted;
    let frame = match rest {
        [VERSION | VERSION_RAW, PLAIN, frame @ ..] => frame,
        [VERSION | VERSION_RAW, ENCRYPTED, rest @ ..] => {
            decrypted = decrypt(name, rest, key)?;
            &decrypted
        }
        _ => return Err(Error::Refused(format!("backup file {name} was written by a newer version of NoKV"))),
    };
    let stated = zstd::zstd_safe::get_frame_content_size(frame).ok().flatten().filter(|&it| it <= PAYLOAD_BYTES_MAX);
    let stated = stated.ok_or_else(|| damaged("invalid size"))?;
    let mut payload = Vec::with_capacity((stated as usize).min(frame.len().saturating_mul(16)));
    let read = zstd::Decoder::with_buffer(frame).and_then(|frame| frame.take(stated + 1).read_to_end(&mut payload));
    match read {
        Ok(bytes) if bytes as u64 == stated => Ok(payload),
        _ => Err(damaged("decompression failed")),
    }
}

fn decrypt(name: &str, rest: &[u8], key: Option<&EncryptionKey>) -> Result<Vec<u8>> {
    let wrong_key = |reason| Error::WrongKey { file: name.to_owned(), reason };
    let damaged = || Error::damaged(name, "decryption failed");
    let key = key.ok_or_else(|| wrong_key("and no key is given: use --backup-key-file"))?;
    let rest = rest.strip_prefix(&key.id).ok_or_else(|| wrong_key("with another key: check --backup-key-file"))?;
    let (nonce, body) = rest.split_first_chunk().ok_or_else(damaged)?;
    let mut body = body.to_vec();
    let frame = key.cipher.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(name), &mut body);
    let bytes = frame.map_err(|_| damaged())?.len();
    body.truncate(bytes);
    Ok(body)
}
