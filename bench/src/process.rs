//! Cost of servers, and load of the machine: CPU time and bytes written to disk of given processes, load and steal,
//! from Linux' `/proc`. Elsewhere, and for processes of other users, the figures are absent.

use std::time::Duration;

/// CPU and disk of some processes, up to now.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Usage {
    /// User and system time.
    pub cpu: Duration,
    /// Bytes handed to the disk.
    pub written_bytes: u64,
}

/// Clock ticks a second in `/proc/PID/stat`: fixed at 100 in Linux' user interface.
const TICKS_PER_SECOND: u64 = 100;
/// Processes are idle if they use less than a quarter of a core for this long. Those with other clients may never be.
const IDLE_LOOK: Duration = Duration::from_millis(300);
const IDLE_LOOKS_MAX: usize = 30;

impl Usage {
    /// Of this process.
    pub fn of_self() -> Usage {
        Usage::of(&[std::process::id()])
    }

    /// Of the processes together; unreadable figures count as zero.
    pub fn of(pids: &[u32]) -> Usage {
        pids.iter().fold(Usage::default(), |sum, pid| Usage {
            cpu: sum.cpu + cpu(*pid).unwrap_or_default(),
            written_bytes: sum.written_bytes + written(*pid).unwrap_or_default(),
        })
    }

    /// The same once they are idle, so that the flushes and compactions of earlier writes are included.
    pub(crate) async fn once_idle(pids: &[u32]) -> Usage {
        let mut usage = Usage::of(pids);
        for _ in (0..IDLE_LOOKS_MAX).take_while(|_| !pids.is_empty()) {
            tokio::time::sleep(IDLE_LOOK).await;
            let before = std::mem::replace(&mut usage, Usage::of(pids));
            if usage.since(before).cpu < IDLE_LOOK / 4 {
                break;
            }
        }
        usage
    }

    /// Usage since `earlier`.
    pub fn since(self, earlier: Usage) -> Usage {
        Usage {
            cpu: self.cpu.saturating_sub(earlier.cpu),
            written_bytes: self.written_bytes.saturating_sub(earlier.written_bytes),
        }
    }
}

/// Fields 14 and 15 of `stat`, counted behind the command's name, which may hold anything but `)` last.
fn cpu(pid: u32) -> Option<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let ticks = fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?;
    Some(Duration::from_millis(ticks * 1_000 / TICKS_PER_SECOND))
}

fn written(pid: u32) -> Option<u64> {
    let io = std::fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    io.lines().find_map(|line| line.strip_prefix("write_bytes: "))?.trim().parse().ok()
}

/// The machine's one-minute load, or 0 where it cannot be read.
pub fn load_average() -> f64 {
    let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split_whitespace().next().and_then(|first| first.parse().ok()).unwrap_or(0.0)
}

/// Time of all processors together, in clock ticks since the machine started.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Processors {
    all: u64,
    stolen: u64,
}

impl Processors {
    /// Up to now; nothing where it cannot be read.
    pub fn now() -> Processors {
        Processors::of_stat(&std::fs::read_to_string("/proc/stat").unwrap_or_default())
    }

    /// The first line: user, nice, system, idle, iowait, irq, softirq, steal; two that follow are within user and nice.
    fn of_stat(stat: &str) -> Processors {
        let line = stat.lines().next().unwrap_or_default();
        let ticks: Vec<u64> = line.split_whitespace().skip(1).take(8).filter_map(|field| field.parse().ok()).collect();
        Processors { all: ticks.iter().sum(), stolen: ticks.get(7).copied().unwrap_or(0) }
    }

    /// The part of the time since `earlier` in which a virtual machine's processors had work and its host ran others,
    /// in per cent.
    pub fn steal_percent_since(self, earlier: Processors) -> f64 {
        let all = self.all.saturating_sub(earlier.all).max(1);
        100.0 * self.stolen.saturating_sub(earlier.stolen) as f64 / all as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steal_is_the_eighth_of_the_processors_times() {
        let earlier = Processors::of_stat("cpu  100 0 50 800 10 0 5 35 7 0\ncpu0 1 2 3 4 5 6 7 8 9 10\n");
        let later = Processors::of_stat("cpu  150 0 60 810 10 0 5 65 9 0\n");
        assert_eq!(earlier, Processors { all: 1_000, stolen: 35 });
        assert!((later.steal_percent_since(earlier) - 30.0).abs() < f64::EPSILON);
        assert_eq!(Processors::of_stat("").steal_percent_since(Processors::default()), 0.0);
    }
}
