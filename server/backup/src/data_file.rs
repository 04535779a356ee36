//! A file of records, and its description in a manifest.
//! Its payload is `01` and the records, in any order.

use bytes::{Buf, Bytes};

use crate::{Checksum, EncryptionKey, Error, Record, RecordKind, Result, envelope};

/// The size before compression at which a writer ends a file.
pub const FILE_BYTES: usize = 8 << 20;

const FORMAT: u8 = 1;

/// What a reader expects of a data file.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct FileInfo {
    /// Its name, relative to the location.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Its size as stored.
    #[prost(uint64, tag = "2")]
    pub size: u64,
    /// The checksum that ends it.
    #[prost(fixed64, tag = "3")]
    pub digest: u64,
    /// True if it is encrypted.
    #[prost(bool, tag = "4")]
    pub encrypted: bool,
    /// The number of records.
    #[prost(uint64, tag = "5")]
    pub records: u64,
    /// Their size before compression.
    #[prost(uint64, tag = "6")]
    pub data_bytes: u64,
    /// The smallest commit timestamp; 0 if there is none.
    #[prost(uint64, tag = "7")]
    pub commit_ts_min: u64,
    /// The largest commit timestamp.
    #[prost(uint64, tag = "8")]
    pub commit_ts_max: u64,
    /// Of the transactional puts.
    #[prost(message, required, tag = "9")]
    pub txn: Checksum,
    /// Of the raw pairs.
    #[prost(message, required, tag = "10")]
    pub raw: Checksum,
}

/// A data file that is being filled.
#[derive(Clone, Debug)]
pub struct DataFile {
    payload: Vec<u8>,
    info: FileInfo,
}

impl Default for DataFile {
    fn default() -> Self {
        Self { payload: vec![FORMAT], info: FileInfo::default() }
    }
}

impl FileInfo {
    fn count(&mut self, record: &Record) {
        self.records += 1;
        match record.kind {
            RecordKind::Put => self.txn.add(&record.key, &record.value),
            RecordKind::Delete => {}
            RecordKind::Raw | RecordKind::RawV2 => self.raw.add(&record.key, &record.value),
        }
        if record.is_transactional() {
            let is_first = self.commit_ts_max == 0;
            self.commit_ts_min = if is_first { record.commit_ts } else { self.commit_ts_min.min(record.commit_ts) };
            self.commit_ts_max = self.commit_ts_max.max(record.commit_ts);
        }
    }

    /// The records of `file`, if it is the one described here.
    pub fn decode(&self, file: &[u8], key: Option<&EncryptionKey>) -> Result<Vec<Record>> {
        let damaged = |reason: &str| Error::damaged(&self.name, reason);
        if file.len() as u64 != self.size {
            return Err(damaged(&format!("it has {} bytes instead of {}", file.len(), self.size)));
        }
        if (envelope::digest(file), envelope::is_encrypted(file)) != (self.digest, self.encrypted) {
            return Err(damaged("checksum mismatch"));
        }
        let payload = envelope::unseal(&self.name, file, key)?;
        let records = DataFile::records(payload.into()).ok_or_else(|| damaged("invalid record"))?;
        let mut found = Self::default();
        records.iter().for_each(|record| found.count(record));
        if (found.records, found.txn, found.raw) != (self.records, self.txn, self.raw) {
            return Err(damaged("its records do not match the manifest"));
        }
        Ok(records)
    }
}

impl DataFile {
    /// Appends a record.
    pub fn push(&mut self, record: &Record) {
        record.encode(&mut self.payload);
        self.info.count(record);
    }

    /// The size of the records before compression.
    pub fn bytes(&self) -> usize {
        self.payload.len() - 1
    }

    /// True if it has no record.
    pub fn is_empty(&self) -> bool {
        self.info.records == 0
    }

    /// What is compressed and stored.
    pub fn payload(&self) -> &[u8] {
        &self.payload
    }

    /// The records of a payload; `None` if it is invalid.
    pub fn records(mut payload: Bytes) -> Option<Vec<Record>> {
        payload.try_get_u8().ok().filter(|&format| format == FORMAT)?;
        let mut records = Vec::new();
        while !payload.is_empty() {
            records.push(Record::decode(&mut payload)?);
        }
        Some(records)
    }

    /// Compresses and encrypts it, as the file `name`.
    pub fn finish(self, name: &str, key: Option<&EncryptionKey>) -> Result<(FileInfo, Bytes)> {
        let file = envelope::seal(name, &self.payload, key)?;
        let info = FileInfo {
            name: name.to_owned(),
            size: file.len() as u64,
            digest: envelope::digest(&file),
            encrypted: key.is_some(),
            data_bytes: self.bytes() as u64,
            ..self.info
        };
        Ok((info, file.into()))
    }
}
