//! One target, or two in turns: each is loaded once, then measured alone, again and again, so that other load on the
//! machine falls on both.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::args::RunArgs;
use crate::drive::{self, Stretch};
use crate::error::{BenchError, Result};
use crate::keys;
use crate::process::{Processors, Usage, load_average};
use crate::recorder::Record;
use crate::report;
use crate::target::{self, Target};
use crate::workload::Workload;

/// One measured turn of one target.
#[derive(Debug)]
pub struct Turn {
    /// Clients at once.
    pub clients: u64,
    /// Its record.
    pub record: Record,
    /// Duration of the measurement, the last operation's end included.
    pub length: Duration,
    /// Usage of this process meanwhile.
    pub client: Usage,
    /// Usage of the target's servers meanwhile.
    pub servers: Usage,
    /// The machine's one-minute load before the warm-up.
    pub load_average: f64,
    /// Processors' time that the machine's host gave to others meanwhile, in per cent.
    pub steal_percent: f64,
}

impl Turn {
    /// Operations a second.
    pub fn rate(&self) -> f64 {
        self.record.operations() as f64 / self.length.as_secs_f64()
    }
}

/// A target with its turns.
pub struct Measured {
    /// As on the command line.
    pub name: String,
    /// Its workload.
    pub workload: Workload,
    /// Turn by turn, for one number of clients after the other.
    pub turns: Vec<Turn>,
    pids: Vec<u32>,
    target: Arc<dyn Target>,
}

impl Measured {
    async fn connect(name: &str, workload: Workload, pids: &[u32], args: &RunArgs) -> Result<Self> {
        let mut target = target::connect(name, args.connections, args.tls_of(name))?;
        if let Some(reason) = target.refuses(workload) {
            return Err(BenchError::Setting(reason));
        }
        let failed = |reason: String| BenchError::Target { target: name.to_owned(), reason };
        if let Some(regions @ 2..) = args.regions {
            let split = target.split(keys::region_starts(regions, args.keys, args.key_bytes), workload.is_raw());
            split.await.map_err(|reason| failed(format!("failed to split the regions: {reason}")))?;
        }
        if !args.no_load {
            drive::load(target.as_ref(), name, args, workload.is_raw()).await?;
        }
        target.loaded(workload).await.map_err(failed)?;
        let (name, pids) = (name.to_owned(), pids.to_vec());
        Ok(Self { name, workload, pids, turns: Vec::new(), target: Arc::from(target) })
    }

    async fn turn(&mut self, args: &Arc<RunArgs>, clients: u64, number: u64) {
        let load_average = load_average();
        let length = Duration::from_secs(args.warmup_seconds);
        let warmup = Stretch { workload: self.workload, clients, length, number: 2 * number };
        drive::run(&self.target, args, warmup).await;
        let (client, servers, processors) = (Usage::of_self(), Usage::of(&self.pids), Processors::now());
        let started = Instant::now();
        let length = Duration::from_secs(args.seconds);
        let record = drive::run(&self.target, args, Stretch { length, number: 2 * number + 1, ..warmup }).await;
        let (length, client) = (started.elapsed(), Usage::of_self().since(client));
        let steal_percent = Processors::now().steal_percent_since(processors);
        let servers = Usage::once_idle(&self.pids).await.since(servers);
        self.turns.push(Turn { clients, record, length, client, servers, load_average, steal_percent });
    }

    /// The turns with so many clients.
    pub fn turns_with(&self, clients: u64) -> impl Iterator<Item = &Turn> {
        self.turns.iter().filter(move |turn| turn.clients == clients)
    }

    /// Of the turns with so many clients, the one with the median rate.
    pub fn median(&self, clients: u64) -> Option<&Turn> {
        let mut turns: Vec<&Turn> = self.turns_with(clients).collect();
        turns.sort_by(|a, b| a.rate().total_cmp(&b.rate()));
        turns.get(turns.len() / 2).copied()
    }
}

/// The order of a turn. It alternates, since a target meets the background work of the one before it.
fn in_order<T>(targets: &mut [T], turn: u64) -> Vec<&mut T> {
    if turn.is_multiple_of(2) { targets.iter_mut().collect() } else { targets.iter_mut().rev().collect() }
}

/// Runs the turns and returns the figures as text.
///
/// # Errors
/// If a setting does not fit, a target cannot be reached or loaded, or the page cannot be written.
pub async fn run(args: RunArgs) -> Result<String> {
    let counts = [args.turns as u64, args.seconds, args.keys];
    if args.clients.iter().chain(&counts).any(|count| *count == 0) {
        return Err(BenchError::Setting("clients, turns, seconds and keys must be at least 1".to_owned()));
    }
    if args.regions > Some(args.keys) {
        return Err(BenchError::Setting("--regions must not exceed --keys".to_owned()));
    }
    let args = Arc::new(args);
    let mut measured = vec![Measured::connect(&args.target, args.workload, &args.pids, &args).await?];
    if let Some(other) = &args.vs {
        let workload = args.vs_workload.unwrap_or(args.workload);
        measured.push(Measured::connect(other, workload, &args.vs_pids, &args).await?);
    }
    let mut number = 0;
    for clients in &args.clients {
        for _ in 0..args.turns {
            for target in in_order(&mut measured, number) {
                target.turn(&args, *clients, number).await;
            }
            number += 1;
        }
    }
    report::render(&args, &measured)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_take_turns_in_going_first() {
        let order = |turn| in_order(&mut ['a', 'b'], turn).into_iter().map(|name| *name).collect::<String>();
        assert_eq!([0, 1, 2].map(order), ["ab", "ba", "ab"]);
    }
}
