"""Measures one phase of bench/endurance.sh, and appends its figures to FOLDER/phases.jsonl.

  bench_endurance.py FOLDER SYSTEM PID,… PROGRAM tikv|etcd ADDRESS RECORDS insert|mixed|cold-read SECONDS WINDOW

The servers' data is in FOLDER/data. The inserts ignore SECONDS, and end with the last record.

go-ycsb's periodic summaries are cumulative, so this uses its raw measurement: a line for each operation, which it keeps
in memory and writes when it ends.
"""

import json
import math
import os
import signal
import subprocess
import sys
import time
from array import array
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain, pairwise
from pathlib import Path
from typing import TextIO

from bench_redis import cpu_seconds
from bench_report import Figures
from bench_ycsb import LOAD_SECONDS_MAX, START_SECONDS_MAX, connection, mix, properties, running, skip_to

WORKLOADS = {"mixed": "a", "cold-read": "c"}
HEADER = "operation,timestamp_us,latency_us\n"
# go-ycsb exits ten seconds after a signal, even if it has not written all its lines. So a timed phase with more
# operations than this takes several runs of go-ycsb. The pauses between them are not measured.
RUN_OPERATIONS_MAX = 10_000_000
SLOWEST_SECONDS = 10
INSERTS_PER_SECOND_MIN = 100
# The TiKV driver counts a read or an update of a missing record as a success.
STORED_SHARE_MIN = 0.99
MILLION = 1_000_000


def p99(latencies: Iterable[int]) -> int | None:
    counts = Counter(latencies)
    above = counts.total() // 100
    for latency in sorted(counts, reverse=True):
        above -= counts[latency]
        if above < 0:
            return latency
    return None


class Timeline:
    """The latencies of a phase's successful operations, by the second in which they ended, and its errors."""

    def __init__(self) -> None:
        self.latencies: defaultdict[int, array[int]] = defaultdict(lambda: array("I"))
        self.errors: Counter[str] = Counter()
        self.length_us = 0

    def add(self, lines: Iterable[str], begin_us: int, end_us: int) -> None:
        """Appends a run of go-ycsb. It lists a success twice, by its kind and as TOTAL, and a failure as KIND_ERROR.
        What ends after end_us is left out: go-ycsb lists the operations that it cancels as failures."""
        rest = iter(lines)
        if next(rest, "") != HEADER:
            raise SystemExit("go-ycsb wrote no raw measurements")
        for line in rest:
            kind, start, latency = line.split(",")
            if (kind != "TOTAL" and not kind.endswith("_ERROR")) or (ended := int(start) + int(latency)) >= end_us:
                continue
            if kind == "TOTAL":
                self.latencies[(self.length_us + max(ended - begin_us, 0)) // MILLION].append(int(latency))
            else:
                self.errors[kind.removesuffix("_ERROR").lower()] += 1
        self.length_us += end_us - begin_us

    def span(self, first: int, end: float) -> Figures:
        seconds = [self.latencies[second] for second in range(first, math.ceil(end))]
        count = sum(map(len, seconds))
        return {"operations": count, "per_second": count / (end - first), "p99_us": p99(chain(*seconds))}

    def windows(self, width: int) -> list[Figures]:
        """A rest of less than half a window joins the last one."""
        length = self.length_us / MILLION
        starts = range(0, max(round(length / width), 1) * width, width)
        bounds = pairwise([*starts, length])
        return [{"start": first, "end": end, **self.span(int(first), end)} for first, end in bounds]

    def slowest_per_second(self) -> float | None:
        """The lowest rate of any ten consecutive seconds."""
        counts = [len(self.latencies[second]) for second in range(self.length_us // MILLION)]
        sums = [sum(counts[end - SLOWEST_SECONDS : end]) for end in range(SLOWEST_SECONDS, len(counts) + 1)]
        return min(sums) / SLOWEST_SECONDS if sums else None

    def figures(self, width: int) -> Figures:
        whole, slowest = self.span(0, self.length_us / MILLION), self.slowest_per_second()
        if not whole["operations"]:
            raise SystemExit(f"no operation of go-ycsb succeeded, and {self.errors.total()} failed")
        return {
            **whole,
            "seconds": self.length_us / MILLION,
            "slowest_share": None if slowest is None else slowest / whole["per_second"],
            "errors": self.errors.total(),
            "errors_by_kind": dict(self.errors),
            "windows": self.windows(width),
        }


@dataclass
class Servers:
    pids: list[int]
    data: Path

    def fields(self, file: str, name: str) -> list[int]:
        """A number from /proc/PID/FILE for each server. Fails if one has exited."""
        try:
            texts = [Path(f"/proc/{pid}/{file}").read_text(encoding="utf-8") for pid in self.pids]
            return [int(text.split(f"\n{name}:")[1].split()[0]) for text in texts]
        except (FileNotFoundError, ProcessLookupError, IndexError):
            raise SystemExit("a server has exited") from None

    def check_running(self) -> None:
        """go-ycsb would wait for a dead cluster forever. A zombie has no VmRSS."""
        self.fields("status", "VmRSS")

    def peak_memory_bytes(self) -> int:
        return max(self.fields("status", "VmHWM")) * 1024

    def costs(self, driver: int) -> dict[str, float]:
        return {
            "written_bytes": sum(self.fields("io", "write_bytes")),
            "read_bytes": sum(self.fields("io", "read_bytes")),
            "servers_cpu_seconds": sum(map(cpu_seconds, self.pids)),
            "driver_cpu_seconds": cpu_seconds(driver),
        }

    def files(self) -> Iterator[Path]:
        """Compactions may delete any of them before it is used."""
        return (Path(folder, name) for folder, _, names in os.walk(self.data) for name in names)

    def disk_bytes(self) -> int:
        blocks = 0
        for path in self.files():
            with suppress(FileNotFoundError):
                blocks += path.stat().st_blocks
        return blocks * 512

    def evict(self) -> None:
        """Drops their files from the page cache. Unlike drop_caches, this needs no root and spares other programs."""
        for path in self.files():
            with suppress(FileNotFoundError), path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def logged(lines: Iterable[str], log: TextIO) -> Iterator[str]:
    for line in lines:
        log.write(line)
        yield line


def now_us() -> int:
    """By the clock of go-ycsb's timestamps."""
    return time.time_ns() // 1_000


class Phase:
    def __init__(self, name: str, servers: Servers, log: TextIO) -> None:
        self.name, self.servers, self.log = name, servers, log
        self.timeline = Timeline()
        self.costs: defaultdict[str, float] = defaultdict(float)

    def run(self, command: list[str], seconds: float) -> None:
        """Runs go-ycsb until it ends, or for so many seconds. Its start and its output are not measured."""
        raw = self.servers.data / "operations.csv"
        flags = properties({"measurementtype": "raw", "measurement.output_file": raw, "silence": "false"})
        process = running([*command, *flags], math.ceil(seconds) + 2 * START_SECONDS_MAX, subprocess.STDOUT)
        with ThreadPoolExecutor(1) as reader, process as (driver, output):
            lines = logged(output, self.log)
            skip_to("*****", lines)
            begin_us, before = now_us(), self.servers.costs(driver.pid)
            deadline_us = begin_us + round(seconds * MILLION)
            finished = reader.submit(skip_to, "Run finished", lines)
            while not finished.done() and now_us() < deadline_us:
                self.servers.check_running()
                if self.name == "cold-read":
                    self.servers.evict()
                wait([finished], min((deadline_us - now_us()) / MILLION, 1))
            end_us, after = now_us(), self.servers.costs(driver.pid)
            if not finished.done():
                driver.terminate()
            finished.result()
            self.log.writelines(output)
            if driver.wait() != 0:
                raise SystemExit("go-ycsb failed before it had written its measurements")
        for name, value in after.items():
            self.costs[name] += value - before[name]
        with raw.open(encoding="ascii") as operations:
            self.timeline.add(operations, begin_us, end_us)
        raw.unlink()

    def measure(self, program: str, target: list[str], records: int, seconds: int) -> None:
        if self.name == "insert":
            command = [program, "load", *target, *properties({"recordcount": records})]
            self.run(command, LOAD_SECONDS_MAX + records / INSERTS_PER_SECOND_MIN)
            return
        flags = mix(WORKLOADS[self.name], records) + properties({"operationcount": RUN_OPERATIONS_MAX})
        while (left_us := seconds * MILLION - self.timeline.length_us) > 0:
            self.run([program, "run", *target, *flags], left_us / MILLION)

    def figures(self, width: int) -> Figures:
        """Peak memory is that of the largest server since its start, with mapped files."""
        figures = self.timeline.figures(width)
        return {
            "phase": self.name,
            "servers_cpu_us": self.costs["servers_cpu_seconds"] * MILLION / figures["operations"],
            "driver_cpu_us": self.costs["driver_cpu_seconds"] * MILLION / figures["operations"],
            "written_bytes": round(self.costs["written_bytes"]),
            "read_bytes": round(self.costs["read_bytes"]),
            "disk_bytes": self.servers.disk_bytes(),
            "peak_memory_bytes": self.servers.peak_memory_bytes(),
            **figures,
        }


def main(arguments: list[str]) -> None:
    if len(arguments) != 10 or arguments[7] not in ("insert", *WORKLOADS):
        raise SystemExit(__doc__)
    folder, system, pids, program, driver, address, records, name, seconds, width = arguments
    servers = Servers([int(pid) for pid in pids.split(",")], Path(folder, "data"))
    with Path(folder, "logs", f"{system}-{name}.log").open("w", encoding="utf-8") as log:
        phase = Phase(name, servers, log)
        phase.measure(program, connection(driver, address), int(records), int(seconds))
    figures = {"system": system, **phase.figures(int(width))}
    with Path(folder, "phases.jsonl").open("a", encoding="utf-8") as phases:
        phases.write(json.dumps(figures) + "\n")
    print("{phase}: {per_second:,.0f}/s for {seconds:.0f} s, p99 {p99_us:,} µs, {errors} errors".format(**figures))
    if name == "insert" and figures["operations"] < STORED_SHARE_MIN * int(records):
        raise SystemExit(f"go-ycsb stored only {figures['operations']} of {records} records")


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    main(sys.argv[1:])
