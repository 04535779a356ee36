//! The command line: seeds, scenario, duration and number of threads. Each run has one thread to itself; several
//! threads only run several seeds at a time.

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;
use parking_lot::Mutex;

use crate::mutations;
use crate::operator::{self, Tally};
use crate::run::{Report, RunOptions, run};
use crate::scenario::{QUIET, Scenario};
use crate::trace::Sink;

/// Run deterministic simulations of a NoKV cluster, each on one thread from one seed.
#[derive(Debug, Parser)]
#[command(name = "nokv-sim", version)]
struct Args {
    /// Run this seed only.
    #[arg(long)]
    seed: Option<u64>,
    /// Range of seeds to run, from A (inclusive) to B (exclusive).
    #[arg(long, value_name = "A..B", value_parser = range, default_value = "0..200", conflicts_with = "seed")]
    seeds: (u64, u64),
    /// Scenario to run; by default, the seeds cycle through all scenarios.
    #[arg(long)]
    scenario: Option<String>,
    /// Cycle through the scenarios whose names have this prefix.
    #[arg(long, value_name = "PREFIX", conflicts_with = "scenario")]
    scenarios: Option<String>,
    /// Duration of the fault injection phase, in virtual seconds.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Number of seeds to run in parallel.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Print the trace.
    #[arg(long)]
    trace: bool,
    /// Continue after a failure.
    #[arg(long)]
    keep_going: bool,
    /// Print one line per seed, and another with the coverage marks that it hit.
    #[arg(long)]
    verbose: bool,
    /// List the scenarios and exit.
    #[arg(long)]
    list: bool,
    /// Measure the speed of three idle nodes and exit.
    #[arg(long)]
    speed: bool,
    /// Enable each planted bug in turn, print the number of seeds needed to detect it, and exit.
    #[arg(long)]
    mutations: bool,
    /// With --mutations, run only those whose names contain this text, or whose place it is.
    #[arg(long, requires = "mutations")]
    only: Option<String>,
}

fn range(text: &str) -> Result<(u64, u64), String> {
    let bad = || format!("invalid range {text}: expected A..B with A less than B");
    let (first, end) = text.split_once("..").ok_or_else(bad)?;
    let (first, end) = (first.parse().map_err(|_| bad())?, end.parse().map_err(|_| bad())?);
    if first < end { Ok((first, end)) } else { Err(bad()) }
}

/// Runs the command.
pub fn main() -> ExitCode {
    let args = Args::parse();
    if args.list {
        Scenario::all().for_each(|scenario| println!("{}", scenario.name));
        return ExitCode::SUCCESS;
    }
    if args.speed {
        return speed(args.seconds.max(1_000));
    }
    if args.mutations {
        return mutations::print_table(args.only.as_deref(), args.seconds);
    }
    let asked = args.scenario.as_ref().or(args.scenarios.as_ref());
    let is_asked = |name: &str| match &args.scenarios {
        Some(prefix) => name.starts_with(prefix.as_str()),
        None => args.scenario.as_deref() == Some(name),
    };
    let scenarios: Vec<Scenario> = Scenario::all().filter(|scenario| is_asked(scenario.name)).collect();
    if let Some(name) = asked.filter(|_| scenarios.is_empty()) {
        eprintln!("scenario {name} not found; see --list");
        return ExitCode::from(2);
    }
    let (first, end) = args.seed.map_or(args.seeds, |seed| (seed, seed.saturating_add(1)));
    let totals = run_all(&args, &scenarios, first, end).into_inner();
    println!("{}{totals}", totals.commands);
    let missing = totals.commands.missing();
    if scenarios == [operator::OPERATOR] && totals.runs >= operator::SEEDS_FOR_ALL && !missing.is_empty() {
        println!("VIOLATION every command succeeds and is refused: never {missing:?}");
        return ExitCode::FAILURE;
    }
    if totals.failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs the seeds in `scenarios`, or if there are none, in those that seeds have by themselves.
fn run_all(args: &Args, scenarios: &[Scenario], first: u64, end: u64) -> Mutex<Totals> {
    let totals = Mutex::new(Totals::new());
    let (next, stop) = (AtomicU64::new(first), AtomicBool::new(false));
    std::thread::scope(|scope| {
        for _ in 0..args.jobs.max(1) {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end {
                        return;
                    }
                    let options = RunOptions {
                        seed,
                        scenario: match scenarios {
                            [] => Scenario::of_seed(seed),
                            some => Scenario::of(some, seed),
                        },
                        seconds: args.seconds,
                        sink: if args.trace { Sink::Print } else { Sink::Hash },
                    };
                    let (report, commands) = match options.scenario.has_operator() {
                        true => operator::run(&options),
                        false => (run(&options), Tally::default()),
                    };
                    totals.lock().commands.add(&commands);
                    let failed = report.violation.is_some();
                    if failed || args.verbose || args.seed.is_some() {
                        println!("{report}");
                    }
                    let marks = Vec::from_iter(nokv_engine::coverage::take());
                    if args.verbose && !marks.is_empty() {
                        println!("marks of seed {seed} {}: {}", report.scenario, marks.join(" "));
                    }
                    totals.lock().add(&report);
                    stop.fetch_or(failed && !args.keep_going, Ordering::Relaxed);
                }
            });
        }
    });
    totals
}

/// Sums over many runs.
#[derive(Debug)]
struct Totals {
    begin: Instant,
    runs: u64,
    failures: u64,
    virtual_time: Duration,
    operations: [u64; 3],
    faults: [u64; 3],
    changes: [u64; 4],
    commands: Tally,
}

impl Totals {
    fn new() -> Self {
        let (operations, faults, changes) = ([0; 3], [0; 3], [0; 4]);
        let (virtual_time, commands) = (Duration::ZERO, Tally::default());
        Totals { begin: Instant::now(), runs: 0, failures: 0, virtual_time, operations, faults, changes, commands }
    }

    fn add(&mut self, report: &Report) {
        self.runs += 1;
        self.failures += u64::from(report.violation.is_some());
        self.virtual_time += report.virtual_time;
        self.operations.iter_mut().zip(report.operations).for_each(|(sum, more)| *sum += more);
        self.faults.iter_mut().zip(report.faults).for_each(|(sum, more)| *sum += more);
        self.changes.iter_mut().zip(report.changes).for_each(|(sum, more)| *sum += more);
    }
}

impl std::fmt::Display for Totals {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let seconds = self.begin.elapsed().as_secs_f64();
        let [operations, refused, unknown] = self.operations;
        let [kills, disks, others] = self.faults;
        let [snapshots, merges, regions, steps] = self.changes;
        write!(
            f,
            "{} seeds, {} failed, in {seconds:.1} s ({:.0} a minute): {:.2} virtual hours, {operations} operations \
             ({refused} refused, {unknown} unknown), {kills} kills, {disks} disk failures, {others} other faults, \
             {snapshots} snapshots, {merges} merges, {regions} regions, {steps} operator steps",
            self.runs,
            self.failures,
            self.runs as f64 * 60.0 / seconds,
            self.virtual_time.as_secs_f64() / 3_600.0
        )
    }
}

fn speed(seconds: u64) -> ExitCode {
    let begin = Instant::now();
    let report = run(&RunOptions { seed: 1, scenario: QUIET, seconds, sink: Sink::Hash });
    let real = begin.elapsed().as_secs_f64();
    println!(
        "{} stores, {} regions, quiet: {:.0} virtual seconds in {real:.2} s, {:.0} times real time",
        QUIET.stores,
        QUIET.regions,
        report.virtual_time.as_secs_f64(),
        report.virtual_time.as_secs_f64() / real
    );
    if report.violation.is_none() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
