//! A client: the production client on simulated links, and a task that uses it. It may die at any moment: its
//! locks and requests stay, and another takes its place.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nokv_client::{Client, Options, ReadFrom};
use tokio::task::JoinHandle;

use super::episodes::Program;
use super::go::GoClient;
use super::{TikvClient, Workloads, think};
use crate::random::Random;
use crate::world::{ClientLink, NodesDirectory, OracleLink, World};

/// A client of `world`, and its links.
pub fn connect(world: &Arc<World>, number: u64, random: &mut Random) -> (Client, Arc<ClientLink>) {
    let link = ClientLink::new(world, number);
    (client_on(world, number, link.clone(), random), link)
}

/// A client with random options on `link`.
pub(super) fn client_on(world: &Arc<World>, number: u64, link: Arc<ClientLink>, random: &mut Random) -> Client {
    let options = Options {
        deadline: Duration::from_secs(random.between(4, 10)),
        request_timeout: random.millis(300, 1_500),
        lock_ttl_base: Duration::from_secs(random.between(1, 6)),
        scan_page_rows: u32::try_from(random.between(2, 40)).unwrap_or(10),
        batch_keys_max: random.index(8) + 1,
        concurrency: random.index(8) + 1,
        one_phase_commit: random.chance(700),
        async_commit: random.chance(700),
        seed: random.number(),
        ..Options::default()
    };
    let read_from = match options.seed % 4 {
        0 => ReadFrom::Leader,
        1 => ReadFrom::Replicas,
        _ => ReadFrom::ResolvedTs,
    };
    let options = Options { read_from, ..options };
    Client::new(link, OracleLink::new(world, number), NodesDirectory::new(world), options)
}

/// A client at work.
#[derive(Debug)]
pub struct Actor {
    /// Its number.
    pub number: u64,
    link: Arc<ClientLink>,
    task: JoinHandle<()>,
}

impl Actor {
    /// Sets a client to work until the workloads stop.
    pub fn begin(workloads: &Arc<Workloads>, number: u64, mut random: Random) -> Self {
        let (client, link) = connect(&workloads.world, number, &mut random);
        if let Some(gateways) = &workloads.gateways {
            let task = tokio::spawn(gateways.host(number, (client, link.clone()), &mut random));
            return Actor { number, link, task };
        }
        if workloads.scenario.isolation().is_some() && random.chance(700) {
            link.allow_pushes();
        }
        let workloads = workloads.clone();
        let other = Arc::new(TikvClient::new(&workloads.world, link.clone(), number));
        let go = workloads.scenario.has_go_clients().then(|| GoClient::new(workloads.clone(), other.clone()));
        let program = Program::new(&workloads, number, (client.clone(), link.clone()));
        let own_link = link.clone();
        let task = tokio::spawn(async move {
            while !workloads.stopping.load(Ordering::Relaxed) {
                if workloads.scenario.isolation().is_some() {
                    workloads.operate_isolated(&client, &other, &mut random).await;
                } else if workloads.scenario.has_coprocessor() {
                    workloads.operate_on_table(&client, &own_link, &mut random).await;
                } else if workloads.scenario.has_hot_keys() {
                    workloads.operate_on_hot_keys(&client, &mut random).await;
                } else if !workloads.only_reads() && random.chance(200) {
                    workloads.operate_in_episode(&program, &mut random).await;
                } else if let Some(go) = go.as_ref().filter(|_| random.chance(900)) {
                    workloads.operate_beside_go(&client, go, &mut random).await;
                } else if random.chance(100) {
                    workloads.operate_as_others(&client, &other, &mut random).await;
                } else {
                    workloads.operate(&client, number, &mut random).await;
                }
                think(&mut random).await;
            }
            client.drain().await;
        });
        Actor { number, link, task }
    }

    /// Stops it for a while.
    pub fn stand_still(&self, lasts: Duration) {
        self.link.stand_still(lasts);
    }

    /// Kills it.
    pub fn die(self) {
        self.link.die();
        self.task.abort();
    }

    /// Waits until it has ended its last operation.
    ///
    /// # Errors
    /// If it panicked.
    pub async fn ended(self) -> Result<(), String> {
        self.task.await.map_err(|error| format!("client {}: {error}", self.number))
    }
}
