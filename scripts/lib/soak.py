"""Runs three nodes with a memory limit under mixed load with expiry, a log backup and a feed, and kills one for a time.

Exits with 0 only if no write is refused, memory and Raft log level off, the node catches up, the feed has every write,
a space's expired entries are removed, and a restore has the cluster's plain keys.
"""

from __future__ import annotations

import argparse
import base64
import hashlib
import http.client
import json
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import median
from typing import Any

NOKV = os.environ.get("NOKV_BIN", "nokv")
MIB = 1 << 20
VALUE_BYTES = 1024
# Adjacent keys that are overwritten together.
RUN_KEYS = 10
NODES = range(3)
VICTIM = 2


class Failure(Exception):
    """A command has failed, or a wait has timed out."""


def wait_until(what: str, condition: Callable[[], object], guard: Callable[[], None] = lambda: None) -> None:
    """Retries a condition that fails. A guard that fails ends the wait."""
    deadline, reason = time.monotonic() + 900, ""
    while time.monotonic() < deadline:
        guard()
        try:
            if condition():
                return
        except Failure as failure:
            reason = f": {failure}"
        time.sleep(1)
    raise Failure(f"timed out waiting for {what}{reason}")


def key(number: int) -> str:
    return f"k{number:010}"


def new_value() -> str:
    return base64.b64encode(random.randbytes(VALUE_BYTES * 3 // 4)).decode()


@dataclass
class Sample:
    second: int
    node: int
    memory_mib: int
    log_mib: int
    pressure: int
    cpu_seconds: int


def levels(name: str, sizes: list[tuple[int, int]], seconds: int) -> tuple[float, float]:
    """The level of a size, given by second, in each of the last two sixths of the load.

    The Raft log grows while regions are awake and shrinks when they hibernate, so only its minimum shows a leak.
    """
    before, last = ([size for second, size in sizes if second * 6 // seconds == sixth] for sixth in (4, 5))
    return (min(before), min(last)) if name == "log_mib" else (median(before), median(last))


def has_levelled_off(before: float, last: float) -> bool:
    return last <= max(before * 1.1, before + 16)


class Cluster:
    """Three nodes on loopback. Closing it kills them."""

    def __init__(self, directory: Path, *flags: str) -> None:
        directory.mkdir()
        self.directory, self.flags = directory, flags
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        # A port stays bound, so that no connection takes it while its node is down.
        self.sockets = [socket.socket() for _ in NODES]
        for bound in self.sockets:
            bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            bound.bind(("127.0.0.1", 0))
        self.addresses = [f"127.0.0.1:{bound.getsockname()[1]}" for bound in self.sockets]

    def start(self, node: int) -> None:
        command = [NOKV, "serve", "--workdir", str(self.directory / str(node)), "--addr", self.addresses[node]]
        command += ["--status-addr", "127.0.0.1:0", "--redis", "127.0.0.1:0", "--min-free-percent", "0", *self.flags]
        command += ["--backup-location", f"file://{self.directory.parent}/backups", "--region-min-mib", "0"]
        command += ["--join", self.addresses[0]] if node else []
        with (self.directory / f"{node}.out").open("w") as out, Path(f"{self.directory}-{node}.log").open("a") as log:
            process = self.processes[node] = subprocess.Popen(command, stdout=out, stderr=log)
        wait_until(f"node {node}", lambda: process.poll() is not None or "ready:" in self.output(node))
        self.check_running()

    def start_all(self) -> None:
        for node in NODES:
            self.start(node)
        wait_until("three replicas", lambda: len(self.run("regions")[0]["peers"]) == len(NODES) and self.is_settled())

    def check_running(self) -> None:
        for node, process in self.processes.items():
            if process.poll() is not None:
                raise Failure(f"node {node} has exited with {process.returncode}; see {self.directory}-{node}.log")

    def kill(self, node: int) -> None:
        with self.processes.pop(node) as process:
            process.kill()

    def close(self) -> None:
        for node in NODES:
            if node in self.processes:
                self.kill(node)
            self.sockets[node].close()

    def output(self, node: int) -> str:
        return (self.directory / f"{node}.out").read_text(encoding="utf-8")

    def port(self, node: int, label: str) -> int:
        return int(re.findall(label + r"127\.0\.0\.1:(\d+)", self.output(node))[0])

    def command(self, *words: str) -> list[str]:
        return [NOKV, *words, "--addr", ",".join(self.addresses), "--timeout", "120", "--json"]

    def run(self, *words: str, text: str = "") -> Any:
        ended = subprocess.run(self.command(*words), input=text, text=True, capture_output=True, check=False)
        if ended.returncode != 0:
            raise Failure(f"nokv {' '.join(words[:3])}: {(ended.stderr or ended.stdout)[-2000:]}")
        return json.loads(ended.stdout)

    def load(self, pairs: Iterable[tuple[str, str]], *flags: str) -> None:
        self.run("load", "-", *flags, text="".join(f'{{"key":"{name}","value":"{value}"}}\n' for name, value in pairs))

    def is_settled(self) -> bool:
        status = self.run("cluster", "status")
        return not status["operators"] and not any(store["pending_peers"] for store in status["stores"])

    def sample(self, second: int, node: int) -> Sample:
        with closing(http.client.HTTPConnection("127.0.0.1", self.port(node, "status on http://"), 60)) as connection:
            connection.request("GET", "/metrics")
            pressure = re.findall(r"\nnokv_memory_pressure (\d)", connection.getresponse().read().decode())[0]
        process = Path(f"/proc/{self.processes[node].pid}")
        memory_kib = int((process / "status").read_text().split("RssAnon:")[1].split()[0])
        ticks = sum(map(int, (process / "stat").read_text().rpartition(")")[2].split()[11:13]))
        log_mib = self.size_mib(node, "raft-log/*")
        return Sample(second, node, memory_kib >> 10, log_mib, int(pressure), ticks // os.sysconf("SC_CLK_TCK"))

    def size_mib(self, node: int, pattern: str) -> int:
        size = 0
        for file in (self.directory / str(node)).glob(pattern):
            with suppress(FileNotFoundError):
                size += file.stat().st_size
        return size // MIB

    def digest(self, moment: int) -> tuple[int, str]:
        """The number of keys at a timestamp, and a hash of them and their values."""
        count, digest, start = 0, hashlib.sha256(), "-"
        while start:
            page = self.run("scan", start, "--at", str(moment), "--limit", "20000")
            for pair in page["pairs"]:
                digest.update("".join(f"{field}\n" for field in pair.values()).encode())
            count, start = count + len(page["pairs"]), page["next"]
        return count, digest.hexdigest()


class Load:
    """The clients. Each method but `follow` is one second's work."""

    def __init__(self, cluster: Cluster, keys: int, rate: int) -> None:
        self.cluster, self.keys, self.rate = cluster, keys, rate
        self.stopped = threading.Event()
        self.writes = self.swept = 0
        self.resolved = [0, 0]
        # The beginnings of the values that the feed has not delivered yet, and the keys that it has seen no sweep of.
        self.undelivered: set[str] = set()
        self.unswept: set[str] = set()

    def repeat(self, work: Callable[[], None], check: Callable[[bool, str], None]) -> None:
        due = time.monotonic()
        while not self.stopped.wait(due - time.monotonic()):
            due = time.monotonic() + 1
            try:
                work()
            except Failure as failure:
                check(False, str(failure))

    def overwrite(self) -> None:
        firsts = [random.randrange(self.keys) for _ in range(0, self.rate, RUN_KEYS)]
        pairs = {key((firsts[n // RUN_KEYS] + n % RUN_KEYS) % self.keys): new_value() for n in range(self.rate)}
        self.undelivered.update(value[:16] for value in pairs.values())
        self.cluster.load(pairs.items())
        self.cluster.run("delete", key(random.randrange(self.keys)))
        self.writes += len(pairs)

    def read(self) -> None:
        """Reads enough to fill the block caches within minutes; until then, memory cannot level off."""
        self.cluster.run("scan", key(random.randrange(self.keys)), "l", "--limit", str(min(10 * self.rate, 10_000)))

    def expire(self) -> None:
        pairs = [(f"expiring{random.getrandbits(64)}", new_value()) for _ in range(1 + self.rate // 20)]
        self.cluster.load(pairs, "--space", "sessions", "--ttl", "5")
        address = ("127.0.0.1", self.cluster.port(0, "redis listening on "))
        with socket.create_connection(address, 300) as redis, redis.makefile() as replies:
            redis.sendall("".join(f"SET {name} {value} EX 5\r\n" for name, value in pairs).encode())
            for _ in pairs:
                if (reply := replies.readline()) != "+OK\n":
                    raise Failure(f"SET: {reply}")

    def follow(self, lines: Iterable[str], is_space: bool) -> None:
        for event in map(json.loads, lines):
            if event["type"] == "resolved":
                self.resolved[is_space] = event["timestamp"]
            elif event["type"] not in ("put", "delete"):
                raise Failure(f"the feed has sent {event}")
            elif not is_space:
                self.undelivered.discard((event.get("value") or "")[:16])
            elif event["type"] == "put":
                self.unswept.add(event["key"])
            else:
                self.swept += event["key"] in self.unswept
                self.unswept.discard(event["key"])
        raise Failure("the feed has ended")


class Soak:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options, self.began, self.has_failed = options, time.monotonic(), False
        self.keys: int = options.mib * MIB // VALUE_BYTES

    def say(self, text: str) -> None:
        print(f"{time.monotonic() - self.began:6.0f} s  {text}", flush=True)

    def check(self, holds: bool, text: str) -> None:
        self.has_failed |= not holds
        self.say(f"{'ok' if holds else 'FAILED'}: {text}")

    def is_logged(self, text: str) -> bool:
        return any(text.encode() in path.read_bytes() for path in self.options.workdir.glob("*.log"))

    def fill(self, cluster: Cluster) -> None:
        bounds = [key(self.keys * number // self.options.regions) for number in range(1, self.options.regions)]
        for first in range(0, len(bounds), 50):

            def split(first: int = first) -> object:
                keys, last = bounds[first : first + 50], cluster.run("regions")[-1]
                return last["start_key"] == keys[-1] or cluster.run("region", "split", str(last["id"]), *keys)

            wait_until("a split", split, cluster.check_running)
        self.say("loading")
        for first in range(0, self.keys, 32_768):
            cluster.load((key(number), new_value()) for number in range(first, min(first + 32_768, self.keys)))
        cluster.run("space", "create", "sessions")
        self.say(f"loaded {self.options.mib} MiB into {len(cluster.run('regions'))} regions")
        cluster.run("backup", "log", "start", "--flush-interval", f"{min(30, 1 + self.options.seconds // 20)}s")
        self.say(f"backed up {cluster.run('backup', 'create')['records']} records")

    def watch(self, cluster: Cluster, check_running: Callable[[], None]) -> list[Sample]:
        """Takes a sample of each node every second. The victim is killed after a fifth of the time."""
        began, down_at, samples = time.monotonic(), self.options.seconds // 5, []
        events = [(down_at, "killed", cluster.kill), (down_at + self.options.down_seconds, "started", cluster.start)]
        has_caught_up = False
        with (self.options.workdir / "samples.json").open("w") as file:
            while (second := int(time.monotonic() - began)) < self.options.seconds or events:
                check_running()
                if events and second >= events[0][0]:
                    _, verb, act = events.pop(0)
                    act(VICTIM)
                    self.say(f"{verb} node {VICTIM}")
                for node in cluster.processes:
                    samples.append(cluster.sample(second, node))
                    print(json.dumps(asdict(samples[-1])), file=file, flush=True)
                # The status fails while the cluster has a problem.
                with suppress(Failure):
                    if not events and not has_caught_up and (has_caught_up := cluster.is_settled()):
                        self.say(f"node {VICTIM} has no replica that lags")
                time.sleep(1)
        self.check(has_caught_up, f"node {VICTIM} has caught up under load")
        return samples

    def judge(self, samples: list[Sample]) -> None:
        # Clients retry, and the samples may miss a short refusal.
        refused = any(sample.pressure == 2 for sample in samples) or self.is_logged("rejecting writes")
        self.check(not refused, "no node has refused writes for memory")
        for node in NODES:
            for name in ("memory_mib", "log_mib"):
                sizes = [(it.second, getattr(it, name)) for it in samples if it.node == node]
                before, last = levels(name, sizes, self.options.seconds)
                peak = max(size for _, size in sizes)
                fits = name == "log_mib" or peak <= self.options.limit_mib
                text = f"node {node}: {name} {before:.0f}, then {last:.0f}; peak {peak}"
                self.check(fits and has_levelled_off(before, last), text)

    def serve(self, cluster: Cluster) -> int:
        """Runs the load, and returns a timestamp after it that the log backup covers."""
        load = Load(cluster, self.keys, self.options.rate)
        follow = cluster.command("changes", "--from", str(cluster.run("put", "begin", "1")["commit_ts"]))
        with (
            subprocess.Popen(follow, stdout=subprocess.PIPE, text=True) as feed,
            subprocess.Popen([*follow, "--space", "sessions"], stdout=subprocess.PIPE, text=True) as of_space,
            ThreadPoolExecutor(5) as pool,
        ):
            followers = [pool.submit(load.follow, it.stdout or [], it is of_space) for it in (feed, of_space)]
            clients = [pool.submit(load.repeat, work, self.check) for work in (load.overwrite, load.read, load.expire)]

            def check_running() -> None:
                cluster.check_running()
                for client in followers + clients:
                    if client.done():
                        client.result()

            try:
                samples = self.watch(cluster, check_running)
                load.stopped.set()
                for client in clients:
                    client.result()
                self.judge(samples)
                moment = int(cluster.run("snapshot", "create", "end")["timestamp"])
                wait_until("the feed", lambda: min(load.resolved) >= moment, check_running)
                self.check(not load.undelivered, f"the feed lacks {len(load.undelivered)} of {load.writes} overwrites")
                wait_until("the sweeps", lambda: not load.unswept, check_running)
                self.check(load.swept > 0, f"all {load.swept} expired entries are removed")
            finally:
                load.stopped.set()
                feed.kill()
                of_space.kill()
        wait_until("the node to catch up", cluster.is_settled)
        regions = len(cluster.run("region", "check", "--all")["regions"])
        self.check(regions >= self.options.regions, f"the replicas of {regions} regions are equal")
        wait_until("the log backup", lambda: cluster.run("backup", "log", "status")["checkpoint"] >= moment)
        return moment

    def run(self) -> None:
        workdir, seconds = self.options.workdir, self.options.seconds
        flags = ["--memory-limit", str(self.options.limit_mib), "--check-rate-mib", "0"]
        timers = ["--expiry-interval", str(1 + seconds // 300), "--gc-life", str(min(600, max(60, seconds // 4)))]
        with closing(Cluster(workdir / "source", *flags, *timers)) as cluster:
            cluster.start_all()
            self.fill(cluster)
            moment = self.serve(cluster)
            expected = cluster.digest(moment)
            self.say(f"at timestamp {moment}: {expected[0]} keys, SHA-256 {expected[1]}")
            self.say(f"MiB of tables: {[cluster.size_mib(node, '**/*.sst') for node in NODES]}")
        self.discard("source")
        with closing(Cluster(workdir / "restored", *flags, "--gc-life", "0")) as cluster:
            cluster.start_all()
            self.say("restoring")
            cluster.run("restore", "--to", str(moment))
            self.say("restored")
            self.check(cluster.digest(moment) == expected, f"the restore equals the cluster's {expected[0]} keys")
        self.check(not self.is_logged("rejecting writes"), "no node of either cluster has refused writes for memory")
        self.discard("restored")
        self.discard("backups")

    def discard(self, folder: str) -> None:
        """Data is kept for examination once a check has failed."""
        if not self.has_failed:
            shutil.rmtree(self.options.workdir / folder)


def main() -> int:
    parser = argparse.ArgumentParser("scripts/scenarios/soak.sh", description=__doc__)
    for flag in ("--mib", "--regions", "--seconds", "--down-seconds", "--rate", "--limit-mib"):
        parser.add_argument(flag, type=int, required=True, metavar="N")
    parser.add_argument("--workdir", type=Path, required=True)
    options = parser.parse_args()
    if options.seconds < 30 or not 0 <= options.down_seconds <= options.seconds * 0.4:
        parser.error("--seconds must be at least 30, and --down-seconds at most 40 % of it")
    if options.rate < 1 or not 0 < options.regions <= options.mib * MIB // VALUE_BYTES:
        parser.error("--rate, --mib and --regions must be positive, with at least 1 KiB for each region")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    soak = Soak(options)
    try:
        soak.run()
    except Failure as failure:
        soak.check(False, str(failure))
    return int(soak.has_failed)


if __name__ == "__main__":
    sys.exit(main())
