"""The Redis rows of bench/vs_etcd.sh. Servers listen on loopback. A turn is printed as `nokv bench run --json` does.

  bench_redis.py load get|lrange|lranges PORT KEYS
  bench_redis.py turn get|lrange|lranges PORT KEYS PID SECONDS
  bench_redis.py load queue PORT JOBS
  bench_redis.py turn queue PORT JOBS PID SECONDS
"""

import csv
import json
import socket
import subprocess
import sys
import time

VALUE = "v" * 64
CONNECTIONS = 50
LIST_ELEMENTS = 10_000
# Requests of the run that warms a server up, and tells how many requests fill a turn.
PROBE_REQUESTS = {"get": 48_000, "lrange": 3_000, "lranges": 3_000}
LISTS = 1_000
COMMANDS = {
    "get": ["-P", "16", "GET", "key:__rand_int__"],
    "lrange": ["LRANGE", "list", "0", "99"],
    "lranges": ["LRANGE", "list:__rand_int__", "0", "99"],
}
JOBS_AT_ONCE = 100
# Few, so that measuring adds little to a queue's history.
JOBS_OF_A_TURN = 300


class Redis:
    """One connection. A reply is returned as the flat list of its strings and numbers."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=120)
        self.replies = self.socket.makefile("rb")

    def call(self, *words: object) -> list[str]:
        parts = "".join(f"${len(str(word))}\r\n{word}\r\n" for word in words)
        self.socket.sendall(f"*{len(words)}\r\n{parts}".encode())
        return self.reply()

    def reply(self) -> list[str]:
        line = self.replies.readline().decode().rstrip()
        kind, rest = line[:1], line[1:]
        if kind == "*":
            return [word for _ in range(int(rest)) for word in self.reply()]
        if kind == "$":
            return [] if rest == "-1" else [self.replies.read(int(rest) + 2)[:-2].decode()]
        if kind in ("+", ":"):
            return [rest]
        raise SystemExit(f"the Redis server failed: {line or 'it closed the connection'}")


def cpu_seconds(pid: int) -> float:
    """By the clock that clock_getcpuclockid(3) names on Linux; /proc counts hundredths of a second only."""
    return time.clock_gettime((~pid << 3) | 2)


def pass_jobs(redis: Redis, queue: int, first: int, count: int) -> None:
    """Adds jobs to a sorted set and pops them."""
    jobs = range(first, first + count)
    redis.call("ZADD", f"queue:{queue}", *(word for job in jobs for word in (job, f"job:{job}")))
    if redis.call("ZPOPMIN", f"queue:{queue}", count)[::2] != [f"job:{job}" for job in jobs]:
        raise SystemExit(f"ZPOPMIN did not return the jobs from {first} on")


def load(workload: str, redis: Redis, size: int) -> None:
    if workload == "get":
        for first in range(0, size, 1_000):
            keys = range(first, min(first + 1_000, size))
            redis.call("MSET", *(word for key in keys for word in (f"key:{key:012}", VALUE)))
    elif workload == "lrange":
        for _ in range(LIST_ELEMENTS // 1_000):
            redis.call("LPUSH", "list", *[VALUE] * 1_000)
    elif workload == "lranges":
        for number in range(LISTS):
            redis.call("LPUSH", f"list:{number:012}", *[VALUE] * 100)
    else:
        # It is popped last, and keeps the set from being deleted with its history.
        redis.call("ZADD", f"queue:{size}", "+inf", "last")
        for first in range(0, size, JOBS_AT_ONCE):
            pass_jobs(redis, size, first, min(JOBS_AT_ONCE, size - first))


def figures(rate: float, p50_ms: float, p99_ms: float, cpu_us: float) -> dict[str, float]:
    return {"per_second": rate, "p50_us": p50_ms * 1e3, "p99_us": p99_ms * 1e3, "servers_cpu_us": cpu_us, "errors": 0}


def redis_benchmark(workload: str, port: int, keys: int, pid: int, requests: int) -> dict[str, float]:
    """redis-benchmark exits with a failure at the first error reply."""
    command, keys = COMMANDS[workload], LISTS if workload == "lranges" else keys
    flags = ["-h", "127.0.0.1", "-p", str(port), "-c", str(CONNECTIONS), "-r", str(keys), "-n", str(requests), "--csv"]
    before = cpu_seconds(pid)
    run = subprocess.run(["redis-benchmark", *flags, *command], capture_output=True, text=True, check=False)
    if run.returncode != 0:
        raise SystemExit(f"redis-benchmark failed: {run.stderr}")
    cpu_us = (cpu_seconds(pid) - before) * 1e6 / requests
    row = next(csv.DictReader(run.stdout.splitlines()))
    return figures(float(row["rps"]), float(row["p50_latency_ms"]), float(row["p99_latency_ms"]), cpu_us)


def queue_turn(redis: Redis, queue: int, pid: int, seconds: float) -> dict[str, float]:
    """One job at a time, each later than all before it."""
    first, began, before = time.time_ns() // 1_000, time.monotonic(), cpu_seconds(pid)
    took: list[float] = []
    while len(took) < JOBS_OF_A_TURN and (start := time.monotonic()) < began + seconds:
        pass_jobs(redis, queue, first + len(took), 1)
        took.append((time.monotonic() - start) * 1e3)
    cpu_us = (cpu_seconds(pid) - before) * 1e6 / len(took)
    took.sort()
    return figures(len(took) / (time.monotonic() - began), took[len(took) // 2], took[len(took) * 99 // 100], cpu_us)


def turn(workload: str, port: int, size: int, pid: int, seconds: int) -> dict[str, float]:
    if workload == "queue":
        return queue_turn(Redis(port), size, pid, seconds)
    probe = redis_benchmark(workload, port, size, pid, PROBE_REQUESTS[workload])
    return redis_benchmark(workload, port, size, pid, int(probe["per_second"] * seconds))


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["load", "get" | "lrange" | "lranges" | "queue" as name, port, size]:
            load(name, Redis(int(port)), int(size))
        case ["turn", "get" | "lrange" | "lranges" | "queue" as name, port, size, pid, seconds]:
            print(json.dumps({"targets": [turn(name, int(port), int(size), int(pid), int(seconds))]}))
        case _:
            raise SystemExit(__doc__)
