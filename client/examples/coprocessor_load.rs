//! A table in TinySQL's format, and measurements of a filtered `SUM` over it, for `scripts/bench/coprocessor.sh`.
//!
//! ```text
//! coprocessor_load load    --addr HOST:PORT --rows N
//! coprocessor_load measure --addr HOST:PORT --rows N --pid PID --seconds S
//! ```
//! The cluster has one node, whose process is PID. `measure` prints medians of three turns, and ends with status 1 if
//! a target is missed. Every result is checked.

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::{Parser, ValueEnum};
use nokv_client::{Client, GrpcRpc, Options, PlacementDirectory, PlacementLink, RegionDirectory as _};
use nokv_coprocessor::TYPE_DAG;
use nokv_coprocessor::testing::{
    Aggregate, Dag, Kind, Value, call, column, constant, row_key, row_value, rows, table_range,
};
use nokv_percolator::Key;
use nokv_proto::coprocessor::{KeyRange, Request};
use nokv_proto::kvrpcpb::{Context, GetRequest, ScanRequest};
use nokv_proto::tinykvpb::tiny_kv_client::TinyKvClient;
use tonic::transport::Channel;

type Fallible<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

const TURNS: usize = 3;
/// Rows of one `KvScan`: what TinySQL, client-go and `nokv-client` ask for, and what JuiceFS's dump does.
const PAGES: [u32; 2] = [256, 10_240];
/// The signature of `<` on integers.
const LESS: i32 = 100;
/// The targets: speed against `KvScan` with the clients' page, growth of the node's memory, and of the p99 of gets.
const SPEEDUP_MIN: f64 = 3.0;
const GROWTH_MIB_MAX: f64 = 16.0;
const SLOWDOWN_MAX: f64 = 2.0;

#[derive(Parser)]
struct Args {
    command: Command,
    #[arg(long)]
    addr: String,
    /// Rows of the table; also its id.
    #[arg(long)]
    rows: i64,
    #[arg(long, default_value_t = 0)]
    pid: u32,
    /// Duration of each measurement of gets.
    #[arg(long, default_value_t = 3)]
    seconds: u64,
}

#[derive(Clone, Copy, ValueEnum)]
enum Command {
    Load,
    Measure,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Fallible<ExitCode> {
    let args = Args::parse();
    let client = Client::connect_to_cluster([args.addr.clone()], Options::default());
    let is_met = match args.command {
        Command::Load => load(&client, args.rows).await.map(|()| true)?,
        Command::Measure => measure(&Table::open(&client, &args).await?, &args).await?,
    };
    Ok(if is_met { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Rows `(id, category, amount, note)` of about 60 bytes.
async fn load(client: &Client, count: i64) -> Fallible<()> {
    for first in (0..count).step_by(4_096) {
        let mut transaction = client.begin().await?;
        for id in first..count.min(first + 4_096) {
            let note = Value::Bytes(format!("{:040x}", i128::from(id) * 0x9e37_79b9_7f4a_7c15).into_bytes());
            let row = row_value(&[(1, Value::Int(id % 100)), (2, Value::Int(id)), (3, note)]);
            transaction.put(row_key(count, id), row)?;
        }
        transaction.commit().await?;
    }
    client.drain().await;
    Ok(())
}

/// The table at one timestamp, read one region after the other.
#[derive(Clone)]
struct Table {
    rows: i64,
    version: u64,
    /// `SUM(amount) WHERE category < 50`.
    expected: i64,
    regions: Vec<(Context, KeyRange)>,
    store: TinyKvClient<Channel>,
}

impl Table {
    async fn open(client: &Client, args: &Args) -> Fallible<Self> {
        let directory = PlacementDirectory::new(PlacementLink::new([args.addr.clone()]), Arc::new(GrpcRpc::default()));
        let (mut regions, mut rest) = (Vec::new(), table_range(args.rows));
        while rest.start < rest.end {
            let located = directory.region(Key::encode(&rest.start).as_encoded()).await?.ok_or("no region")?;
            let (region_id, bound) = (located.region.id, located.region.end_key);
            let end = if bound.is_empty() { rest.end.clone() } else { Key::first_from(&bound).min(rest.end.clone()) };
            let start = std::mem::replace(&mut rest.start, end.clone());
            let context = Context { region_id, region_epoch: located.region.region_epoch, ..Context::default() };
            regions.push((context, KeyRange { start: start.into(), end: end.into() }));
        }
        let (version, expected) = (client.timestamp().await?.0, (0..args.rows).filter(|id| id % 100 < 50).sum());
        Ok(Self { rows: args.rows, version, expected, regions, store: connect(&args.addr).await? })
    }

    async fn sum(&self) -> Fallible<()> {
        let dag = Dag::table_scan(self.rows, &[(1, Kind::Int), (2, Kind::Int)])
            .filter(call(LESS, vec![column(0), constant(Value::Int(50))]))
            .aggregate(vec![(Aggregate::Sum, column(1))], Vec::new());
        let (data, mut sum) = (Bytes::from(dag.encode()), 0);
        for (context, range) in self.regions.iter().cloned() {
            let (context, ranges, data, start_ts) = (Some(context), vec![range], data.clone(), self.version);
            let request = Request { context, tp: TYPE_DAG, data, ranges, start_ts, ..Request::default() };
            let response = self.store.clone().coprocessor(request).await?.into_inner();
            match rows(&response.data, 1)?.concat()[..] {
                [Value::Int(part)] => sum += part,
                _ => return Err(format!("no sum: {response:?}").into()),
            }
        }
        if sum == self.expected { Ok(()) } else { Err(format!("the sum is {sum}, not {}", self.expected).into()) }
    }

    /// Fetches every row, and does not even decode it.
    async fn fetch(&self, limit: u32) -> Fallible<()> {
        let mut count = 0;
        for (context, range) in &self.regions {
            let mut start_key = range.start.clone();
            loop {
                let (context, end_key, version) = (Some(context.clone()), range.end.clone(), self.version);
                let request = ScanRequest { context, start_key, end_key, limit, version, ..ScanRequest::default() };
                let pairs = self.store.clone().kv_scan(request).await?.into_inner().pairs;
                count += i64::try_from(pairs.len())?;
                let Some(last) = pairs.get(usize::try_from(limit)? - 1) else { break };
                start_key = [&last.key[..], &[0]].concat().into();
            }
        }
        if count == self.rows { Ok(()) } else { Err(format!("KvScan returned {count} of {} rows", self.rows).into()) }
    }

    /// The p99 of gets of scattered rows by one client, in milliseconds.
    async fn gets(&self, duration: Duration) -> Fallible<f64> {
        let (began, mut took, mut id) = (Instant::now(), Vec::new(), 0);
        while began.elapsed() < duration {
            id = (id + 7_919) % self.rows;
            let key = Bytes::from(row_key(self.rows, id));
            let context = self.regions.iter().find(|(_, range)| key < range.end).map(|(context, _)| context.clone());
            let request = GetRequest { context, key, version: self.version, ..GetRequest::default() };
            let sent = Instant::now();
            let response = self.store.clone().kv_get(request).await?.into_inner();
            took.push(sent.elapsed().as_secs_f64() * 1e3);
            if response.value.is_empty() {
                return Err(format!("row {id} is missing: {response:?}").into());
            }
        }
        Ok(quantile(took, 99))
    }

    /// The same while another connection runs one `SUM` after the other.
    async fn gets_beside_sums(&self, args: &Args) -> Fallible<f64> {
        let (other, stop) = (Self { store: connect(&args.addr).await?, ..self.clone() }, AtomicBool::new(false));
        let sums = async {
            while !stop.load(Ordering::Relaxed) {
                other.sum().await?;
            }
            Fallible::Ok(())
        };
        let gets = async {
            let p99 = self.gets(Duration::from_secs(args.seconds)).await;
            stop.store(true, Ordering::Relaxed);
            p99
        };
        Ok(tokio::try_join!(gets, sums)?.0)
    }
}

async fn connect(address: &str) -> Fallible<TinyKvClient<Channel>> {
    Ok(TinyKvClient::connect(format!("http://{address}")).await?.max_decoding_message_size(usize::MAX))
}

async fn measure(table: &Table, args: &Args) -> Fallible<bool> {
    // Fills the block cache.
    table.sum().await?;
    let growth = memory_growth_mib(args.pid, async { table.sum().await.and(table.sum().await) }).await?;
    let mut turns: [Vec<f64>; 5] = Default::default();
    for _ in 0..TURNS {
        let figures = [
            ms(table.sum()).await?,
            ms(table.fetch(PAGES[0])).await?,
            ms(table.fetch(PAGES[1])).await?,
            table.gets(Duration::from_secs(args.seconds)).await?,
            table.gets_beside_sums(args).await?,
        ];
        turns.iter_mut().zip(figures).for_each(|(turn, figure)| turn.push(figure));
    }
    let [sum, paged, bulk, alone, beside] = turns.map(|figures| quantile(figures, 50));
    let met = [paged / sum >= SPEEDUP_MIN, growth <= GROWTH_MIB_MAX, beside / alone <= SLOWDOWN_MAX];
    let [speed, memory, latency] = met.map(|is_met| if is_met { "met" } else { "MISSED" });
    println!("{} rows in {} regions, medians of {TURNS} turns", table.rows, table.regions.len());
    println!("filtered SUM               {sum:9.2} ms");
    println!("KvScan, pages of {:<9} {paged:9.2} ms  {:5.2}x  at least {SPEEDUP_MIN}x: {speed}", PAGES[0], paged / sum);
    println!("KvScan, pages of {:<9} {bulk:9.2} ms  {:5.2}x", PAGES[1], bulk / sum);
    println!("memory growth during SUMs  {growth:9.2} MiB         at most {GROWTH_MIB_MAX} MiB: {memory}");
    println!("p99 of gets                {alone:9.3} ms");
    println!("p99 of gets during SUMs    {beside:9.3} ms  {:5.2}x  at most {SLOWDOWN_MAX}x: {latency}", beside / alone);
    Ok(met.iter().all(|is_met| *is_met))
}

async fn ms(work: impl Future<Output = Fallible<()>>) -> Fallible<f64> {
    let began = Instant::now();
    work.await.map(|()| began.elapsed().as_secs_f64() * 1e3)
}

fn quantile(mut figures: Vec<f64>, percent: usize) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures.get(figures.len() * percent / 100).copied().unwrap_or(f64::NAN)
}

/// By how much the anonymous memory of a process peaks above its start during `work`, sampled each millisecond.
async fn memory_growth_mib(pid: u32, work: impl Future<Output = Fallible<()>>) -> Fallible<f64> {
    let anonymous_kib = move || -> Fallible<f64> {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).ok_or("no RssAnon")?;
        Ok(line.trim().trim_end_matches(" kB").parse()?)
    };
    let (before, stop) = (anonymous_kib()?, Arc::new(AtomicBool::new(false)));
    let stopped = stop.clone();
    let sampler = tokio::task::spawn_blocking(move || {
        let mut peak = before;
        while !stopped.load(Ordering::Relaxed) {
            peak = peak.max(anonymous_kib()?);
            std::thread::sleep(Duration::from_millis(1));
        }
        Fallible::Ok(peak)
    });
    let worked = work.await;
    stop.store(true, Ordering::Relaxed);
    worked?;
    Ok((sampler.await?? - before) / 1_024.0)
}
