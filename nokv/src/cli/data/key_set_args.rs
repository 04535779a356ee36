//! `--space` and `--bucket` of the data commands, and the timestamp that they read at.
//! Without either, a command is about plain keys.

use clap::Args;
use nokv_client::{Client, Timestamp, is_reserved};
use nokv_gateway::KeySet;
use nokv_server::names::Target;
use nokv_topology::KeyText;

use super::space_command::{InSpace, not_found};
use crate::cli::connect::ConnectArgs;
use crate::cli::exit::Failure;
use crate::cli::moment::Moment;
use crate::cli::names::parse_bucket;

const DROPPED: &str = "check the name; a space or bucket that was dropped cannot be read at an earlier time, and can \
                       only be restored from a backup";

#[derive(Clone, Debug, Args)]
pub(super) struct KeySetArgs {
    #[command(flatten)]
    pub(super) in_space: InSpace,
    /// Use the entries of this bucket instead of plain keys; writes maintain its indexes
    #[arg(long, value_name = "ACCOUNT/BUCKET", value_parser = parse_bucket, group = "key_set")]
    pub(super) bucket: Option<Target>,
}

impl KeySetArgs {
    pub(super) fn is_plain(&self) -> bool {
        self.in_space.space.is_none() && self.bucket.is_none()
    }

    /// What messages call it.
    pub(super) fn name(&self) -> String {
        match (&self.in_space.space, &self.bucket) {
            (Some(space), _) => format!("space {space:?}"),
            (None, Some(Target { account, name: bucket })) => format!("bucket {account}/{bucket}"),
            (None, None) => "plain keys".to_owned(),
        }
    }

    /// The error for a space or a bucket that does not exist.
    pub(super) fn not_found(&self) -> Failure {
        let Some(Target { account, name }) = &self.bucket else {
            return not_found(self.in_space.space.as_deref().unwrap_or_default());
        };
        Failure::not_found(self.name()).with_advice(format!(
            "create it with `nokv bucket create {account}/{name}`; `nokv bucket list` shows the buckets that exist"
        ))
    }

    pub(super) async fn open(&self, client: &Client) -> Result<KeySet, Failure> {
        self.find(client).await?.ok_or_else(|| self.not_found())
    }

    async fn find(&self, client: &Client) -> Result<Option<KeySet>, Failure> {
        Ok(match (&self.in_space.space, &self.bucket) {
            (Some(space), _) => KeySet::space(client, space).await?,
            (None, Some(Target { account, name: bucket })) => KeySet::bucket(client, account, bucket).await?,
            (None, None) => Some(KeySet::plain(client)),
        })
    }

    /// The keys, and the timestamp of `at` or of now.
    pub(super) async fn open_at(
        &self,
        client: &Client,
        at: Option<&Moment>,
        connect: &ConnectArgs,
    ) -> Result<(KeySet, Timestamp), Failure> {
        let missing = || if at.is_some() { self.not_found().with_advice(DROPPED) } else { self.not_found() };
        let keys = self.find(client).await?.ok_or_else(missing)?;
        let at = match at {
            Some(at) => at.version(keys.client(), connect).await?,
            None => keys.client().timestamp().await?,
        };
        if !keys.existed_at(at).await? {
            let advice = "it was created later, or dropped and created again; read at a later time";
            return Err(Failure::not_found(format_args!("{} as of timestamp {at}", self.name())).with_advice(advice));
        }
        Ok((keys, at))
    }

    /// The bytes of `--prefix`, unless only reserved keys have it.
    pub(super) fn prefix<'p>(&self, prefix: Option<&'p KeyText>) -> Result<&'p [u8], Failure> {
        let bytes = prefix.map(KeyText::as_bytes).unwrap_or_default();
        if self.is_plain() && is_reserved(bytes) {
            return Err(Failure::usage("keys that begin with hex:ff4e4b are reserved; use --space or --bucket"));
        }
        Ok(bytes)
    }
}
