//! Real gateways on the simulated cluster, and their users. The clients of these scenarios are gateways, so the faults
//! of clients kill, stall and partition them.
//!
//! ```text
//!   Redis users ── RESP over a pipe ──┐                      ┌─ histories of databases and buckets ─► linearizable
//!   HTTP users ─── requests ──────────┼─► gateways ─► cluster┤
//!   an administrator ─────────────────┘                      └─ all rows ─► heads, indexes, dropped spaces
//! ```
//!
//! | file | what |
//! | --- | --- |
//! | `scenarios.rs` | the scenarios, and the keys at which regions are split |
//! | `host.rs`, `connection.rs` | a running gateway; a Redis connection to it |
//! | `history.rs` | the operations on one database or bucket |
//! | `redis.rs`, `commands.rs` | Redis users, and the commands that they choose |
//! | `buckets.rs`, `requests.rs` | HTTP users, and the requests that they choose |
//! | `admin.rs` | creates and drops buckets, indexes and spaces, and checks the rows |
//!
//! Absent: permissions and TLS (simulated stores have no access table), and the gateway's gRPC services.

mod admin;
mod buckets;
mod commands;
mod connection;
mod history;
mod host;
mod redis;
mod requests;
mod scenarios;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use nokv_client::{Client, Timestamp};
use nokv_transport::memory::LinkFaults;
use parking_lot::Mutex;
use tokio::task::JoinSet;

pub(crate) use self::connection::Connection;
pub(crate) use self::host::{Host, HttpRequest, clear_locks, lock_again, make_deterministic};
pub use self::scenarios::GATEWAYS;
pub(crate) use self::scenarios::{first_splits, stored_key_within};
use crate::random::Random;
use crate::scenario::Scenario;
use crate::world::World;

const REDIS_USERS: u64 = 4;
const HTTP_USERS: u64 = 2;
/// Virtual time within which users finish after all faults have ended, and in which the last checks then do.
const FINISHED_WITHIN: Duration = Duration::from_secs(120);

/// The gateways of a run, and the histories of their users.
#[derive(Debug)]
pub struct Gateways {
    world: Arc<World>,
    scenario: Scenario,
    /// The gateways that are alive.
    hosts: Mutex<Vec<Arc<Host>>>,
    databases: redis::Databases,
    buckets: buckets::Buckets,
    /// The highest timestamp that was allocated, by virtual time.
    timestamps: Mutex<BTreeMap<Duration, Timestamp>>,
    last_id: AtomicU64,
    /// Users begin nothing new.
    is_stopping: AtomicBool,
    /// Gateways are not needed any more.
    is_over: AtomicBool,
}

/// The users at work.
#[derive(Debug)]
pub struct Users {
    gateways: Arc<Gateways>,
    tasks: JoinSet<()>,
    client: Client,
}

impl Gateways {
    /// No gateway and no history yet.
    pub fn new(world: Arc<World>, scenario: Scenario) -> Arc<Self> {
        host::make_deterministic(world.options.seed);
        Arc::new(Gateways {
            world,
            scenario,
            hosts: Mutex::default(),
            databases: redis::Databases::default(),
            buckets: buckets::Buckets::default(),
            timestamps: Mutex::default(),
            last_id: AtomicU64::new(0),
            is_stopping: AtomicBool::new(false),
            is_over: AtomicBool::new(false),
        })
    }

    /// Creates the buckets and starts the users, who will work under faults for `seconds`.
    pub async fn begin(self: &Arc<Self>, client: &Client, seconds: u64) -> Users {
        let mut random = Random::new(self.world.options.seed, "users of gateways");
        let mut tasks = JoinSet::new();
        if self.scenario == scenarios::CONTENTION {
            self.fill_long_list(&mut random).await;
            self.delay_requests(Duration::from_millis(10));
            tasks.spawn(self.clone().contend("COPY jobs copy REPLACE", 0));
            tasks.spawn(self.clone().contend("RPOPLPUSH jobs jobs", 1));
            tasks.spawn(self.clone().contend("RPOPLPUSH jobs jobs", 2));
        } else {
            self.create_buckets(seconds, &mut random).await;
            self.delay_requests(random.millis(1, 5));
            (0..REDIS_USERS).for_each(|_| drop(tasks.spawn(self.clone().use_redis(random.fork()))));
            (0..HTTP_USERS).for_each(|_| drop(tasks.spawn(self.clone().use_buckets(random.fork()))));
            tasks.spawn(self.clone().recreate_buckets(random.fork()));
            tasks.spawn(self.clone().drop_spaces(client.clone(), random.fork()));
            tasks.spawn(self.clone().audit_often(client.clone(), random.fork()));
        }
        Users { gateways: self.clone(), tasks, client: client.clone() }
    }

    /// Slows the links from gateways to stores down, so that the steps of concurrent commands interleave.
    fn delay_requests(&self, delay_max: Duration) {
        self.world.weather.lock().client_links = LinkFaults::delay(delay_max / 10, delay_max);
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// A number above 0 that no other write has.
    fn next_id(&self) -> u64 {
        self.last_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// What users concentrate on at present, out of `count` topics. Races need several users on the same keys.
    fn topic(&self, count: u64, random: &mut Random) -> u64 {
        let spell = format!("topic {} of {count}", self.world.now().as_millis() / 400);
        if random.chance(750) { Random::new(self.world.options.seed, &spell).below(count) } else { random.below(count) }
    }
}

impl Users {
    /// Stops the users, reads everything once more, stops the gateways, and checks the histories.
    ///
    /// # Errors
    /// If a request is not answered in time, or a user panicked.
    pub async fn end(mut self) -> Result<(), String> {
        let gateways = &self.gateways;
        gateways.is_stopping.store(true, Ordering::Relaxed);
        let finished = async {
            while let Some(ended) = self.tasks.join_next().await {
                ended.map_err(|error| format!("a user of gateways: {error}"))?;
            }
            let mut random = gateways.world.random();
            gateways.read_databases(&mut random).await;
            if gateways.scenario != scenarios::CONTENTION {
                gateways.finish_indexes(&mut random).await;
                gateways.read_buckets(&mut random).await;
            }
            gateways.is_over.store(true, Ordering::Relaxed);
            gateways.audit_finally(&self.client).await;
            Ok::<(), String>(())
        };
        let late = |_| format!("gateways answer every request: not within {FINISHED_WITHIN:?}");
        tokio::time::timeout(FINISHED_WITHIN, finished).await.map_err(late)??;
        gateways.world.expect("Redis databases are linearizable", gateways.databases.judge());
        gateways.world.expect("buckets are linearizable", gateways.buckets.judge());
        Ok(())
    }
}

/// A pause between two requests of a user.
async fn think(random: &mut Random) {
    let pause = if random.chance(100) { random.millis(50, 400) } else { random.millis(1, 20) };
    tokio::time::sleep(pause).await;
}
