"""Measures backup, restore and the change feed on three local nodes, and exits with 1 if a goal is missed."""

from __future__ import annotations

import argparse
import base64
import http.client
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median
from typing import Any

NOKV = os.environ.get("NOKV_BIN", "nokv")
UNLIMITED = ("--backup-rate-limit", "0")

Samples = defaultdict[str, list[float]]


@dataclass
class Cluster:
    """Three running nodes, of which the first serves HTTP."""

    addresses: list[str] = field(default_factory=list)
    pids: list[int] = field(default_factory=list)
    http: str = ""

    def command(self, *words: str) -> list[str]:
        return [NOKV, *words, "--addr", ",".join(self.addresses), "--timeout", "120", "--json"]

    def run(self, *words: str) -> Any:
        return json.loads(subprocess.run(self.command(*words), check=True, stdout=subprocess.PIPE).stdout)

    def is_replicated(self) -> bool:
        listed = subprocess.run(self.command("regions"), check=False, stdout=subprocess.PIPE)
        return listed.returncode == 0 and all(len(region["peers"]) == 3 for region in json.loads(listed.stdout))

    def memory_mib(self) -> list[float]:
        """The anonymous resident memory of each node, which leaves out the kernel's page cache."""
        statuses = (Path(f"/proc/{pid}/status").read_text(encoding="utf-8") for pid in self.pids)
        return [int(status.split("RssAnon:")[1].split()[0]) / 1024 for status in statuses]

    def is_idle(self) -> bool:
        """True if the nodes together use less than a fifth of a core for a second."""

        def cpu_seconds() -> float:
            stats = (Path(f"/proc/{pid}/stat").read_text(encoding="utf-8").rsplit(")")[-1] for pid in self.pids)
            return sum(int(ticks) for stat in stats for ticks in stat.split()[11:13]) / os.sysconf("SC_CLK_TCK")

        before = cpu_seconds()
        time.sleep(1)
        return cpu_seconds() - before < 0.2


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 300
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"timed out waiting for {what}")
        time.sleep(0.1)


@contextmanager
def process(command: list[str], **options: Any) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen(command, text=True, **options) as child:
        try:
            yield child
        finally:
            child.kill()


@contextmanager
def cluster(directory: Path, addresses: list[str], *flags: str) -> Iterator[Cluster]:
    """Starts the nodes in `directory`, at the `addresses` of an earlier start or on free ports."""
    directory.mkdir(exist_ok=True)
    nodes = Cluster()
    outputs: list[Path] = []

    def find(pattern: str, output: Path) -> str:
        wait_until(f"{output} to report readiness", lambda: "ready:" in output.read_text(encoding="utf-8"))
        return str(re.findall(pattern, output.read_text(encoding="utf-8"))[0])

    with ExitStack() as stack:
        for number, address in enumerate(addresses or ["127.0.0.1:0"] * 3):
            first = addresses[0] if addresses else number and find(r"gRPC on (\S+:\d+)", outputs[0])
            command = [NOKV, "serve", "--workdir", str(directory / str(number)), "--addr", address, *flags]
            command += ["--status-addr", "off", "--min-free-percent", "0", "--block-cache-mib", "64"]
            command += ["--backup-location", f"file://{directory.parent}/backups"]
            command += ["--join", str(first)] if number else ["--http", "127.0.0.1:0"]
            outputs.append(directory / f"{number}.out")
            with outputs[-1].open("w") as out, (directory / f"{number}.log").open("a") as log:
                nodes.pids.append(stack.enter_context(process(command, stdout=out, stderr=log)).pid)
        nodes.addresses = [find(r"gRPC on (\S+:\d+)", output) for output in outputs]
        nodes.http = find(r"http listening on (\S+)", outputs[0])
        wait_until("three replicas", nodes.is_replicated)
        yield nodes


@contextmanager
def repeated(work: Callable[[], object], pause_seconds: float) -> Iterator[None]:
    """Repeats `work` on another thread. If it fails, so does the measurement."""
    stop, finished = threading.Event(), threading.Event()

    def repeat() -> None:
        work()
        while not stop.wait(pause_seconds):
            work()
        finished.set()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
    if not finished.is_set():
        sys.exit("the background work failed")


@contextmanager
def measured(samples: Samples, name: str, nodes: Cluster) -> Iterator[None]:
    """Records the duration of the block, and the largest growth of a node's memory in it."""
    before, growth = nodes.memory_mib(), [0.0]
    began = time.monotonic()
    with repeated(lambda: growth.extend(a - b for a, b in zip(nodes.memory_mib(), before, strict=True)), 0.05):
        yield
    samples[f"{name} s"].append(time.monotonic() - began)
    samples[f"{name} extra MiB"].append(max(growth))
    print(f"{name}: {samples[f'{name} s'][-1]:.1f} s, {max(growth):.0f} MiB", file=sys.stderr)


def write_data(path: Path, keys: int, value_bytes: int) -> None:
    with path.open("wb") as file:
        for key in range(keys):
            value = base64.b64encode(os.urandom(value_bytes * 3 // 4))
            file.write(b'{"key":"data/%09d","value":"%s"}\n' % (key, value))


def load(nodes: Cluster, path: Path, keys: int) -> None:
    connection = http.client.HTTPConnection(nodes.http, blocksize=1 << 20)
    with path.open("rb") as file:
        connection.request("POST", "/load", file, {"Content-Type": "application/x-ndjson"})
    answer = json.load(connection.getresponse())
    if answer.get("pairs") != keys:
        sys.exit(f"the load failed: {answer}")


def measure_latency(samples: Samples, nodes: Cluster, turns: int) -> None:
    """Reads and writes at a fixed rate, alternately without and during backups."""
    command = [NOKV, "bench", "run", "--target", f"nokv:{nodes.addresses[0]}", "--workload", "ycsb-a", "--json"]
    command += ["--keys", "10000", "--rate", "1000", "--clients", "32", "--warmup-seconds", "1", "--seconds"]

    def p99_ms(*arguments: str) -> float:
        output = subprocess.run([*command, *arguments], check=True, stdout=subprocess.PIPE, text=True).stdout
        return int(re.findall(r'"p99_us": *(\d+)', output)[0]) / 1000

    backups: list[int] = []
    p99_ms("3")
    for _ in range(turns):
        wait_until("compactions to end", nodes.is_idle)
        os.sync()
        samples["p99 ms without a backup"].append(p99_ms("8", "--no-load"))
        with repeated(lambda: backups.append(nodes.run("backup", "create")["id"]), 0):
            samples["p99 ms during a backup"].append(p99_ms("8", "--no-load"))
        while backups:
            nodes.run("backup", "delete", str(backups.pop()))


def measure_feed(samples: Samples, nodes: Cluster) -> None:
    """The time from sending a write to its event, and to a resolved timestamp that covers it."""
    connection, writes = http.client.HTTPConnection(nodes.http), 200

    def write() -> None:
        connection.request("PUT", "/kv/feed", str(time.monotonic()))
        connection.getresponse().read()

    unresolved: list[tuple[int, float]] = []
    with process(nodes.command("changes", "--prefix", "feed"), stdout=subprocess.PIPE) as feed:
        assert feed.stdout
        feed.stdout.readline()
        with repeated(write, 0.03):
            while len(samples["resolved ms"]) < writes:
                event, now = json.loads(feed.stdout.readline()), time.monotonic()
                if event["type"] == "put":
                    samples["change ms"].append((now - float(event["value"])) * 1000)
                    unresolved.append((event["timestamp"], float(event["value"])))
                elif event["type"] == "resolved":
                    resolved = event["timestamp"]
                    samples["resolved ms"] += [(now - sent) * 1000 for ts, sent in unresolved if ts <= resolved]
                    unresolved = [(ts, sent) for ts, sent in unresolved if ts > resolved]


def measure_size(samples: Samples, directory: Path, mib: int, arguments: argparse.Namespace) -> None:
    keys, source, data = (mib << 20) // arguments.value_bytes, directory / "source", directory / "data.ndjson"
    write_data(data, keys, arguments.value_bytes)
    for turn in range(arguments.turns):
        with cluster(source, [], *UNLIMITED) as nodes:
            with measured(samples, f"{mib} MiB: load", nodes):
                load(nodes, data, keys)
            with measured(samples, f"{mib} MiB: backup", nodes):
                nodes.run("backup", "create")
        if mib == min(arguments.mib) and turn == 0:
            with cluster(source, nodes.addresses) as nodes:
                measure_latency(samples, nodes, arguments.turns)
                measure_feed(samples, nodes)
        shutil.rmtree(source)
        with cluster(source, []) as nodes, measured(samples, f"{mib} MiB: restore", nodes):
            if (restored := nodes.run("restore"))["records"] < keys:
                sys.exit(f"the restore is incomplete: {restored}")
        shutil.rmtree(source)
        shutil.rmtree(directory / "backups")


def report(samples: Samples, sizes: list[int]) -> bool:
    """Prints medians and goals. True if all are met."""
    figure = {name: median(values) for name, values in samples.items()}
    for name, values in samples.items():
        print(f"{name:34} {figure[name]:9.1f}  ({min(values):.1f} to {max(values):.1f})")
    small, large = sizes[0], sizes[-1]
    goals = [
        ("p99 during a backup / without", figure["p99 ms during a backup"] / figure["p99 ms without a backup"], 1.2),
        ("change ms", figure["change ms"], 50),
        ("resolved ms", figure["resolved ms"], 2000),
    ]
    for work in ("backup", "restore"):
        per_byte = (figure[f"{large} MiB: {work} s"] / large) / (figure[f"{small} MiB: {work} s"] / small)
        goals.append((f"{work}: time per byte, {large} / {small}", per_byte, 1.5))
        goals.append((f"{work}: extra MiB", max(figure[f"{mib} MiB: {work} extra MiB"] for mib in sizes), 256))
    for mib in sizes:
        ratio = figure[f"{mib} MiB: restore s"] / figure[f"{mib} MiB: load s"]
        goals.append((f"{mib} MiB: restore / load", ratio, 1 / 3))
    print()
    for name, value, limit in goals:
        print(f"{name:34} {value:9.2f}  at most {limit:<6.4g} {'met' if value <= limit else 'MISSED'}")
    return all(value <= limit for _, value, limit in goals)


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/bench/backup.sh", description=__doc__)
    parser.add_argument("--mib", type=int, nargs="+", default=[200, 2048], help="data sizes (default: 200 2048)")
    parser.add_argument("--value-bytes", type=int, default=256, help="size of a value (default: 256)")
    parser.add_argument("--turns", type=int, default=3, help="turns, of which the median counts (default: 3)")
    parser.add_argument("--dir", help="parent of the working directory, which needs 8 times the largest size")
    arguments = parser.parse_args()
    samples: Samples = defaultdict(list)
    sizes = sorted(arguments.mib)
    with tempfile.TemporaryDirectory(dir=arguments.dir) as directory:
        for mib in sizes:
            measure_size(samples, Path(directory).resolve(), mib, arguments)
    return 0 if report(samples, sizes) else 1


if __name__ == "__main__":
    sys.exit(main())
