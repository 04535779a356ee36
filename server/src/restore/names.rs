//! Restoring one prefix, space, bucket or keyspace: from its name in the backup to key prefixes there and here.
//! A space or bucket gets a new id. Its name is written last, so until then no client knows its keys.

use bytes::Bytes;
use nokv_engine::Engine;
use nokv_placement::state::{Command, KeyspaceRef, Reply};
use nokv_proto::keyspacepb::{KeyspaceMeta, KeyspaceState};
use nokv_proto::nokvpb::restore_job::Phase;
use nokv_proto::nokvpb::restore_source::Scope;
use nokv_proto::nokvpb::{RestoreJob, RestoreMapping, RestoreSource};
use nokv_spaces::{AccountId, Damage, Directory, Kind, RESERVED, Space, SpaceOptions, parts_of};

use super::hosted::Hosted;
use super::mapping::{keyspace_prefix, of_prefix};
use super::{Plan, RestoreError, Result, refused};
use crate::names::NamedGrant;

/// The gateway's limit for names of accounts and buckets.
const BUCKET_NAME_BYTES_MAX: usize = 63;

/// Where a restore writes. Finding that out changes nothing.
pub(super) enum Destination {
    /// Ranges that may have been used.
    Ranges(Vec<RestoreMapping>),
    NewKeyspace {
        old: KeyspaceMeta,
        name: String,
    },
    NewSpace {
        old: Space,
        options: SpaceOptions,
        account: AccountId,
        directory_key: Bytes,
    },
}

impl Destination {
    /// Its mappings. What has no id yet is mapped to itself.
    pub(super) fn mappings(&self) -> Vec<RestoreMapping> {
        match self {
            Self::Ranges(mappings) => mappings.clone(),
            Self::NewKeyspace { old, .. } => keyspace_mappings(old, old),
            Self::NewSpace { old, .. } => space_mappings(*old, *old),
        }
    }
}

fn keyspace_mappings(old: &KeyspaceMeta, new: &KeyspaceMeta) -> Vec<RestoreMapping> {
    let [raw, txn] = b"rx".map(|it| of_prefix(keyspace_prefix(it, old.id()), keyspace_prefix(it, new.id())));
    vec![RestoreMapping { txn: false, raw_v2: true, ..raw }, txn]
}

/// Of the entries and the indexes.
fn space_mappings(old: Space, new: Space) -> Vec<RestoreMapping> {
    parts_of(old).into_iter().zip(parts_of(new)).map(|(old, new)| of_prefix(old.key(&[]), new.key(&[]))).collect()
}

impl<E: Engine> Hosted<E> {
    /// The destination of a partial restore.
    pub(super) async fn resolve_names(&self, source: &RestoreSource, plan: &Plan) -> Result<Destination> {
        let (old, new) = (&source.name, if source.new_name.is_empty() { &source.name } else { &source.new_name });
        if source.scope() == Scope::Prefix {
            if [old, new].iter().any(|prefix| prefix.starts_with(RESERVED) || RESERVED.starts_with(prefix)) {
                return refused("a prefix must not be empty or include the keys of spaces, which begin with ff 4e 4b");
            }
            return Ok(Destination::Ranges(vec![of_prefix(old.clone(), new.clone())]));
        }
        let (Ok(old), Ok(new)) = (str::from_utf8(old), str::from_utf8(new)) else { return refused("invalid name") };
        match source.scope() {
            Scope::Keyspace => self.keyspace(plan, old, new).await,
            Scope::Bucket => self.bucket(plan, old, new).await,
            _ => {
                let Some(record) = plan.get(&Directory::SPACES.key(old)).await? else { return not_found("space", old) };
                self.space((Directory::SPACES, &record), Directory::SPACES, new).await
            }
        }
    }

    /// A whole restore brings its own ids. So the roles that it keeps may only name spaces that have the same id in it.
    pub(super) async fn check_named_grants(&self, plan: &Plan, with_users: bool) -> Result<()> {
        let restored = plan.metadata().access.as_ref().filter(|table| with_users && table.revision != 0);
        let mut kept = self.placement.read_state(|state| state.access().roles.clone())?;
        kept.retain(|own| restored.is_none_or(|table| table.roles.iter().all(|role| role.name != own.name)));
        for role in kept {
            for (_, NamedGrant { target, space, .. }) in Vec::from_iter(NamedGrant::among(&role.grants)) {
                let directory = Directory::of(space.account, Kind::Space);
                let is_same_account = space.account == AccountId::NONE
                    || part(plan.get(&Directory::ACCOUNTS.key(&target.account)).await?)? == Some(directory);
                let record = plan.get(&target.key_in(space.account)).await?;
                let found = record.map(|record| directory.space_with_options(&record)).transpose()?;
                if !is_same_account || found.is_none_or(|(found, _)| found != space) {
                    return refused(format!(
                        "role {:?} has a grant on {target}, whose id may belong to another space in the backup; revoke \
                         it with `nokv role revoke`, and grant it again after the restore",
                        role.name
                    ));
                }
            }
        }
        Ok(())
    }

    async fn keyspace(&self, plan: &Plan, old: &str, new: &str) -> Result<Destination> {
        let Some(old) = plan.metadata().keyspaces.iter().find(|it| it.name == old) else {
            return refused(format!(
                "keyspace {old:?} not found in the backup at that moment; use a later --to or --backup, or restore the \
                 whole cluster, where a keyspace that only has keys in the log is named restored-ID"
            ));
        };
        if !plan.metadata().encodes_raw_v2 {
            return refused(
                "keyspaces of a cluster created by release 0.1 can only be restored with the whole cluster",
            );
        }
        let known = self.placement.read_state(|state| state.keyspace(&KeyspaceRef::Name(new.to_owned())).cloned())?;
        match known {
            Some(it) if it.state() == KeyspaceState::Enabled => Ok(Destination::Ranges(keyspace_mappings(old, &it))),
            Some(_) => exists(new),
            None => Ok(Destination::NewKeyspace { old: old.clone(), name: new.to_owned() }),
        }
    }

    async fn bucket(&self, plan: &Plan, old: &str, new: &str) -> Result<Destination> {
        let ((account, bucket), (new_account, new_bucket)) = (bucket_name(old)?, bucket_name(new)?);
        let own = part(plan.get(&Directory::ACCOUNTS.key(account)).await?)?;
        let Some(target) = part(self.client.get(Directory::ACCOUNTS.key(new_account)).await?)? else {
            return refused(format!("account {new_account:?} not found in this cluster; create it first"));
        };
        if self.client.get(earlier_buckets(new_account).key(new_bucket)).await?.is_some() {
            return exists(new_bucket);
        }
        for directory in own.into_iter().chain([earlier_buckets(account)]) {
            if let Some(record) = plan.get(&directory.key(bucket)).await? {
                return self.space((directory, &record), target, new_bucket).await;
            }
        }
        not_found("bucket", old)
    }

    async fn space(&self, old: (Directory<'_>, &Bytes), target: Directory<'_>, name: &str) -> Result<Destination> {
        let (old, options) = old.0.space_with_options(old.1)?;
        let directory_key = target.key(name);
        if self.client.get(&directory_key).await?.is_some() {
            return exists(name);
        }
        Ok(Destination::NewSpace { old, options, account: target.part, directory_key })
    }

    /// Gives a new space or keyspace its id, and returns `job` with the mappings to it.
    pub(super) async fn allocate(&self, destination: Destination, job: RestoreJob) -> Result<RestoreJob> {
        match destination {
            Destination::Ranges(mappings) => Ok(RestoreJob { mappings, ..job }),
            Destination::NewKeyspace { old, name } => {
                match self.placement.decide(Command::CreateKeyspace { name, config: old.config.clone() }).await? {
                    Reply::Keyspace(new) => Ok(RestoreJob { mappings: keyspace_mappings(&old, &new), ..job }),
                    _ => refused("unexpected reply to the creation of a keyspace"),
                }
            }
            Destination::NewSpace { old, options, account, directory_key } => {
                let mut transaction = self.client.begin().await?;
                let id = transaction.allocate_id(account, &[Kind::Space, Kind::Index]).await?;
                transaction.commit().await?;
                let mappings = space_mappings(old, Space { account, kind: Kind::Space, id });
                Ok(RestoreJob { mappings, directory_key, directory_record: Directory::record_of(id, &options), ..job })
            }
        }
    }

    /// Checks that the name of a restored space or bucket is free, and writes it if it `is_due`.
    pub(super) async fn publish_name(&self, job: &RestoreJob, is_due: bool) -> Result<()> {
        if job.directory_key.is_empty() {
            return Ok(());
        }
        let mut transaction = self.client.begin().await?;
        if transaction.get(&job.directory_key).await?.is_some_and(|record| record != job.directory_record) {
            return refused("a space or bucket with the new name was created during the restore; drop it, and resume");
        }
        // The deletion of an account removes this key, so it conflicts with the write below.
        let last_key = Directory::last_id_key(AccountId::of_key(&job.directory_key));
        let last_id = match transaction.get(&last_key).await? {
            Some(last_id) => last_id,
            // The restore was complete by then, and its bucket goes with the account.
            None if job.phase() == Phase::Opening => return Ok(()),
            None => return refused("the bucket's account was deleted during the restore; run `nokv restore --abort`"),
        };
        if !is_due {
            return Ok(());
        }
        transaction.put(last_key, last_id)?;
        transaction.put(job.directory_key.clone(), job.directory_record.clone())?;
        transaction.commit().await?;
        self.client.spread_space(&job.directory_key).await;
        Ok(())
    }
}

/// The directory of the buckets of the account with this record.
fn part(record: Option<Bytes>) -> Result<Option<Directory<'static>>> {
    let part = record.map(|record| Directory::ACCOUNTS.space(&record)).transpose()?;
    Ok(part.map(|part| Directory::of(AccountId(part.id.0), Kind::Space)))
}

/// The buckets that an account had before accounts had parts of their own.
fn earlier_buckets(account: &str) -> Directory<'_> {
    Directory { account, ..Directory::SPACES }
}

fn bucket_name(text: &str) -> Result<(&str, &str)> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_name = |name: &str| (1..=BUCKET_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed);
    match text.split_once('/') {
        Some((account, bucket)) if is_name(account) && is_name(bucket) => Ok((account, bucket)),
        _ => {
            refused(format!("invalid bucket {text:?}: expected ACCOUNT/BUCKET, of the characters a to z, 0 to 9 and -"))
        }
    }
}

fn not_found<T>(what: &str, name: &str) -> Result<T> {
    refused(format!(
        "{what} {name:?} not found in the backup at that moment; choose a --to or --backup at which it existed"
    ))
}

fn exists<T>(name: &str) -> Result<T> {
    refused(format!("{name:?} already exists in this cluster; choose another name with --as"))
}

impl From<Damage> for RestoreError {
    fn from(damage: Damage) -> Self {
        Self::Refused(damage.to_string())
    }
}
