//! Forced promotion, and the return of the former primary.
//! What the standby had not received is saved, and lost on both clusters until it is replayed.

use std::sync::Mutex;

use nokv_client::{Client, ErrorCode, Options, Timestamp};
use nokv_replication::{Discarded, Link, Site};
use nokv_spaces::{AccountId, Database, Section, SpaceId, Sweeper};

use super::clusters::{Cluster, does, ends, json, refuses, spawn};

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_promoted_standby_is_complete_up_to_a_moment_to_which_the_former_primary_returns() {
    let (east, west) = (Cluster::start(&[]), Cluster::start(&[]));
    let replicator = spawn(&east.with(&west, "start"));
    replicator.prints("streaming:");
    let kept = east.client.put("kept", "v").await.unwrap();
    west.catches_up_with(&east).await;
    refuses(&east.with(&west, "rejoin --accept-loss"), "nothing to rejoin");
    refuses(&west.command("replication promote"), "--accept-loss");

    let promoted = json(&west.command("replication promote --accept-loss"));
    let complete = Timestamp(promoted["complete_up_to"].as_u64().unwrap());
    ends(&replicator);
    assert_eq!(json(&west.command("replication promote --accept-loss")), promoted);
    assert_eq!((&promoted["fenced"], &east.status()["state"]), (&true.into(), &"fenced".into()));
    assert_eq!(east.client.put("fenced", "v").await.unwrap_err().code(), ErrorCode::ReadOnly);
    refuses(&east.command("replication abort-switchover"), "is fenced");
    refuses(&east.command("restore --dry-run"), "is fenced");
    refuses(&east.with(&west, "start --overwrite"), "nokv replication stop");
    does(&east.command("replication stop"));
    east.client.put("lost", "v").await.unwrap();
    east.client.delete("kept").await.unwrap();
    assert!(kept <= complete && west.client.put("new", "v").await.unwrap() > complete);
    assert_eq!(west.pairs_at(complete).await, east.pairs_at(complete).await);
    refuses(&east.with(&west, "switchover"), "nokv replication rejoin");

    assert_eq!(json(&east.with(&west, "rejoin --accept-loss --no-save"))["kept_up_to"], complete.0);
    assert_eq!(east.client.raw_put("refused", "v").await.unwrap_err().code(), ErrorCode::ReadOnly);
    let replicator = spawn(&east.with(&west, "run"));
    assert!(!replicator.prints("streaming:").contains("copying:"), "only the changes are sent");
    east.catches_up_with(&west).await;
    assert_eq!(east.keys().await, ["kept", "new"]);

    // A range deletion after the promotion cannot be undone by removing versions.
    json(&east.command("replication promote --accept-loss"));
    ends(&replicator);
    does(&west.command("replication stop"));
    west.destroy("k", "l").await;
    json(&east.with(&west, "rejoin --accept-loss"));
    let replicator = spawn(&east.with(&west, "run"));
    replicator.prints("copying: 2 keys");
    west.catches_up_with(&east).await;
    assert_eq!(west.keys().await, ["kept", "new"]);
}

fn redis(cluster: &Cluster, commands: &str) -> String {
    use std::io::{Read as _, Write as _};

    let (mut socket, mut reply) = (std::net::TcpStream::connect(cluster.node.serves("redis")).unwrap(), String::new());
    socket.write_all(format!("{commands};QUIT;").replace(';', "\r\n").as_bytes()).unwrap();
    socket.read_to_string(&mut reply).unwrap();
    reply.replace("\r\n", " ")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_drill_spares_the_primary_and_a_rejoin_saves_what_it_discards() {
    let [east, west] = [(); 2].map(|()| Cluster::start(&["--redis", "127.0.0.1:0"]));
    does(&(east.command("txn") + " put deleted v -- put both v"));
    assert_eq!(redis(&east, "SADD set a b"), ":2 +OK ");
    for (start, key) in [("start", "junk"), ("start --overwrite", "both")] {
        let replicator = spawn(&east.with(&west, start));
        west.catches_up_with(&east).await;
        assert_eq!(json(&west.command("replication promote --drill"))["fenced"], false);
        ends(&replicator);
        west.client.put(key, "west").await.unwrap();
        east.client.put("both", start).await.unwrap();
        refuses(&east.with(&west, "rejoin --accept-loss"), "end the drill with");
    }
    east.client.delete("deleted").await.unwrap();
    east.client.put("large", vec![7; 3_000]).await.unwrap();
    east.client.space("carts").await.unwrap().put("ann", "3").await.unwrap();
    east.client.raw_put("raw", "v").await.unwrap();
    assert_eq!(redis(&east, "HSET hash f 1;SADD set c") + &redis(&west, "SREM set a"), ":1 :1 +OK :1 +OK ");
    assert_eq!(json(&west.command("replication promote --accept-loss"))["fenced"], true);

    let file = east.data.path().join("saved").display().to_string();
    let rejoin = east.with(&west, &format!("rejoin --accept-loss --save {file}"));
    refuses(&rejoin.replace("saved", "missing/saved"), "failed to create");
    let preview = json(&format!("{rejoin} --dry-run"));
    assert!(preview["address"] == east.node.address && preview["notes"].to_string().contains("has raw keys"));
    assert_eq!(east.status()["state"], "fenced");
    assert_eq!(json(&rejoin)["saved_keys"], preview["keys_to_discard"]);
    does(&rejoin);
    assert!(std::fs::read_to_string(&file).unwrap().contains(r#""space":"carts""#));

    let replay = west.command(&format!("replication replay {file}"));
    refuses(&replay, "key \"both\"");
    assert_eq!(west.client.get("large").await.unwrap(), None);
    let [first, again] = [(); 2].map(|()| json(&format!("{replay} --skip-conflicts")));
    assert_eq!((&again["written"], &again["present"]), (&0.into(), &first["written"]));
    let found = west.client.batch_get(["both", "deleted", "junk", "large"]).await.unwrap();
    assert_eq!(Vec::from_iter(found.into_values()), [b"west".to_vec(), vec![7; 3_000]]);
    assert_eq!(west.client.space("carts").await.unwrap().get("ann").await.unwrap().unwrap(), "3");
    assert_eq!(redis(&west, "HGET hash f;SCARD set;SISMEMBER set c"), "$1 1 :1 :0 +OK ");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_fenced_primary_is_read_only_by_an_export() {
    let (mut east, west) = (Cluster::start(&["--redis", "127.0.0.1:0"]), Cluster::start(&[]));
    east.client.put("key", "old").await.unwrap();
    east.client.space("carts").await.unwrap().put("ann", "3").await.unwrap();
    let replicator = spawn(&east.with(&west, "start"));
    west.catches_up_with(&east).await;
    east.client.raw_put("raw", "v").await.unwrap();
    assert_eq!(json(&west.command("replication promote --accept-loss"))["fenced"], true);
    ends(&replicator);
    west.client.put("key", "new").await.unwrap();
    let reply = redis(&east, "GET key");
    assert!(reply.starts_with("-READONLY ") && reply.contains("this cluster is fenced"), "{reply}");

    for round in 0..2 {
        assert_eq!(east.client.get("key").await.unwrap_err().code(), ErrorCode::ReadOnly);
        assert_eq!(east.client.batch_get(["key", "none"]).await.unwrap_err().code(), ErrorCode::ReadOnly);
        refuses(&east.command("scan"), "use the new primary");
        for (name, flags) in [("keys", ""), ("carts", " --space carts")] {
            let file = east.data.path().join(format!("{name}-{round}.nokv")).display().to_string();
            assert_eq!(json(&east.command(&format!("export {file}{flags}")))["pairs"], 1);
        }
        assert_eq!(east.client.raw_get("raw").await.unwrap().unwrap(), "v", "only this cluster has the raw keys");
        east.restart_from("node");
    }
    does(&east.command("replication stop"));
    assert_eq!(east.client.get("key").await.unwrap().unwrap(), "old");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_records_of_expiry_sweeps_are_neither_saved_nor_conflicts() {
    let (east, west) = (Cluster::start(&[]), Cluster::start(&[]));
    spawn(&east.with(&west, "start")).prints("streaming:");
    let database = Database::of(AccountId(7), SpaceId(1));
    let [head, slices] = Section::keys(Database::new(SpaceId(1)).space(), b"id");
    for key in [head, slices, Sweeper::count_key(database), "orders/1".into()] {
        east.client.put(key, "v").await.unwrap();
    }
    does(&west.command("replication promote --accept-loss"));
    let file = east.data.path().join("saved").display().to_string();
    assert_eq!(json(&east.with(&west, &format!("rejoin --accept-loss --save {file}")))["saved_keys"], 1);
    assert_eq!(json(&west.command(&format!("replication replay {file}")))["written"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_collection_conflicts_as_a_whole_if_the_sites_have_changed_different_elements() {
    let [east, west] = [(); 2].map(|()| Cluster::start(&["--redis", "127.0.0.1:0"]));
    redis(&east, "HSET both a 1 b 1;HSET one a 1;RPUSH list 1 1");
    spawn(&east.with(&west, "start")).prints("streaming:");
    redis(&east, "HSET both a 2;HSET one a 2;LSET list 0 2");
    does(&west.command("replication promote --accept-loss"));
    assert_eq!(redis(&west, "HSET both b 3;LSET list 1 3"), ":0 +OK +OK ");
    let file = east.data.path().join("saved").display().to_string();
    does(&east.with(&west, &format!("rejoin --accept-loss --save {file}")));

    let replay = west.command(&format!("replication replay {file}"));
    refuses(&replay, "key \"both\"");
    does(&format!("{replay} --skip-conflicts"));
    assert_eq!(redis(&west, "HGET both a;LINDEX list 0;HGET one a"), "$1 1 $1 1 $1 2 +OK ");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_collection_that_exceeds_a_transaction_keeps_no_other_key_from_being_replayed() {
    let [east, west] = [(); 2].map(|()| Cluster::start(&["--redis", "127.0.0.1:0"]));
    redis(&east, "SET first v");
    spawn(&east.with(&west, "start")).prints("streaming:");
    redis(&east, &format!("RPUSH queue{};SET session ann", " v".repeat(100)));
    does(&west.command("replication promote --accept-loss"));
    let saved = Mutex::new(Vec::<Discarded>::new());
    let link = Link::new(Site::connect("east", east.client.clone()), Site::connect("west", west.client.clone()));
    link.rejoin_saving(&saved).await.unwrap();

    let options = Options { transaction_keys_max: 50, deadline: west.client.deadline(), ..Options::default() };
    let site = Site::connect("west", Client::connect_to_cluster([west.node.address.clone()], options));
    let replayed = site.replay(&saved.into_inner().unwrap(), None, false).await.unwrap();
    assert_eq!((replayed.written, replayed.conflicts.len()), (1, 101));
    assert_eq!(redis(&west, "GET session;LLEN queue"), "$3 ann :0 +OK ");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_rejoin_saves_values_above_the_default_limit() {
    let (east, west) = (Cluster::start(&[]), Cluster::start(&[]));
    let options = Options { value_bytes_max: 8 << 20, deadline: east.client.deadline(), ..Options::default() };
    let (client, large) = (Client::connect_to_cluster([east.node.address.clone()], options), "v".repeat((4 << 20) + 1));
    client.put("shrunk", large.clone()).await.unwrap();
    spawn(&east.with(&west, "start")).prints("streaming:");
    client.put("shrunk", "v").await.unwrap();
    client.put("large", large.clone()).await.unwrap();
    does(&west.command("replication promote --accept-loss"));
    let file = east.data.path().join("saved").display().to_string();
    does(&east.with(&west, &format!("rejoin --accept-loss --save {file}")));
    assert!(std::fs::read_to_string(&file).unwrap().contains(&format!("\"{large}\"")));

    let replayed = does(&west.command(&format!("replication replay {file} --skip-conflicts")));
    assert!(replayed.contains("written: 1,") && replayed.contains("key \"large\""), "{replayed}");
    assert_eq!(west.client.get("shrunk").await.unwrap().unwrap(), "v");
}
