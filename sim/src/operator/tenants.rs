//! How each tenant reads and writes: through the Rust client, the Redis port or the HTTP port of a gateway.
//! These stay up for as long as their cluster's address, with all that they have cached.

use bytes::Bytes;
use nokv_client::{Pair, ScanRange, SpaceRange};
use nokv_proto::accesspb::access_change::Change;
use nokv_proto::accesspb::{AccessTable, NewToken, User};
use nokv_proto::nokvpb::CreateKeyspaceRequest;
use nokv_proto::nokvpb::placement_client::PlacementClient;

use super::Fallible;
use super::cluster::Cluster;
use super::model::{Pairs, Tenant, token_hash};
use crate::checkers::redis::Reply;
use crate::gateways::{Connection, HttpRequest};

/// The keys of every tenant.
pub(super) const KEYS: [&str; 3] = ["k", "l", "m"];
/// The name of every account's bucket.
pub(super) const BUCKET: &str = "data";
/// A time to live that outlasts a run, and by how much a gateway's clock may be behind, in milliseconds.
const TTL_MS: u64 = 86_400_000;
const CLOCK_LAG_MS: u64 = 1_000;

/// One atomic write.
#[derive(Clone, Debug)]
pub(super) enum Write {
    Put(&'static str, String),
    Delete(&'static str),
    /// Drops the space or bucket, flushes the database, or deletes all keys.
    Clear,
}

pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub(super) fn pairs_below(prefix: &str, pairs: Vec<Pair>) -> Pairs {
    pairs.iter().map(|(key, value)| (text(&key.slice(prefix.len()..)), text(value))).collect()
}

pub(super) async fn entries(mut range: SpaceRange) -> nokv_client::Result<Pairs> {
    let mut pairs = Vec::new();
    while let Some(pair) = range.next().await {
        pairs.push(pair?);
    }
    Ok(pairs_below("", pairs))
}

impl Cluster {
    /// All pairs of a tenant, also behind a fence.
    pub(super) async fn read(&self, tenant: Tenant) -> Fallible<Pairs> {
        let client = self.client.past_fence();
        Ok(match tenant {
            Tenant::Prefix(it) => pairs_below(it, client.scan(ScanRange::prefix(it), usize::MAX).await?),
            Tenant::Raw => pairs_below("", client.raw_scan(ScanRange::default(), 100).await?),
            Tenant::Space(name) => {
                // A program keeps its handle until that fails, or until it drops the space.
                let kept = self.spaces.borrow_mut().remove(name);
                let space = if kept.is_some() { kept } else { client.existing_space(name).await? };
                let Some(space) = space else { return Ok(Pairs::new()) };
                let pairs = entries(space.iter()).await?;
                self.spaces.borrow_mut().extend((!self.is_standby).then_some((name, space)));
                pairs
            }
            Tenant::Redis(database) => {
                let Reply::Array(values) = self.redis(database, format!("MGET {}", KEYS.join(" "))).await? else {
                    return Err("MGET returns no array".into());
                };
                let pair =
                    |(key, it): (&str, Reply)| if let Reply::Text(it) = it { Some((key.into(), it)) } else { None };
                KEYS.into_iter().zip(values).filter_map(pair).collect()
            }
            Tenant::Account(account) => {
                let page = self.http("GET", account, "/kv", "").await?;
                let items = page.get("items").and_then(|it| it.as_array()).into_iter().flatten();
                items
                    .filter_map(|it| Some((it.get("key")?.as_str()?.into(), it.get("value")?.as_str()?.into())))
                    .collect()
            }
            Tenant::Tokens => {
                self.records()?.access().tokens.iter().map(|it| (it.name.clone(), it.user.clone())).collect()
            }
            Tenant::Keyspaces => {
                self.records()?.keyspaces_from(1).map(|it| (it.name.clone(), it.id().to_string())).collect()
            }
        })
    }

    /// Sends a write, at or after the cluster's time `now_ms`. The value of a new keyspace becomes its id.
    pub(super) async fn write(&self, tenant: Tenant, write: &mut Write, now_ms: u64) -> Fallible {
        let client = &self.client;
        match (tenant, write) {
            (Tenant::Prefix(prefix), write) => {
                let mut transaction = client.begin().await?;
                match write {
                    Write::Put(key, value) => transaction.put(format!("{prefix}{key}"), value.clone())?,
                    Write::Delete(key) => transaction.delete(format!("{prefix}{key}"))?,
                    Write::Clear => KEYS.iter().try_for_each(|key| transaction.delete(format!("{prefix}{key}")))?,
                }
                transaction.commit().await?;
            }
            (Tenant::Space(name), Write::Put(key, value)) => {
                _ = client.space(name).await?.put(*key, value.clone()).await?
            }
            (Tenant::Space(name), Write::Delete(key)) => _ = client.space(name).await?.delete(*key).await?,
            (Tenant::Space(name), Write::Clear) => _ = client.drop_space(name).await?,
            (Tenant::Redis(database), Write::Put(key, value)) => self.set(database, key, value, now_ms).await?,
            (Tenant::Redis(database), Write::Delete(key)) => _ = self.redis(database, format!("DEL {key}")).await?,
            (Tenant::Redis(database), Write::Clear) => _ = self.redis(database, "FLUSHDB".to_owned()).await?,
            (Tenant::Account(account), Write::Put(key, value)) => {
                self.http("PUT", account, "", "").await?;
                self.http("PUT", account, &format!("/kv/{key}"), value).await?;
            }
            (Tenant::Account(it), Write::Delete(key)) => _ = self.http("DELETE", it, &format!("/kv/{key}"), "").await?,
            (Tenant::Account(account), Write::Clear) => _ = self.http("DELETE", account, "", "").await?,
            (Tenant::Raw, Write::Put(key, value)) => client.raw_put(*key, value.clone()).await?,
            (Tenant::Raw, Write::Delete(key)) => client.raw_delete(*key).await?,
            (Tenant::Tokens, write) => _ = client.edit_access(|table| access_change(table, write)).await?,
            (Tenant::Keyspaces, Write::Put(name, id)) => {
                let created = client.call_placement("create a keyspace", |leader| {
                    let request = CreateKeyspaceRequest { cluster_id: leader.cluster_id, name: (*name).to_owned() };
                    async move { PlacementClient::new(leader.channel()).create_keyspace(request).await }
                });
                let response = created.await?;
                *id = response.keyspace.ok_or(response.refused)?.id().to_string();
            }
            (Tenant::Raw | Tenant::Keyspaces, _) => return Err("there is no such call".into()),
        }
        Ok(())
    }

    /// Sets a key with a time to live, and another that the gateway will have to sweep.
    async fn set(&self, database: u8, key: &str, value: &str, now_ms: u64) -> Fallible {
        self.redis(database, format!("SET {key} {value} PX {TTL_MS}")).await?;
        if let Reply::Integer(ends) = self.redis(database, format!("PEXPIRETIME {key}")).await?
            && ends.unsigned_abs() + CLOCK_LAG_MS < now_ms + TTL_MS
        {
            self.world.violate("an entry lives as long as it was told", format!("until {ends}, set at {now_ms}"));
        }
        self.redis(database, "SET brief 1 PX 200".to_owned()).await.map(drop)
    }

    async fn redis(&self, database: u8, command: String) -> Fallible<Reply> {
        let commands = [format!("SELECT {database}"), command].map(|it| it.split(' ').map(String::from).collect());
        match Connection::open(self.gateway.clone()).send(&commands).await.as_deref() {
            Some([Reply::Text(_), reply]) if !matches!(reply, Reply::Error(_)) => Ok(reply.clone()),
            replies => Err(format!("{replies:?}").into()),
        }
    }

    async fn http(&self, method: &'static str, account: &str, rest: &str, body: &str) -> Fallible<serde_json::Value> {
        let path = format!("/accounts/{account}/buckets/{BUCKET}{rest}");
        match self.gateway.send(&HttpRequest { method, path, body: body.to_owned(), ..HttpRequest::default() }).await {
            Some((status, body)) if status < 300 || (status == 404 && method != "PUT") => Ok(body),
            response => Err(format!("{response:?}").into()),
        }
    }
}

/// The next step towards a new user with a token, or towards revoking one.
fn access_change(table: &AccessTable, write: &Write) -> Option<Change> {
    let has = |name: &str| table.tokens.iter().any(|token| token.name == name);
    match write {
        Write::Put(_, user) if table.users.iter().all(|it| it.name != *user) => {
            Some(Change::PutUser(User { name: user.clone(), ..User::default() }))
        }
        Write::Put(name, user) if !has(name) => {
            let hash = Bytes::from(token_hash(user));
            Some(Change::NewToken(NewToken { name: (*name).to_owned(), user: user.clone(), hash, ttl_ms: 0 }))
        }
        Write::Delete(name) if has(name) => Some(Change::RevokeToken((*name).to_owned())),
        _ => None,
    }
}
