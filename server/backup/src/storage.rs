//! The files of one location: their names, and reading and writing them with the location's key.
//! The catalog, chains and runs are further `impl` blocks of [`Storage`].

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;

use crate::{DataFile, EncryptionKey, Error, Extension, FileInfo, Manifest, Record, Result, Target, seal, unseal};

pub(crate) const BACKUPS: &str = "backups";

/// The name of the manifest of the backup `id`.
pub fn manifest_name(id: u64) -> String {
    format!("{BACKUPS}/{id}/manifest")
}

/// The name of a data file of the backup `id`.
pub fn data_name(id: u64, file: &str) -> String {
    format!("{BACKUPS}/{id}/data/{file}")
}

/// An open location.
#[derive(Clone)]
pub struct Storage {
    /// Where its files are.
    pub target: Arc<dyn Target>,
    /// With a key, files are written encrypted.
    pub key: Option<EncryptionKey>,
}

impl fmt::Debug for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Storage")
    }
}

impl Storage {
    /// The location in `target`.
    pub fn new(target: Arc<dyn Target>, key: Option<EncryptionKey>) -> Self {
        Self { target, key }
    }

    /// Writes a file with any payload.
    pub async fn write(&self, name: &str, payload: &[u8]) -> Result<()> {
        self.target.put(name, seal(name, payload, self.key.as_ref())?.into()).await
    }

    /// Reads and verifies the payload of a file. With a key, it must be encrypted: a plain file can be forged.
    pub async fn read(&self, name: &str) -> Result<Bytes> {
        let file = self.target.get(name).await?;
        let payload = unseal(name, &file, self.key.as_ref())?;
        if self.key.is_some() && !crate::envelope::is_encrypted(&file) {
            return Err(Error::Refused(format!(
                "backup file {name} is not encrypted, but a key is given; if you trust the file, read it without \
                 --backup-key-file"
            )));
        }
        Ok(payload.into())
    }

    /// Writes a data file. It is compressed on the calling thread.
    pub async fn write_data(&self, name: &str, file: DataFile) -> Result<FileInfo> {
        let (info, content) = file.finish(name, self.key.as_ref())?;
        self.target.put(name, content).await.map(|()| info)
    }

    /// Reads and verifies a data file.
    pub async fn read_data(&self, file: &FileInfo) -> Result<Vec<Record>> {
        file.decode(&self.target.get(&file.name).await?, self.key.as_ref())
    }

    /// Writes a manifest, after which the backup exists.
    pub async fn write_manifest(&self, manifest: &Manifest) -> Result<()> {
        self.write_manifest_with(manifest, Extension::default()).await
    }

    /// The same, with further fields.
    #[doc(hidden)]
    pub async fn write_manifest_with(&self, manifest: &Manifest, extension: Extension) -> Result<()> {
        let name = manifest_name(manifest.timestamp);
        manifest.check(&name)?;
        self.write(&name, &extension.after(manifest)).await
    }

    /// Reads and verifies the manifest of the backup `id`.
    pub async fn manifest(&self, id: u64) -> Result<Manifest> {
        Ok(self.extended_manifest(id).await?.0)
    }

    pub(crate) async fn extended_manifest(&self, id: u64) -> Result<(Manifest, Extension)> {
        let name = manifest_name(id);
        let payload = self.read(&name).await?;
        let manifest = Manifest::from_payload(&name, &payload)?;
        if manifest.timestamp != id {
            return Err(Error::damaged(&name, "it describes another backup"));
        }
        Ok((manifest, Extension::decode(payload).map_err(|error| Error::damaged(&name, error.to_string()))?))
    }

    /// The further fields of that manifest.
    #[doc(hidden)]
    pub async fn extension(&self, id: u64) -> Result<Extension> {
        self.extension_in(&manifest_name(id)).await
    }

    pub(crate) async fn extension_in(&self, name: &str) -> Result<Extension> {
        Extension::decode(self.read(name).await?).map_err(|error| Error::damaged(name, error.to_string()))
    }

    /// Deletes the files in `folder` for whose full name `keep` is false.
    pub(crate) async fn delete_files(&self, folder: &str, keep: impl Fn(&str) -> bool) -> Result<()> {
        for file in self.target.list(folder).await?.files {
            let name = format!("{folder}/{file}");
            if !keep(&name) {
                self.target.delete(&name).await?;
            }
        }
        Ok(())
    }
}
