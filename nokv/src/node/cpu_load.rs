//! Whether a thread of this node is saturated, and whether its machine has idle cores, according to Linux.
//! Placement splits a region for its load only if that moves work from the former to the latter.
//!
//! A thread counts as busy while it waits for a core, so the figure also shows a cgroup's quota and other processes.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use nokv_placement::schedule::CpuReport;

/// A figure is the lowest of so many intervals, so that neither a burst nor the start of a load causes a split.
const INTERVALS: usize = 5;
/// `/proc/stat` counts in hundredths of a second, which is too coarse for a shorter interval.
const INTERVAL_MIN: Duration = Duration::from_millis(500);
const CLOCK_TICK: Duration = Duration::from_millis(10);
/// Beginnings of the names of threads that serve no requests, and may be busy for long.
const BACKGROUND_THREADS: [&str; 4] = ["rocks", "nokv-backup", "backup-io", "nokv-tables"];

/// The figures of the past few seconds.
#[derive(Debug, Default)]
pub(super) struct CpuLoad {
    last: Option<(Instant, Totals)>,
    intervals: VecDeque<CpuReport>,
}

/// Times since the machine started.
#[derive(Debug)]
struct Totals {
    /// By thread id.
    busy: BTreeMap<OsString, Duration>,
    idle: Duration,
}

impl CpuLoad {
    /// Ends an interval. `None` if the files below `root` do not have the figures.
    pub(super) fn sample(&mut self, root: &Path, now: Instant) -> Option<CpuReport> {
        if self.last.as_ref().is_none_or(|(at, _)| now - *at >= INTERVAL_MIN) {
            let totals = Totals::read(root)?;
            let interval = self.last.take().map(|(at, earlier)| totals.since(&earlier, now - at));
            self.intervals.push_front(interval.unwrap_or(CpuReport::new(0, 0)));
            self.intervals.truncate(INTERVALS);
            self.last = Some((now, totals));
        }
        let lowest = |figure: fn(&CpuReport) -> u64| self.intervals.iter().map(figure).min();
        Some(CpuReport::new(lowest(|cpu| cpu.busiest_thread_percent)?, lowest(|cpu| cpu.idle_percent)?))
    }
}

impl Totals {
    fn read(root: &Path) -> Option<Self> {
        let stat = fs::read_to_string(root.join("proc/stat")).ok()?;
        let idle_and_iowait = stat.lines().next()?.split_whitespace().skip(4).take(2);
        let idle_ticks: u64 = idle_and_iowait.map(|ticks| ticks.parse::<u64>().ok()).sum::<Option<_>>()?;
        let threads = fs::read_dir(root.join("proc/self/task")).ok()?.flatten();
        let busy: BTreeMap<_, _> = threads.filter_map(|it| Some((it.file_name(), busy_time(&it.path())?))).collect();
        (!busy.is_empty()).then(|| Self { busy, idle: CLOCK_TICK.mul_f64(idle_ticks as f64) })
    }

    fn since(&self, earlier: &Self, interval: Duration) -> CpuReport {
        let percent = |time: Duration| (100.0 * time.div_duration_f64(interval)).round() as u64;
        let busy = self.busy.iter().filter_map(|(thread, busy)| busy.checked_sub(*earlier.busy.get(thread)?));
        CpuReport::new(percent(busy.max().unwrap_or_default()), percent(self.idle.saturating_sub(earlier.idle)))
    }
}

/// Time for which a thread has run or waited for a core; `None` for a background thread, or one that has ended.
fn busy_time(thread: &Path) -> Option<Duration> {
    let name = fs::read_to_string(thread.join("comm")).ok()?;
    if BACKGROUND_THREADS.iter().any(|background| name.starts_with(background)) {
        return None;
    }
    let times = fs::read_to_string(thread.join("schedstat")).ok()?;
    times.split_whitespace().take(2).map(|nanos| nanos.parse().ok().map(Duration::from_nanos)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Describes a machine by its idle time, and by its threads' names, times on a core and times waiting for one.
    fn describe(root: &Path, idle_ms: u64, threads: &[(&str, u64, u64)]) {
        for (id, (name, run_ms, wait_ms)) in threads.iter().enumerate() {
            let thread = root.join(format!("proc/self/task/{id}"));
            fs::create_dir_all(&thread).unwrap();
            fs::write(thread.join("comm"), format!("{name}\n")).unwrap();
            fs::write(thread.join("schedstat"), format!("{run_ms}000000 {wait_ms}000000 7\n")).unwrap();
        }
        fs::write(root.join("proc/stat"), format!("cpu  9 9 9 {0} {0} 9 9 9 0 0\ncpu0 1 1\n", idle_ms / 20)).unwrap();
    }

    #[test]
    fn a_load_counts_once_it_has_lasted_and_idle_time_ends_at_once() {
        let (root, start, mut load) = (tempfile::tempdir().unwrap(), Instant::now(), CpuLoad::default());
        let mut totals = [0; 3];
        let seconds = [[1_800, 10, 0]; 6].into_iter().chain([[200, 300, 500]; 5]);
        let reports = seconds.zip(0..).map(|(times, second)| {
            totals = [0, 1, 2].map(|at| totals[at] + times[at]);
            let [idle, run, wait] = totals;
            describe(root.path(), idle, &[("raft-0", run, wait), ("nokv", run, 0), ("rocksdb:low", second * 1_000, 0)]);
            let cpu = load.sample(root.path(), start + Duration::from_secs(second)).unwrap();
            (cpu.busiest_thread_percent, cpu.idle_percent)
        });
        let expected = [[(0, 0); 5].as_slice(), &[(1, 180)], &[(1, 20); 4], &[(80, 20)]].concat();
        assert_eq!(reports.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_system_without_the_figures_reports_none() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(CpuLoad::default().sample(root.path(), Instant::now()), None);
        describe(root.path(), 100, &[("nokv", 1, 1)]);
        fs::remove_file(root.path().join("proc/self/task/0/schedstat")).unwrap();
        assert_eq!(CpuLoad::default().sample(root.path(), Instant::now()), None);
    }
}
