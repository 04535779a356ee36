"""The go-ycsb rows of bench/vs_etcd.sh. A turn is printed as `nokv bench run --json` does.

  bench_ycsb.py load PROGRAM tikv|etcd ADDRESS RECORDS
  bench_ycsb.py turn PROGRAM tikv|etcd ADDRESS RECORDS insert|a|c PID,… WARMUP_SECONDS SECONDS
"""

import json
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from bench_redis import cpu_seconds

THREADS = 64
# The shares of reads, updates and inserts. Keys are uniform, as in go-ycsb's own files for A and C.
WORKLOADS = {"insert": (0, 0, 1), "a": (0.5, 0.5, 0), "c": (1, 0, 0)}
LOAD_SECONDS_MAX = 3_600
START_SECONDS_MAX = 60


def properties(values: dict[str, object]) -> list[str]:
    return [word for name, value in values.items() for word in ("-p", f"{name}={value}")]


def connection(driver: str, address: str) -> list[str]:
    """Without debug.pprof, go-ycsb would listen on a fixed port of every interface. Without writeallfields, its etcd
    driver would replace a record by one field, while its TiKV driver writes all ten."""
    target = {"tikv.pd": address, "tikv.type": "txn"} if driver == "tikv" else {"etcd.endpoints": address}
    common = {"threadcount": THREADS, "outputstyle": "json", "debug.pprof": "127.0.0.1:0", "writeallfields": "true"}
    return [driver, *properties({**target, **common})]


@contextmanager
def running(
    command: list[str], seconds_max: int, stderr: int | None = None
) -> Iterator[tuple[subprocess.Popen[str], Iterable[str]]]:
    """A program and its lines. It is killed at the end of the block or of the time."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=stderr, text=True, errors="replace") as process:
        timer = threading.Timer(seconds_max, process.kill)
        try:
            timer.start()
            yield process, process.stdout or []
        finally:
            timer.cancel()
            process.kill()


def skip_to(beginning: str, lines: Iterable[str]) -> str:
    line = ""
    for line in lines:
        if line.startswith(beginning):
            return line
    raise SystemExit(f"go-ycsb ended without a result; its last line: {line.strip()}")


def next_summary(lines: Iterable[str]) -> dict[str, float]:
    """TOTAL has the operations that succeeded. Failures show only as rows of their own, not in the exit code."""
    rows = {row["Operation"]: row for row in json.loads(skip_to('[{"', lines))}
    errors = sum(int(row["Count"]) for name, row in rows.items() if name.endswith("_ERROR"))
    if "TOTAL" not in rows:
        raise SystemExit(f"all {errors} operations of go-ycsb failed")
    fields = {"operations": "Count", "per_second": "OPS", "p50_us": "50th(us)", "p99_us": "99th(us)"}
    return {**{ours: float(rows["TOTAL"][theirs]) for ours, theirs in fields.items()}, "errors": errors}


def load(program: str, target: list[str], records: int) -> None:
    """All records must be there: the TiKV driver counts a read or an update of a missing one as a success."""
    with running([program, "load", *target, *properties({"recordcount": records})], LOAD_SECONDS_MAX) as (_, lines):
        skip_to("Run finished", lines)
        if (stored := next_summary(lines)["operations"]) != records:
            raise SystemExit(f"go-ycsb stored only {stored:.0f} of {records} records")


def mix(workload: str, records: int) -> list[str]:
    """Inserts are numbered from recordcount on, so the clock gives each turn new keys."""
    shares = dict(zip(("readproportion", "updateproportion", "insertproportion"), WORKLOADS[workload], strict=True))
    return properties({**shares, "recordcount": time.time_ns() // 1_000 if workload == "insert" else records})


def turn(program: str, flags: list[str], pids: list[int], warmup: int, seconds: int) -> dict[str, float]:
    """go-ycsb has no time limit, so a turn ends at its first periodic summary."""
    timing = ["--interval", str(seconds), *properties({"warmuptime": warmup, "operationcount": 10**12})]
    with running([program, "run", *flags, *timing], START_SECONDS_MAX + warmup + seconds) as (_, lines):
        skip_to("*****", lines)
        time.sleep(warmup)
        before = sum(map(cpu_seconds, pids))
        figures = next_summary(lines)
        return {**figures, "servers_cpu_us": (sum(map(cpu_seconds, pids)) - before) * 1e6 / figures["operations"]}


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    match sys.argv[1:]:
        case ["load", path, "tikv" | "etcd" as kind, where, size]:
            load(path, connection(kind, where), int(size))
        case ["turn", path, "tikv" | "etcd" as kind, where, size, name, servers, warm, length] if name in WORKLOADS:
            words, ids = connection(kind, where) + mix(name, int(size)), [int(pid) for pid in servers.split(",")]
            print(json.dumps({"targets": [turn(path, words, ids, int(warm), int(length))]}))
        case _:
            raise SystemExit(__doc__)
