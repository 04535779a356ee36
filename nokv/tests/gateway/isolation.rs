//! Transactions of two gateways on the same keys: they are serializable, each gets its turn, and a flush is atomic.
//! `NOKV_OTHER_GATEWAY` names another binary for the second gateway, such as that of the previous release.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use nokv_client::blocking::Client;
use nokv_client::{Isolation, Options, ScanRange};
use nokv_spaces::{AccountId, Directory, Sweeper};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::served::Served;
use crate::harness::{ANY_PORT, Gateway, Node, get, request, until};

/// A connection whose replies are JSON. An error reply fails the test.
struct Redis(BufReader<TcpStream>);

impl Redis {
    fn to(gateway: &Gateway) -> Self {
        let stream = TcpStream::connect(&gateway.redis).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(300))).unwrap();
        Self(BufReader::new(stream))
    }

    fn send<'a>(&mut self, words: impl IntoIterator<Item = &'a str>) {
        let words: Vec<String> = words.into_iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
        self.0.get_mut().write_all(format!("*{}\r\n{}", words.len(), words.concat()).as_bytes()).unwrap();
    }

    fn reply(&mut self) -> Value {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        match line.trim_end().split_at(1) {
            ("+", text) => json!(text),
            (":", number) => json!(number.parse::<i64>().unwrap()),
            ("$" | "*", "-1") => Value::Null,
            ("*", count) => (0..count.parse::<usize>().unwrap()).map(|_| self.reply()).collect(),
            ("$", length) => {
                let mut text = vec![0; length.parse::<usize>().unwrap() + 2];
                self.0.read_exact(&mut text).unwrap();
                json!(String::from_utf8_lossy(&text).trim_end())
            }
            _ => panic!("{line}"),
        }
    }

    /// Runs a command whose words are separated by spaces.
    fn run(&mut self, command: &str) -> Value {
        self.send(command.split(' '));
        self.reply()
    }

    /// The same for a command with a reply of one line, which may be an error.
    fn line(&mut self, command: &str) -> String {
        self.send(command.split(' '));
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        line
    }

    fn eval(&mut self, script: &str, args: &[&str]) -> Value {
        self.send(["EVAL", script, "0"].into_iter().chain(args.iter().copied()));
        self.reply()
    }

    fn exec(&mut self, commands: &[&str]) -> Value {
        for command in ["MULTI"].iter().chain(commands) {
            self.run(command);
        }
        self.run("EXEC")
    }

    /// Runs `command` with the words that `each` makes of the numbers below `count`.
    fn fill(&mut self, command: &str, count: usize, each: impl Fn(usize) -> String) {
        self.run(&format!("{command} {}", (0..count).map(each).collect::<Vec<_>>().join(" ")));
    }
}

fn start() -> Served {
    let mut served = Served::start(0);
    let flags = ["--redis", "127.0.0.1:0", "--timeout", "60"];
    let mut other = Gateway::command(&served.node.address, &flags);
    if let Some(binary) = std::env::var_os("NOKV_OTHER_GATEWAY") {
        let mut command = Command::new(binary);
        command.args(other.get_args());
        other = command;
    }
    served.gateways = vec![Gateway::with(&served.node.address, &flags), Gateway::spawn(&mut other)];
    served
}

fn client(served: &Served) -> Client {
    let options = Options { deadline: Duration::from_secs(60), ..Options::default() };
    Client::connect_to_cluster([served.node.address.clone()], options).unwrap()
}

/// The key in the cluster of the Redis key `name`.
fn entry(client: &Client, name: &str) -> Bytes {
    let rows = client.scan(ScanRange::prefix(b"\xffNK"), usize::MAX).unwrap();
    rows.into_iter().map(|(key, _)| key).find(|key| key.ends_with(format!("{name}\0\0").as_bytes())).unwrap()
}

/// Runs `work` on both gateways at once, with the names `a` and `b`.
fn race<T: Send>(served: &Served, work: impl Fn(&mut Redis, &str) -> T + Sync) -> [T; 2] {
    let barrier = Barrier::new(2);
    thread::scope(|scope| {
        let racers = [(0, "a"), (1, "b")].map(|(at, name)| {
            let (mut redis, barrier, work) = (Redis::to(&served.gateways[at]), &barrier, &work);
            scope.spawn(move || {
                barrier.wait();
                work(&mut redis, name)
            })
        });
        racers.map(|racer| racer.join().unwrap())
    })
}

/// Runs `work` while another thread calls `write` with 0, 1, 2, …. Returns the number of those calls.
fn beside(mut write: impl FnMut(usize) + Send, work: impl FnOnce()) -> usize {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::SeqCst);
        }
    }
    let (stopped, count) = (AtomicBool::new(false), AtomicUsize::new(0));
    let wait_for = |least| until("writes", || (count.load(Ordering::SeqCst) >= least).then_some(()).ok_or(Value::Null));
    thread::scope(|scope| {
        scope.spawn(|| {
            while !stopped.load(Ordering::SeqCst) {
                write(count.load(Ordering::SeqCst));
                count.fetch_add(1, Ordering::SeqCst);
            }
        });
        let _stop = Stop(&stopped);
        wait_for(1);
        work();
        wait_for(count.load(Ordering::SeqCst) + 2);
    });
    count.into_inner()
}

#[test]
fn transactions_that_list_keys_have_no_phantoms() {
    let served = start();
    let mut redis = Redis::to(&served.gateways[0]);
    let tests = [
        "#redis.call('KEYS', 'slot:*') == 0",
        "#redis.call('SCAN', 0)[2] == 0",
        "redis.call('DBSIZE') == 0",
        "not redis.call('RANDOMKEY')",
    ];
    for _ in 0..5 {
        for is_empty in tests {
            let script = format!("if {is_empty} then redis.call('SET', 'slot:' .. ARGV[1], 1) end");
            race(&served, |redis, name| redis.eval(&script, &[name]));
            assert_eq!(redis.run("DEL slot:a slot:b"), 1, "{is_empty}");
        }
        let [a, b] = race(&served, |redis, name| redis.exec(&["DBSIZE", &format!("SET slot:{name} 1")])[0].clone());
        assert_ne!(a, b);
        redis.run("DEL slot:a slot:b");
    }
}

#[test]
fn transactions_that_read_elements_have_no_write_skew() {
    let served = start();
    let mut redis = Redis::to(&served.gateways[0]);
    // Changing a field leaves the bytes of the hash's entry as they are.
    let script = "if redis.call('HGET', ARGV[1] == 'a' and 'b' or 'a', 'on') == '1' then
        for i = 1, 300000 do end
        redis.call('HSET', ARGV[1], 'on', 0) return 1 end return 0";
    for round in 0..20 {
        redis.exec(&["HSET a on 1", "HSET b on 1"]);
        // The faster one commits between the other's read and its commit.
        let slow = script.replace("300000", &(round * 300_000).to_string());
        let [a, b] = race(&served, |redis, name| redis.eval(if name == "a" { &slow } else { script }, &[name]));
        assert_ne!(a, b);
    }
}

#[test]
fn a_transaction_sees_its_own_changes_when_it_lists_and_flushes() {
    let served = start();
    let mut redis = Redis::to(&served.gateways[0]);
    redis.fill("MSET", 100, |at| format!("k\0{at:03} 1"));
    redis.exec(&["RPUSH list x y", "SELECT 1", "SET other 1", "SELECT 0"]);
    let replies = redis.exec(&["DEL k\x00050", "SET k\x000500 1", "SET a 1", "SADD z m", "DBSIZE", "KEYS k\x0005*"]);
    assert_eq!((&replies[4], &replies[5][0]), (&json!(103), &json!("k\x000500")));
    let stopped = "redis.call('FLUSHALL') redis.call('KEYS', '*') local t = {} while true do t[#t + 1] = {} end";
    redis.send(["EVAL", stopped, "0"]);
    let mut error = String::new();
    redis.0.read_line(&mut error).unwrap();
    assert!(error.starts_with("-ERR") && redis.run("DBSIZE") == 103, "{error}");
    let replies = redis.exec(&["RPUSH list z", "SET b 1", "FLUSHALL", "RPUSH list new", "KEYS *", "LRANGE list 0 -1"]);
    assert_eq!(replies, json!([3, "OK", "OK", 1, ["list"], ["new"]]));
    assert_eq!(redis.exec(&["KEYS *", "SELECT 1", "DBSIZE"]), json!([["list"], "OK", 0]));
}

#[test]
fn reads_leave_no_record() {
    let served = start();
    let (client, mut redis) = (client(&served), Redis::to(&served.gateways[0]));
    redis.run("SET setting 1");
    client.put("plain", "1").unwrap();
    // A lock record on one of these keys would be a write conflict for this transaction.
    let client = Client::over(client.client().with_reserved_keys()).unwrap();
    let mut earlier = client.begin().unwrap();
    earlier.delete(entry(&client, "setting")).unwrap();
    earlier.delete("plain").unwrap();
    redis.run("WATCH setting");
    assert_eq!(redis.exec(&["GET setting", "INCR hits"]), json!(["1", 1]));
    let txn = json!({"if": [{"key": "plain", "value": "1"}], "then": [{"put": {"key": "hits", "value": "1"}}]});
    assert_eq!(served.json("/txn", &txn).json()["succeeded"], true);
    earlier.commit().unwrap();
}

#[test]
fn a_key_that_was_read_does_not_expire_before_the_commit() {
    let served = start();
    let (client, mut redis) = (client(&served), Redis::to(&served.gateways[0]));
    redis.run("SET data old");
    let mut holder = client.begin_pessimistic().unwrap();
    holder.get_for_update(entry(&client, "data")).unwrap();
    redis.run("SET lease me PX 150");
    redis.send(["EVAL", "if redis.call('GET', 'lease') then redis.call('SET', 'data', 'new') end", "0"]);
    let mut observer = Redis::to(&served.gateways[1]);
    while observer.exec(&["EXISTS lease"]) != json!([0]) {}
    drop(holder);
    redis.reply();
    assert_eq!(redis.run("GET data"), "old");
}

#[test]
fn a_transaction_that_always_outlasts_a_key_is_refused() {
    let served = start();
    let hasty = Gateway::with(&served.node.address, &["--redis", "127.0.0.1:0", "--timeout", "2"]);
    let mut redis = Redis::to(&served.gateways[0]);
    // A key expires every 10 ms for a minute. Each attempt reads the next one, and then works for longer than that.
    let fill = "local t = redis.call('TIME')[1] * 100 \
                for at = t, t + 6000 do redis.call('SET', 'at' .. at, 1, 'PXAT', at * 10) end";
    redis.eval(fill, &[]);
    let work = "redis.call('GET', 'begin') local t = redis.call('TIME') \
                assert(redis.call('GET', 'at' .. t[1] * 100 + math.floor(t[2] / 10000) + 1)) \
                for turn = 1, 2e7 do end redis.call('SET', 'done', 1)";
    let mut refused = Redis::to(&hasty);
    refused.send(["EVAL", work, "0"]);
    let reply = refused.0.lines().next().unwrap().unwrap();
    assert!(reply.starts_with("-TRYAGAIN "), "{reply}");
    assert_eq!(redis.run("EXISTS done"), 0);
}

/// Random commands of another gateway between `WATCH` and `EXEC`, against a flag that says whether one has written.
#[test]
fn a_watched_key_has_changed_if_and_only_if_it_was_written() {
    let served = start();
    let (mut redis, mut other) = (Redis::to(&served.gateways[0]), Redis::to(&served.gateways[1]));
    let (mut random, mut is_there, mut came_and_went) = (StdRng::seed_from_u64(1), false, 0);
    let at_once = "redis.call('SET', 'key', 1) redis.call('DEL', 'key')";
    for round in 0..120 {
        let (was_there, mut is_written, mut commands) = (is_there, false, Vec::new());
        redis.run("WATCH key");
        for _ in 0..random.random_range(0..4) {
            let command = *["SET key 1", "SET key 1 PX 1", "DEL key", "FLUSHDB", at_once].choose(&mut random).unwrap();
            drop(if command == at_once { other.eval(command, &[]) } else { other.run(command) });
            is_written |= is_there || command.contains("SET");
            is_there = command == "SET key 1";
            until("the key expires", || is_there || other.exec(&["EXISTS key"]) == json!([0]));
            commands.push(command);
        }
        came_and_went += usize::from(is_written && !was_there && !is_there);
        let outcome = redis.exec(&[["GET key", "INCR count"][round % 2]]);
        assert_eq!(outcome.is_null(), is_written, "round {round}, key there: {was_there}, {commands:?}");
        if !is_there {
            // The deletion of an expired key would count as a change in the next round.
            other.run("FLUSHDB");
        }
    }
    assert!(came_and_went > 10, "{came_and_went}");
}

#[test]
fn a_key_that_comes_and_goes_before_the_commit_fails_it() {
    let served = start();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = nokv_client::Client::connect_to_cluster([served.node.address.clone()], Options::default());
        let client = client.with_isolation(Isolation::Serializable);
        for is_put in [false, true] {
            let mut transaction = client.begin().await.unwrap();
            transaction.commit_before_write(b"lock", transaction.start_ts());
            transaction.put("data", "new").unwrap();
            if is_put {
                client.put("lock", "taken").await.unwrap();
                client.delete("lock").await.unwrap();
            }
            assert_eq!(transaction.commit().await.is_err(), is_put);
        }
    });
}

#[test]
fn long_commands_get_their_turn_beside_a_writer() {
    let served = start();
    let (mut redis, mut writer) = (Redis::to(&served.gateways[0]), Redis::to(&served.gateways[1]));
    redis.fill("RPUSH jobs", 2_000, |at| format!("old{at}"));
    let mut removed = 0;
    let pushed = beside(
        |_| drop(writer.run("LPUSH jobs new")),
        || {
            assert_eq!(redis.run("COPY jobs copy"), 1);
            assert_eq!(redis.run("LREM jobs 0 old1000"), 1);
            assert_eq!(redis.run("RENAME jobs renamed"), "OK");
            redis.run("COPY renamed jobs REPLACE");
            // It deletes elements that were pushed while it waited for its lock.
            let trim = "local n = redis.call('LLEN', 'jobs') redis.call('LTRIM', 'jobs', -100, -1) return n - 100";
            removed = redis.eval(trim, &[]).as_u64().unwrap() as usize;
        },
    );
    let left = redis.run("LRANGE jobs 0 -1").as_array().unwrap().clone();
    assert_eq!(redis.run("LLEN jobs"), left.len());
    assert_eq!(left.last().unwrap(), "old1999");
    assert!(removed >= 1_899 && left.len() > 100 && left.len() + removed <= 1_999 + pushed);
}

#[test]
fn a_long_http_transaction_gets_its_turn_beside_a_writer() {
    let served = start();
    let bucket = "/accounts/shop/buckets/users";
    let headers = ["Content-Type: application/json"];
    let indexes = json!({"indexes": [{"name": "mail", "path": "/mail", "unique": true}]});
    assert_eq!(served.ask("PUT", bucket, &headers, indexes.to_string()).status, 201);
    let put = |key: String| json!({"put": {"value": json!({"mail": key}).to_string(), "key": key}});
    let then: Vec<Value> = (0..300).map(|at| put(format!("user{at}"))).collect();
    let write = |at| {
        let answer = served.gateways[1].ask("PUT", &format!("{bucket}/kv/user0"), &[], format!(r#"{{"mail":{at}}}"#));
        assert!(answer.status < 300, "{answer:?}");
    };
    beside(write, || {
        let txn = json!({"if": [{"key": "user0", "exists": true}], "then": then});
        let answer = served.json(&format!("{bucket}/txn"), &txn);
        assert_eq!(answer.json()["succeeded"], true, "{answer:?}");
    });
    // The writer has replaced the value of `user0`, and with it the index entry.
    let put = |mail| served.ask("PUT", &format!("{bucket}/kv/new"), &[], json!({"mail": mail}).to_string()).status;
    assert_eq!((put("user1"), put("user0")), (409, 204));
}

/// Two attempts have to fit into the deadline of a write, so there is no time for a round trip for each value.
#[test]
fn a_transaction_checks_its_unique_values_together() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(dir.path(), &["--http", ANY_PORT]);
    let send = |method, path: &str, body: Value| {
        let (path, headers) = (format!("/accounts/shop/buckets/users{path}"), ["Content-Type: application/json"]);
        request(&node.serves("http"), method, &path, &headers, body.to_string()).status
    };
    assert_eq!(send("PUT", "", json!({"indexes": [{"name": "n", "path": "/n", "unique": true}]})), 201);
    for shift in 0..2 {
        let put = |at: u32| json!({"put": {"key": at.to_string(), "value": json!({"n": at + shift}).to_string()}});
        assert_eq!(send("POST", "/txn", json!({"then": Vec::from_iter((0..300).map(put))})), 200);
    }
    let metrics = get(&node.status, "/metrics").1;
    let counts = metrics.lines().filter(|line| line.starts_with("nokv_requests_total") && line.contains("Get\""));
    let reads: u64 = counts.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum();
    assert!((1..300).contains(&reads), "{reads} reads");
}

#[test]
fn a_flush_leaves_no_damaged_collection() {
    let served = start();
    let (mut redis, mut writer) = (Redis::to(&served.gateways[0]), Redis::to(&served.gateways[1]));
    for _ in 0..3 {
        redis.fill("RPUSH jobs", 3_000, |_| "old".to_owned());
        beside(|_| drop(writer.run("LPUSH jobs new")), || assert_eq!(redis.run("FLUSHDB"), "OK"));
        let length = redis.run("LLEN jobs").as_u64().unwrap() as usize;
        assert_eq!(redis.run("LRANGE jobs 0 -1"), json!(vec!["new"; length]));
    }
}

#[test]
fn a_flush_takes_effect_at_one_moment() {
    let served = start();
    let (mut redis, mut writer) = (Redis::to(&served.gateways[0]), Redis::to(&served.gateways[1]));
    redis.fill("MSET", 2_500, |at| format!("old{at:04} 1"));
    let mut after_flush = 0;
    let insert = |at: usize| {
        let replies = writer.exec(&["EXISTS old0000 old2499", &format!("SET new{at} 1")]);
        assert_ne!(replies[0], 1);
        after_flush += usize::from(replies[0] == 0);
    };
    beside(insert, || assert_eq!(redis.run("FLUSHALL"), "OK"));
    assert_eq!(redis.run("DBSIZE"), after_flush);
}

#[test]
fn a_transaction_that_lists_keys_gets_its_turn_beside_a_writer() {
    let served = start();
    let (mut redis, mut writer) = (Redis::to(&served.gateways[0]), Redis::to(&served.gateways[1]));
    redis.fill("MSET", 2_000, |at| format!("old{at} 1"));
    let count = || assert!(redis.exec(&["DBSIZE", "SET counted 1"])[0].as_u64().unwrap() > 2_000);
    beside(|at| drop(writer.run(&format!("SET new{at} 1"))), count);
}

#[test]
fn dbsize_counts_all_keys_of_a_large_database() {
    let served = start();
    let mut redis = Redis::to(&served.gateways[0]);
    for thousand in 0..101 {
        redis.fill("MSET", 1_000, |at| format!("{thousand}:{at} 1"));
    }
    assert_eq!(redis.run("DBSIZE"), 101_000);
}

/// go-redis resends all of a pipeline whose first reply is `TRYAGAIN`.
#[test]
fn a_pipeline_whose_rest_is_applied_does_not_begin_with_tryagain() {
    let served = start();
    let hasty = Gateway::with(&served.node.address, &["--redis", "127.0.0.1:0", "--timeout", "2"]);
    let (client, mut redis) = (client(&served), Redis::to(&hasty));
    Redis::to(&served.gateways[0]).run("MSET a 1 zebra 1");
    let mut holder = client.begin_pessimistic().unwrap();
    holder.get_for_update(entry(&client, "zebra")).unwrap();
    let pipeline = format!("INCR zebra\r\nAPPEND a {}\r\n", "x".repeat(20 << 10));
    redis.0.get_mut().write_all(pipeline.as_bytes()).unwrap();
    let first = redis.0.lines().next().unwrap().unwrap();
    assert!(first.starts_with("-NORESEND TRYAGAIN ") || first.starts_with("-UNDETERMINED "), "{first}");
}

#[test]
fn a_flush_that_keeps_losing_deletes_in_steps_unless_it_is_small() {
    let served = start();
    let hasty = Gateway::with(&served.node.address, &["--redis", "127.0.0.1:0", "--timeout", "2"]);
    let (client, mut redis, mut flusher) = (client(&served), Redis::to(&served.gateways[0]), Redis::to(&hasty));
    redis.run("MSET a 1 zebra 1");
    let mut holder = client.begin_pessimistic().unwrap();
    holder.get_for_update(entry(&client, "zebra")).unwrap();
    assert!(flusher.line("FLUSHDB").starts_with("-TRYAGAIN"));
    assert_eq!(redis.run("DBSIZE"), 2);
    redis.fill("MSET", 1_000, |at| format!("old{at} 1"));
    // On a busy machine the first step can time out too.
    let reply = (0..10).map(|_| flusher.line("FLUSHDB")).find(|reply| !reply.starts_with("-TRYAGAIN")).unwrap();
    assert!(
        reply.starts_with("-ERR flush incomplete after 1000 keys") || reply.starts_with("-UNDETERMINED"),
        "{reply}"
    );
    assert!(reply.starts_with("-UNDETERMINED") || redis.run("DBSIZE") == 2);
}

#[test]
fn an_idle_gateway_notices_a_pause_before_it_writes() {
    let served = start();
    let (client, mut redis) = (client(&served), Redis::to(&served.gateways[0]));
    let now_ms = || client.begin().unwrap().start_ts().physical_ms();
    // A writer does not wait for a slow read of the lease, so on a busy machine one success is enough.
    assert!((0..10).any(|holder| {
        redis.run("SET key 1");
        thread::sleep(Duration::from_millis(200));
        let (key, until_ms) = (Sweeper::pause_key(AccountId::NONE), now_ms() + 700);
        client.put(key, Sweeper { holder, until_ms }.record()).unwrap();
        redis.run("SET key 2");
        let has_waited = now_ms() + 200 >= until_ms;
        while now_ms() < until_ms {
            thread::sleep(Duration::from_millis(20));
        }
        has_waited
    }));
}

#[test]
fn a_write_during_the_deletion_of_its_account_is_refused_or_kept() {
    let served = start();
    let (client, mut redis) = (client(&served), Redis::to(&served.gateways[1]));
    redis.run("AUTH shop anything");
    redis.run("SET key 1");
    redis.run("DEL key");
    let (reply, status) = thread::scope(|scope| {
        let deletion = scope.spawn(|| served.ask("DELETE", "/accounts/shop", &[], "").status);
        until("the record is deleted", || client.get(Directory::ACCOUNTS.key("shop")).unwrap().is_none());
        (redis.line("SET key 2"), deletion.join().unwrap())
    });
    if !reply.starts_with("-UNDETERMINED") {
        assert_eq!(status, if reply.starts_with("+OK") { 409 } else { 204 }, "{reply}");
    }
    redis.run("AUTH shop anything");
    assert_eq!(redis.run("GET key") == "2", status == 409);
}

#[test]
fn a_write_that_outlasts_the_deletion_of_its_account_is_not_acknowledged() {
    let served = start();
    let mut redis = Redis::to(&served.gateways[1]);
    redis.run("AUTH shop anything");
    redis.run("SET key 1");
    redis.run("DEL key");
    let slow_write = |key| ["EVAL", "redis.call('SET', KEYS[1], 2) while os.clock() < 3.5 do end return 1", "1", key];
    let mut in_block = Redis::to(&served.gateways[1]);
    in_block.run("AUTH shop anything");
    in_block.run("MULTI");
    in_block.send(slow_write("other"));
    in_block.0.read_line(&mut String::new()).unwrap();
    in_block.send(["EXEC"]);
    // One packet, so that the reads run together with the write.
    let script = slow_write("key")[1];
    redis.0.get_mut().write_all(format!("EXISTS key\r\nEVAL \"{script}\" 1 key\r\nEXISTS key\r\n").as_bytes()).unwrap();
    let status = served.ask("DELETE", "/accounts/shop", &[], "").status;
    let mut replies = redis.0.lines().map(Result::unwrap);
    let [before, written, behind] = [(); 3].map(|()| replies.next().unwrap());
    assert!(status == 409 || written.starts_with('-'), "{status}: {written}");
    for read in [before, behind] {
        assert!(!read.contains("account may have been deleted"), "{read}");
    }
    let mut reply = String::new();
    in_block.0.read_line(&mut reply).unwrap();
    // A null would tell the client that it may repeat the block.
    assert!(status == 409 && reply != "*-1\r\n" || reply.starts_with('-'), "{status}: {reply}");
}

#[test]
fn an_account_can_be_deleted_once_its_keys_are_flushed_or_expired() {
    let served = start();
    let mut redis = Redis::to(&served.gateways[0]);
    served.ask("PUT", "/accounts/shop", &[], "");
    redis.run("AUTH shop anything");
    redis.fill("RPUSH jobs", 600, |_| "job".to_owned());
    redis.exec(&["FLUSHALL"]);
    redis.exec(&["HSET cart item 1", "PEXPIRE cart 1", "SET last 1"]);
    while redis.exec(&["EXISTS cart"]) != json!([0]) {}
    assert_eq!(served.ask("DELETE", "/accounts/shop", &[], "").status, 409);
    redis.run("DEL last");
    assert_eq!(served.ask("DELETE", "/accounts/shop", &[], "").status, 204);
}

#[test]
#[ignore = "writes 100,500 keys"]
fn a_database_beyond_one_transaction_is_flushed_in_steps() {
    let served = start();
    let (mut redis, mut writer) = (Redis::to(&served.gateways[0]), Redis::to(&served.gateways[1]));
    for part in 0..10 {
        redis.fill("MSET", 10_050, |at| format!("{part}:{at} 1"));
    }
    redis.fill("RPUSH jobs", 3_000, |_| "old".to_owned());
    let push = |_| {
        writer.run("LPUSH jobs new");
        thread::sleep(Duration::from_millis(10));
    };
    beside(push, || assert_eq!(redis.run("FLUSHDB"), "OK"));
    let length = redis.run("LLEN jobs").as_u64().unwrap() as usize;
    assert_eq!(redis.exec(&["KEYS *", "LRANGE jobs 0 -1"]), json!([["jobs"], vec!["new"; length]]));
}

#[test]
fn a_blocked_command_does_not_wait_behind_one_of_another_type() {
    let served = start();
    let [mut redis, mut first, mut second] = [(); 3].map(|()| Redis::to(&served.gateways[0]));
    let is_blocked = |redis: &mut Redis, count: usize| {
        redis.run("INFO clients").as_str().unwrap().contains(&format!("blocked_clients:{count}"))
    };
    first.send(["BZPOPMIN", "queue", "0"]);
    while !is_blocked(&mut redis, 1) {}
    // On a busy machine the push may come after the timeout, so one success is enough.
    let is_served = (0..10).any(|_| {
        redis.run("DEL queue");
        second.send(["BLPOP", "queue", "1.5"]);
        let was_blocked = (0..1_000).any(|_| is_blocked(&mut redis, 2));
        redis.run("LPUSH queue job");
        second.reply() == json!(["queue", "job"]) && was_blocked
    });
    assert!(is_served);
}
