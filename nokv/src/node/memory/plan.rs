//! The memory flags of `nokv serve`, and each pool's share of `--memory-limit`.
//! RocksDB grows with the limit. Queues only shrink with it: a longer queue makes nothing faster.

use std::path::Path;

use clap::Args;
use nokv_server::response_memory::ResponseMemory;

use super::available::available_bytes;
use crate::node::NodeOptions;

const MIB: usize = 1 << 20;
/// Below this, the largest request does not fit beside the caches.
const LIMIT_MIB_MIN: usize = 256;
const BLOCK_CACHE_PERCENT: usize = 40;
/// Without a limit, the block cache gets this fraction of the machine's memory, so that three nodes fit on a machine.
const UNLIMITED_CACHE_DIVISOR: u64 = 8;
const WRITE_BUFFERS_PERCENT: usize = 15;
const RESPONSES_PERCENT: usize = 10;
/// Of each queue, and of each pool of the gateway.
const QUEUE_PERCENT: usize = 5;
/// A queue holds at least the largest request.
const QUEUE_BYTES_MIN: usize = 16 * MIB;
/// 64 TiB. A larger number is one of bytes, as Kubernetes gives a limit.
const LIMIT_MIB_MAX: u32 = 64 << 20;

/// The value of `--memory-limit`.
#[derive(Clone, Copy, Debug)]
enum Limit {
    Auto,
    Mib(u32),
}

/// The flags that size a node's memory.
#[derive(Clone, Debug, Args)]
pub(in crate::node) struct MemoryArgs {
    /// Memory limit of the node in MiB (at least 256), or "auto" for the physical memory or the cgroup's limit. Sizes
    /// the caches and queues; near the limit, writes and large scans get server_is_busy [default: none]
    #[arg(long, value_name = "auto|MIB", value_parser = parse_limit)]
    memory_limit: Option<Limit>,
    /// Size of the RocksDB block cache in MiB; accounts for most of a store's memory [default: 40% of --memory-limit,
    /// else 1/8 of the machine's memory and at least 256]
    #[arg(long, value_name = "MIB")]
    block_cache_mib: Option<u32>,
    /// Size of a RocksDB write buffer in MiB; each column family has up to four, which grow once it holds 16 GiB
    /// [default: 1/80 of --memory-limit and at most 64, else 16]
    #[arg(long, value_name = "MIB")]
    write_buffer_mib: Option<u32>,
    /// Memory for responses that are being built or sent, in MiB; reads wait when it is exhausted [default: 10% of
    /// --memory-limit, else 256]
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(1..))]
    response_memory_mib: Option<u32>,
    /// Maximum size of one scan response to a TiKV or TinyKV client, in MiB. One response at a time may exceed
    /// --response-memory-mib [default: 10% of --memory-limit, else twice --response-memory-mib]
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(1..=2_046))]
    response_max_mib: Option<u32>,
}

fn parse_limit(text: &str) -> Result<Limit, String> {
    if text == "auto" {
        return Ok(Limit::Auto);
    }
    let mib =
        nokv_placement::quantity::Quantity::Mib.parse(text).map_err(|what| format!("expected \"auto\" or {what}"))?;
    let mib = u32::try_from(mib).ok().filter(|mib| *mib <= LIMIT_MIB_MAX);
    mib.map(Limit::Mib).ok_or_else(|| "expected at most 64TiB; a bare number is in MiB, so append B to bytes".into())
}

fn mib(count: u32) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX).saturating_mul(MIB)
}

fn share(limit: usize, percent: usize) -> usize {
    limit / 100 * percent
}

/// The most that one queue may hold under this limit.
pub(super) fn queue_bytes(limit: usize) -> usize {
    share(limit, QUEUE_PERCENT).max(QUEUE_BYTES_MIN)
}

impl MemoryArgs {
    /// Sizes the pools of `options`.
    ///
    /// # Errors
    /// The limit is unknown or too small, or the other flags do not fit into it.
    pub(in crate::node) fn apply(&self, options: &mut NodeOptions) -> Result<(), String> {
        self.apply_on(Path::new("/"), options)
    }

    /// The same on the machine whose `/proc` and `/sys` are under `root`.
    fn apply_on(&self, root: &Path, options: &mut NodeOptions) -> Result<(), String> {
        let limit = self.limit(root)?;
        let of_limit = |percent| limit.map(|limit| share(limit, percent));
        let rocks = &mut options.rocks;
        if let Some(total) = of_limit(WRITE_BUFFERS_PERCENT) {
            rocks.write_buffers_total_bytes = total;
            rocks.write_buffer_bytes = (total / 12).min(64 * MIB);
        }
        rocks.write_buffer_bytes = self.write_buffer_mib.map_or(rocks.write_buffer_bytes, mib);
        let cache = self.block_cache_mib.map(mib).or(of_limit(BLOCK_CACHE_PERCENT));
        let of_machine = available_bytes(root).map_or(0, |bytes| bytes / UNLIMITED_CACHE_DIVISOR);
        let of_machine = mib(u32::try_from(of_machine >> 20).unwrap_or(0));
        rocks.block_cache_bytes = cache.unwrap_or(rocks.block_cache_bytes.max(of_machine));
        let responses = self.response_memory_mib.map(mib).or(of_limit(RESPONSES_PERCENT)).unwrap_or(256 * MIB);
        let response_max = self.response_max_mib.map(mib).or(of_limit(RESPONSES_PERCENT));
        let response_max = response_max.unwrap_or(responses.saturating_mul(2));
        options.response_memory = ResponseMemory::with_response_max(responses, response_max);
        options.executor.answer_bytes_max = response_max;

        let Some(limit) = limit else { return Ok(()) };
        let pools = rocks.block_cache_bytes.saturating_add(rocks.write_buffers_total_bytes).saturating_add(responses);
        if pools > limit {
            return Err(format!(
                "the block cache, write buffers and responses need {} MiB, which exceeds --memory-limit ({} MiB); \
                 lower or omit --block-cache-mib and --response-memory-mib",
                pools / MIB,
                limit / MIB
            ));
        }
        shrink_queues(options, limit);
        Ok(())
    }

    /// The limit in bytes, on the machine whose `/proc` and `/sys` are under `root`.
    pub(in crate::node) fn limit(&self, root: &Path) -> Result<Option<usize>, String> {
        let bytes = match self.memory_limit {
            None => return Ok(None),
            Some(Limit::Mib(count)) => mib(count),
            Some(Limit::Auto) => available_bytes(root)
                .and_then(|bytes| usize::try_from(bytes).ok())
                .ok_or("--memory-limit auto cannot read /proc/meminfo; specify the limit in MiB")?,
        };
        if bytes < LIMIT_MIB_MIN * MIB {
            return Err(format!("--memory-limit is {} MiB, but a node needs at least {LIMIT_MIB_MIN}", bytes / MIB));
        }
        Ok(Some(bytes))
    }
}

fn shrink_queues(options: &mut NodeOptions, limit: usize) {
    let (queue, raft) = (queue_bytes(limit), &mut options.raft);
    options.executor.write_bytes_max = options.executor.write_bytes_max.min(queue);
    options.grpc.queue_bytes_max = options.grpc.queue_bytes_max.min(queue);
    raft.uncommitted_bytes_max = raft.uncommitted_bytes_max.min(queue as u64);
    raft.apply_backlog_bytes_max = raft.apply_backlog_bytes_max.min(queue);
    // This one is per region; all together keep 1/64 of the limit.
    raft.cache_bytes_max = raft.cache_bytes_max.min(limit / 1_024);
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use nokv_transport::StoreId;

    use super::super::available::tests::machine;
    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[command(flatten)]
        memory: MemoryArgs,
    }

    fn parse(flags: &str) -> Result<MemoryArgs, String> {
        let words = ["serve"].into_iter().chain(flags.split_whitespace());
        Flags::try_parse_from(words).map(|flags| flags.memory).map_err(|error| error.to_string())
    }

    /// In MiB: block cache, all write buffers, one write buffer, one response, pending writes.
    fn sizes(flags: &str) -> Result<[usize; 5], String> {
        sizes_on(1, flags)
    }

    fn sizes_on(machine_gib: u64, flags: &str) -> Result<[usize; 5], String> {
        let mut options = NodeOptions::new(StoreId(1), "", "");
        let meminfo = format!("MemTotal: {} kB\n", machine_gib << 20);
        parse(flags)?.apply_on(machine(&[("proc/meminfo", &meminfo)]).path(), &mut options)?;
        let NodeOptions { rocks, executor, .. } = options;
        let (all, one) = (rocks.write_buffers_total_bytes, rocks.write_buffer_bytes);
        Ok([rocks.block_cache_bytes, all, one, executor.answer_bytes_max, executor.write_bytes_max].map(|it| it / MIB))
    }

    #[test]
    fn pools_follow_the_limit_unless_a_flag_sets_them() {
        assert_eq!(sizes(""), Ok([256, 192, 16, 512, 256]));
        assert_eq!(sizes("--response-memory-mib 8 --block-cache-mib 0"), Ok([0, 192, 16, 16, 256]));
        assert_eq!(sizes("--memory-limit 256"), Ok([102, 38, 3, 25, 16]));
        assert_eq!(sizes("--memory-limit 512"), Ok([204, 76, 6, 51, 25]));
        assert_eq!(sizes("--memory-limit 16384"), Ok([6_553, 2_457, 64, 1_638, 256]));
        assert_eq!(sizes("--memory-limit 512 --block-cache-mib 9 --write-buffer-mib 2"), Ok([9, 76, 2, 51, 25]));
    }

    #[test]
    fn without_flags_the_block_cache_follows_the_machine() {
        let cache = |gib, flags| sizes_on(gib, flags).unwrap()[0];
        assert_eq!([2, 8, 256].map(|gib| cache(gib, "")), [256, 1_024, 32_768]);
        assert_eq!([cache(256, "--memory-limit 512"), cache(256, "--block-cache-mib 9")], [204, 9]);
    }

    #[test]
    fn a_limit_that_cannot_be_kept_is_refused() {
        for (flags, words) in [
            ("--memory-limit 255", "at least 256"),
            ("--memory-limit 1G", "as in 1GiB"),
            ("--memory-limit 512 --block-cache-mib 400", "exceeds --memory-limit (512 MiB)"),
        ] {
            assert!(sizes(flags).unwrap_err().contains(words), "{flags}");
        }
    }

    #[test]
    fn auto_asks_the_machine() {
        let auto = parse("--memory-limit auto").unwrap();
        assert_eq!(auto.limit(machine(&[("proc/meminfo", "MemTotal: 1048576 kB\n")]).path()), Ok(Some(1 << 30)));
        assert!(auto.limit(machine(&[]).path()).unwrap_err().contains("specify the limit"));
    }
}
