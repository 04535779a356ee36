//! A cluster with users, a keyspace, a space, an indexed bucket and every Redis type is backed up, deleted, and
//! restored onto more nodes. Then its parts are restored again under other names.

use std::time::{Duration, Instant};

use nokv_percolator::Key;
use nokv_proto::kvrpcpb::{ApiVersion, Context, RawGetKeyTtlRequest, RawPutRequest};
use nokv_proto::nokvpb::RegionAtRequest;
use nokv_proto::nokvpb::admin_client::AdminClient;
use nokv_proto::tikvpb::tikv_client::TikvClient;
use nokv_transport::buffered;
use serde_json::Value;
use tempfile::TempDir;
use tonic::transport::Endpoint;

use super::cluster::Cluster;
use crate::harness::{Certificates, Node, PATIENCE, nokv, until};

const BUCKETS: &str = "/accounts/shop/buckets";
const TTL_S: u64 = 100_000;

/// The time to live of a raw key of API V2, after writing it if `write`.
async fn raw_ttl(cluster: &Cluster<'_>, key: impl Into<bytes::Bytes>, write: bool) -> u64 {
    let key = key.into();
    let began = Instant::now();
    for node in cluster.nodes.iter().cycle().take_while(|_| began.elapsed() < PATIENCE) {
        let endpoint = Endpoint::from_shared(format!("http://{}", node.address)).unwrap();
        let channel = buffered::connect_by(&endpoint, PATIENCE, Some(&cluster.tls())).await.unwrap();
        let at = RegionAtRequest { key: Key::encode(&key).into_encoded() };
        let found = AdminClient::new(channel.clone()).region_at(at).await;
        let Some(region) = found.ok().and_then(|found| found.into_inner().region) else { continue };
        let (region_id, region_epoch, api_version) = (region.id, region.region_epoch, ApiVersion::V2.into());
        let context = Some(Context { region_id, region_epoch, api_version, ..Context::default() });
        let mut tikv = TikvClient::new(channel);
        let put = RawPutRequest { context: context.clone(), key: key.clone(), ttl: TTL_S, ..Default::default() };
        if write && tikv.raw_put(put).await.unwrap().into_inner().region_error.is_some() {
            continue;
        }
        let ttl = tikv.raw_get_key_ttl(RawGetKeyTtlRequest { context, key: key.clone(), ..Default::default() });
        let ttl = ttl.await.unwrap().into_inner();
        if ttl.region_error.is_none() {
            return ttl.ttl;
        }
    }
    panic!("no node serves {key:?}");
}

/// Fills the cluster and makes a full and an incremental backup. Returns the tokens of the account and of `bob`.
async fn fill(cluster: &Cluster<'_>) -> [String; 2] {
    let setup = "user create ann --role root, role create app, role grant app readwrite --prefix a, \
                 user create bob --role app, keyspace create old, keyspace create shop, put apple 1, put bank 2, \
                 put gone 3, put hex:780000026b in-keyspace, auth enable";
    setup.split(", ").for_each(|command| drop(cluster.does(command)));
    let [ann, bob] = ["ann", "bob"].map(|user| cluster.does(&format!("token create {user}")).trim_end().to_owned());
    cluster.await_permissions();
    let account: Value = serde_json::from_str(&cluster.http(&ann, "PUT /accounts/shop", "").await[4..]).unwrap();
    let shop = account["token"].as_str().unwrap().to_owned();
    cluster.await_permissions();
    let indexes = r#"{"indexes":[{"name":"email","path":"/email","unique":true}]}"#;
    assert!(cluster.http(&shop, &format!("PUT {BUCKETS}/users"), indexes).await.starts_with("201"));
    assert_eq!(cluster.http(&shop, &format!("PUT {BUCKETS}/users/kv/eve"), r#"{"email":"e"}"#).await, "204 ");
    let client = cluster.client();
    client.raw_put("raw", "plain").await.unwrap();
    client.put("large", "x".repeat(100_000)).await.unwrap();
    client.space("sessions").await.unwrap().put_with_ttl("s", "open", Duration::from_secs(TTL_S)).await.unwrap();
    assert!(raw_ttl(cluster, "r\0\0\x02k", true).await > 0);
    cluster.redis(&shop, "SET s text EX 100000, HSET h f v, SADD set m, ZADD z 1.5 m, RPUSH l a b").await;
    cluster.does("backup create --hold-for 1h");
    cluster.redis(&shop, "RPUSH l c, SELECT 3, SET other db").await;
    cluster.does("delete gone");
    cluster.does("put apple 4");
    cluster.does("backup create --incremental");
    [shop, bob]
}

async fn by_email(cluster: &Cluster<'_>, token: &str, bucket: &str) -> String {
    let found = cluster.http(token, &format!("GET {BUCKETS}/{bucket}/kv?index=email&equals=e"), "").await;
    found.split("\"at\"").next().unwrap().to_owned()
}

/// What each interface answers, each with a part that it must contain.
async fn answers(cluster: &Cluster<'_>, [shop, bob]: &[String; 2]) -> Vec<String> {
    let without_address = |text: String, node: &Node| text.replace(&node.address, "");
    let command = |user, command| format!("{:?}", cluster.ask(user, command));
    let (client, reads) = (cluster.client(), "GET s, EXPIRETIME s, HGETALL h, SMEMBERS set, ZSCORE z m, LRANGE l 0 -1");
    let answers = [
        (cluster.http(bob, "GET /kv/bank", "").await, "403"),
        (cluster.http(bob, "GET /kv/apple", "").await, "200 4"),
        (cluster.http(shop, "GET /kv/apple", "").await, "403"),
        (by_email(cluster, shop, "users").await, "eve"),
        (cluster.http(shop, &format!("PUT {BUCKETS}/users/kv/twin"), r#"{"email":"e"}"#).await, "409"),
        (cluster.redis(shop, reads).await, "1.5\r\n*3"),
        (cluster.redis(shop, "SELECT 3, GET other").await, "db"),
        (cluster.redis(bob, "GET s").await, "-NOPERM"),
        (command("bob", "get bank"), "(1, "),
        (command("bob", "restore --status"), "admin"),
        (command("stranger", "get apple"), "(1, "),
        (command("ann", "get gone"), "(1, "),
        (command("ann", "get hex:780000026b"), "in-keyspace"),
        (command("ann", "keyspace list"), "shop"),
        (command("ann", "auth export"), "bob"),
        (format!("{:?}", client.raw_get("raw").await), "plain"),
        (format!("{:?}", client.get("large").await.unwrap().map(|value| value.len())), "100000"),
        (format!("{:?}", client.begin().await.unwrap().get_committed("apple").await.unwrap()), "version"),
        (format!("{:?}", client.space("sessions").await.unwrap().get("s").await), "open"),
        ((1..=TTL_S).contains(&raw_ttl(cluster, "r\0\0\x02k", false).await).to_string(), "true"),
    ];
    answers.iter().for_each(|(answer, part)| assert!(answer.contains(part), "{answer} lacks {part}"));
    answers.into_iter().map(|(answer, _)| cluster.nodes.iter().fold(answer, without_address)).collect()
}

#[tokio::test]
async fn every_interface_answers_as_before_and_the_same_callers_are_refused() {
    let (certificates, backups) = (Certificates::new(), TempDir::new().unwrap());
    ["bob", "stranger"].iter().for_each(|user| certificates.cert(&["create-client", user]));
    let source = Cluster::start(&certificates, backups.path(), 1);
    let tokens = fill(&source).await;
    let before = answers(&source, &tokens).await;
    drop(source);

    let cluster = Cluster::start(&certificates, backups.path(), 2);
    cluster.refuses("restore --skip-users", "nokv auth enable");
    assert_eq!(cluster.json("restore")["state"], "done");
    assert_eq!(answers(&cluster, &tokens).await, before);
    cluster.refuses("restore", "the cluster is not empty");
    restore_parts(&cluster, &tokens[0]).await;

    let began = Instant::now();
    let is_logged = |line: &str| ["Restore/Run", "\"ann\"", "allowed"].iter().all(|word| line.contains(word));
    let log = |number| std::fs::read_to_string(cluster.data.path().join(format!("audit{number}"))).unwrap();
    while !(0..2).any(|number| log(number).lines().any(is_logged)) {
        assert!(began.elapsed() < PATIENCE, "no restore is in the audit log");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn restore_parts(cluster: &Cluster<'_>, shop: &str) {
    cluster.refuses("restore --bucket shop/users", "already exists");
    cluster.refuses("restore --space missing", "not found in the backup");
    cluster.refuses("restore --prefix missing", "nothing was restored");
    assert!(cluster.ask("ann", "restore --to 1798250433").2.contains("Unix time"));
    cluster.refuses("restore --prefix app --as ban", "not empty");
    cluster.refuses("restore --prefix app --as hex:ff", "keys of spaces");
    cluster.does("put apple 5");
    for part in [
        "bucket shop/users --as shop/copy",
        "space sessions --as copy",
        "keyspace shop --as copy",
        "prefix app --as old/",
    ] {
        cluster.does(&format!("restore --{part}"));
    }
    assert_eq!(by_email(cluster, shop, "copy").await, by_email(cluster, shop, "users").await);
    assert_eq!(cluster.client().space("copy").await.unwrap().get("s").await.unwrap().unwrap(), "open");
    let list = cluster.does("keyspace list");
    let mut row = list.lines().find(|line| line.contains("copy")).unwrap().split_whitespace();
    let id: u32 = row.find_map(|word| word.parse().ok()).unwrap();
    assert!(raw_ttl(cluster, [b"r", &id.to_be_bytes()[1..], b"k"].concat(), false).await > 0);
    let values =
        [format!("hex:78{id:06x}6b").as_str(), "old/le", "apple"].map(|key| cluster.does(&format!("get {key}")));
    assert_eq!(values, ["in-keyspace\n", "4\n", "5\n"]);
}

#[test]
fn a_restore_names_the_store_that_has_yet_to_enforce_its_users() {
    let (certificates, backups) = (Certificates::new(), TempDir::new().unwrap());
    let mut cluster = Cluster::start(&certificates, backups.path(), 3);
    for command in ["user create ann --role root", "auth enable", "put a 1", "backup create", "delete a"] {
        cluster.does(command);
    }
    until("all replicas are in place", || cluster.ask("ann", "cluster status").1.contains("no problems found"));
    drop(cluster.nodes.pop());
    let (address, directory) = (&cluster.nodes[0].address, certificates.directory());
    let words = ["restore", "--addr", address, "--certs-dir", &directory, "--user", "ann", "--timeout", "120"];
    let mut restore = nokv(&words).spawn().unwrap();
    // An error that each new attempt clears is shown for a moment too.
    let mut absent_at = Instant::now();
    until("the job keeps its error", || {
        if !cluster.ask("ann", "job list").1.contains("has not confirmed the current permissions") {
            absent_at = Instant::now();
        }
        absent_at.elapsed() > Duration::from_secs(3)
    });
    cluster.does("restore --abort");
    restore.wait().unwrap();
}
