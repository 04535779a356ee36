//! The flags that say where backups may be stored, and with which credentials and key.
//! `nokv serve` has them, and so do the commands that read a location without a cluster.

use std::path::{Path, PathBuf};

use nokv_backup::{EncryptionKey, Error, Location, Locations, Result, S3Settings};
use nokv_server::backup::ExportOptions;
use nokv_topology::saved_text;

/// Credentials and key of backup locations.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct BackupKeyArgs {
    /// File with the AES-256 key by which backups are encrypted (64 hexadecimal digits)
    #[arg(long, value_name = "FILE")]
    pub backup_key_file: Option<PathBuf>,
    /// Read AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and other S3 settings from this file (NAME=VALUE lines) instead
    /// of the environment. Renewed keys take effect at once
    #[arg(long, value_name = "FILE")]
    pub s3_credentials_file: Option<PathBuf>,
    /// Without fixed keys, get S3 credentials from the role of the pod, container or machine
    #[arg(long)]
    pub s3_instance_credentials: bool,
}

/// The backup flags of a node.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct BackupArgs {
    /// Allow backups only at or below this location: a directory that is mounted on all nodes, or s3://BUCKET/PREFIX.
    /// May be repeated; the first is the default until `nokv backup enable` is run
    #[arg(long, value_name = "URL", value_parser = crate::cli::parse_location)]
    pub backup_location: Vec<String>,
    /// Limit the data that this node reads for backups, and separately for the log backup, in MiB per second; 0 = no
    /// limit
    #[arg(long, value_name = "MIB", default_value_t = 32)]
    pub backup_rate_limit: u32,
    /// Credentials and key.
    #[command(flatten)]
    pub keys: BackupKeyArgs,
}

fn parse_file<T>(flag: &str, path: &Path, parse: fn(&str) -> Result<T>) -> Result<T> {
    let bytes = std::fs::read(path).map_err(|error| error.to_string());
    let text = bytes.and_then(|bytes| saved_text(&bytes).map_err(|error| error.to_string())).map_err(Error::Refused);
    text.and_then(|text| parse(&text)).map_err(|error| Error::Refused(format!("{flag} {}: {error}", path.display())))
}

impl BackupKeyArgs {
    /// Allows `urls`, or without any the locations that the cluster chooses. Nothing is contacted yet.
    ///
    /// # Errors
    /// If a URL or a file is invalid, or S3 credentials are missing.
    pub fn locations(&self, urls: &[String]) -> Result<Locations> {
        let mut s3 = match &self.s3_credentials_file {
            Some(path) => S3Settings::from_file(path, |it| parse_file("--s3-credentials-file", it, S3Settings::parse))?,
            None => S3Settings::from_environment(),
        };
        s3.instance_credentials = self.s3_instance_credentials;
        let key = self.backup_key_file.as_ref().map(|path| parse_file("--backup-key-file", path, EncryptionKey::parse));
        if urls.is_empty() {
            return Ok(Locations::unrestricted(move |location: &Location| location.target(&s3), key.transpose()?));
        }
        let open =
            |url: &String| url.parse().and_then(|location: Location| Ok((location.clone(), location.target(&s3)?)));
        Ok(Locations::new(urls.iter().map(open).collect::<Result<_>>()?, key.transpose()?))
    }
}

impl BackupArgs {
    /// Where and how fast the node may write backups.
    ///
    /// # Errors
    /// See [`BackupKeyArgs::locations`].
    pub fn options(&self) -> Result<ExportOptions> {
        let mut options = ExportOptions::default();
        options.locations = self.keys.locations(&self.backup_location)?;
        options.rate.set(u64::from(self.backup_rate_limit) << 20);
        Ok(options)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_and_credentials_are_read_as_editors_save_them() {
        let folder = tempfile::TempDir::new().unwrap();
        let (key, credentials) = (folder.path().join("key"), folder.path().join("credentials"));
        let args = BackupKeyArgs {
            backup_key_file: Some(key.clone()),
            s3_credentials_file: Some(credentials.clone()),
            ..BackupKeyArgs::default()
        };
        let utf_16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for save in [|text: &str| text.as_bytes().to_vec(), utf_16] {
            std::fs::write(&key, save(&format!("\u{feff}{}\r\n", "aB".repeat(32)))).unwrap();
            std::fs::write(&credentials, save("\u{feff}AWS_REGION=eu-central-1\r\n")).unwrap();
            args.locations(&[]).unwrap();
        }
    }
}
