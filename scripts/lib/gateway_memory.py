"""The client of scripts/scenarios/gateway_memory.sh: runs one case against a node, and watches that node's memory.

Usage: gateway_memory.py CASE PID FILE_WITH_THE_NODE'S_OUTPUT BOUND_MIB | --list
"""

import collections
import contextlib
import http.client
import json
import os
import re
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

MIB = 1 << 20
SERVED = "served"
OVER_BUDGET = "needs more than 128 MiB"
SCRIPT_TOO_LARGE = "needed more than 64 MiB"
# On a busy machine, a script may reach its time limit first.
SCRIPT_TOO_SLOW = ("ran for more than", "did not respond")
# Seconds within which a request of a case is answered, and one of the other client.
REQUEST_TIMEOUT = 90
OTHER_TIMEOUT = 15
PORTS: dict[str, int] = {}

Word = str | bytes | int


class Failure(Exception):
    """A request was neither served nor refused as expected."""


def encode(*words: Word) -> bytes:
    strings = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(strings) + b"".join(b"$%d\r\n%s\r\n" % (len(string), string) for string in strings)


class Redis:
    """A connection that discards the values of replies."""

    def __init__(self, timeout: float = REQUEST_TIMEOUT) -> None:
        self.socket = socket.create_connection(("127.0.0.1", PORTS["redis"]), timeout)
        self.file = self.socket.makefile("rb")

    def close(self) -> None:
        self.file.close()
        self.socket.close()

    def reply(self) -> str:
        """SERVED, or the first error in the next reply."""
        line = self.file.readline()
        if not line:
            raise Failure("the connection was closed without a reply")
        if line.startswith(b"-"):
            return line[1:].decode().strip()
        if line.startswith(b"$") and (length := int(line[1:])) >= 0 and len(self.file.read(length + 2)) < length + 2:
            raise Failure("the connection was closed within a reply")
        return self.replies(int(line[1:])) if line.startswith(b"*") else SERVED

    def replies(self, count: int) -> str:
        errors = [reply for reply in (self.reply() for _ in range(count)) if reply != SERVED]
        return errors[0] if errors else SERVED

    def ask(self, *words: Word) -> str:
        self.socket.sendall(encode(*words))
        return self.reply()

    def pipeline(self, commands: list[bytes]) -> str:
        self.socket.sendall(b"".join(commands))
        return self.replies(len(commands))

    def prepare(self, *words: Word) -> None:
        if (reply := self.ask(*words)) != SERVED:
            raise Failure(f"{words[0]!r}: {reply}")


def request(method: str, path: str, body: bytes = b"") -> tuple[int, bytes]:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", PORTS["http"], timeout=REQUEST_TIMEOUT)) as client:
        client.request(method, path, body, {"Content-Type": "application/json"})
        response = client.getresponse()
        return response.status, response.read(MIB)


def post(path: str, body: object) -> str:
    status, text = request("POST", path, json.dumps(body).encode())
    return SERVED if status == 200 else f"{status} {json.loads(text)['detail']}"


def put(key: str, size: int) -> None:
    if (status := request("PUT", f"/kv/{key}", b"x" * size)[0]) != 204:
        raise Failure(f"PUT {key}: {status}")


def expect(what: str, outcomes: str | Iterable[str], *allowed: str) -> None:
    """Prints the outcomes; each must contain one of the allowed texts."""
    counts = collections.Counter([outcomes] if isinstance(outcomes, str) else outcomes)
    for outcome, count in counts.items():
        print(f"  {what}: {f'{count} times ' if counts.total() > 1 else ''}{outcome[:150]}", flush=True)
        if not any(text in outcome for text in allowed):
            raise Failure(f"expected {' or '.join(allowed)}")


def together(count: int, send: Callable[[int], str]) -> list[str]:
    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(send, range(count)))


def many_arguments() -> None:
    redis = Redis()
    expect("EVAL with 8,000 keys", redis.ask("EVAL", "return #KEYS", 8_000, *range(8_000)), SERVED)
    call = "return redis.call('RPUSH', 'list', unpack(ARGV))"
    expect("redis.call with 7,996 strings", redis.ask("EVAL", call, 0, *range(7_994)), SERVED, "too many arguments")
    unpack = "return struct.unpack(('c1'):rep(9000), ('x'):rep(9000))"
    expect("struct.unpack of 9,000 strings", redis.ask("EVAL", unpack, 0), SERVED, "too many")


def random_members() -> None:
    redis = Redis()
    folders = ["/home/ci/work/repo/src/main/java/org/example".rsplit("/", depth)[0] for depth in range(9)]
    redis.prepare("SADD", "paths", *folders, *(f"{folders[0]}/File{number}.java" for number in range(1_100)))
    for command in ("SRANDMEMBER", "SPOP"):
        expect(f"{command} of 20 nested paths", redis.ask(command, "paths", 20), SERVED)


def repeated_key() -> None:
    redis = Redis()
    redis.prepare("SET", "large", b"x" * MIB)
    expect("MGET of 1 MiB, 2,000 times", redis.ask("MGET", *["large"] * 2_000), SERVED)
    put("large", MIB)
    expect("/txn that gets it 1,000 times", post("/txn", {"then": [{"get": {"key": "large"}}] * 1_000}), "413 ")
    expect("/get of it 1,000 times", post("/get", {"keys": ["large"] * 1_000}), "413 ")


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(tag: int, value: int | bytes) -> bytes:
    """A field of a protobuf message."""
    if isinstance(value, int):
        return varint(tag << 3) + varint(value)
    return varint(tag << 3 | 2) + varint(len(value)) + value


def locked_values() -> None:
    put("large", MIB)
    now = int(json.loads(request("POST", "/timestamp")[1])["version"])
    # The first region of a new cluster: its id, epoch and peer.
    context = field(1, 1) + field(2, field(1, 1) + field(2, 1)) + field(3, field(1, 1) + field(2, 1))
    mutations = field(2, field(1, 5) + field(2, b"large")) * 2_000
    lock = field(1, context) + mutations + field(3, b"large") + field(4, now) + field(6, now) + field(10, 1)
    url = f"http://127.0.0.1:{PORTS['gRPC']}/tikvpb.Tikv/KvPessimisticLock"
    options = ["--silent", "--noproxy", "*", "--http2-prior-knowledge", "--max-time", str(REQUEST_TIMEOUT)]
    options += ["-H", "content-type: application/grpc", "--data-binary", "@-", "-D", "-", "-o", os.devnull]
    frame = b"\0" + len(lock).to_bytes(4, "big") + lock
    headers = subprocess.run(["curl", *options, url], input=frame, capture_output=True, check=False).stdout.decode()
    status = " ".join(re.findall(r"grpc-(?:status|message): (.*)\r", headers)).replace("%20", " ")
    expect("KvPessimisticLock that returns 1 MiB 2,000 times", status or "no status", "request less data")


def scripts() -> None:
    redis = Redis()
    repeated = "local s, t = ('x'):rep(1e6), {} for i = 1, 2000 do t[i] = s end "
    for what, script in (
        ("a table that contains itself", "local t = {} t[1] = t t[2] = t return t"),
        ("a reply of a repeated string", repeated + "return t"),
        ("cmsgpack.pack of it", repeated + "return #cmsgpack.pack(t)"),
        ("cjson.encode of it", repeated + "return #cjson.encode(t)"),
    ):
        expect(what, redis.ask("EVAL", script, 0), SCRIPT_TOO_LARGE, *SCRIPT_TOO_SLOW)
    large = "local s, t = ('x'):rep(1e3):rep(1e3), {} for i = 1, 50 do t[i] = s .. i end "
    large += "local began = os.clock() while os.clock() - began < 0.5 do redis.call('GET', 'none') end"
    outcomes = together(32, lambda _: Redis().ask("EVAL", large, 0))
    expect("32 scripts of 50 MB at once", outcomes, SERVED, "TRYAGAIN", *SCRIPT_TOO_SLOW)
    replies = [encode("EVAL", "return ('x'):rep(1e3):rep(1e4)", 0)] * 110
    expect("110 pipelined replies of 10 MB", redis.pipeline(replies), SERVED)


def large_requests() -> None:
    string = encode(b"x" * (32 * MIB))[4:]

    def send(_: int) -> str:
        with contextlib.closing(Redis()) as redis:
            # The reply is sent before the connection is closed.
            with contextlib.suppress(ConnectionError):
                redis.socket.sendall(b"*41\r\n$6\r\nEXISTS\r\n")
                for _ in range(40):
                    redis.socket.sendall(string)
            return redis.reply()

    expect("6 commands of 1,280 MiB at once", together(6, send), "exceeds the limit", "TRYAGAIN")


def distinct_keys() -> None:
    redis, keys = Redis(), [f"k{number}" for number in range(200)]
    for key in keys:
        redis.prepare("SETRANGE", key, MIB - 1, "x")
    for command, outcome in (("MGET", OVER_BUDGET), ("EXISTS", SERVED)):
        expect(f"{command} of 200 keys of 1 MiB", redis.ask(command, *keys), outcome)
    expect("a pipeline that gets them", redis.pipeline([encode("GET", key) for key in keys]), SERVED)
    expect("KEYS", redis.ask("KEYS", "*"), SERVED)
    expect("30 MGET of 50 at once", together(30, lambda _: Redis().ask("MGET", *keys[:50])), SERVED, "TRYAGAIN")


def http_values() -> None:
    keys = [f"k{number}" for number in range(70)]
    for key in keys:
        put(key, 4 * MIB)
    expect("/get of 70 keys of 4 MiB", post("/get", {"keys": keys}), "413 ")
    expect("/txn that gets them", post("/txn", {"then": [{"get": {"key": key}} for key in keys]}), "413 ")
    for path in ("/kv?limit=100", "/export"):
        status = request("GET", path)[0]
        expect(f"GET {path}", SERVED if status == 200 else str(status), SERVED)
    expect("20 /get of them at once", together(20, lambda _: post("/get", {"keys": keys})), "413 ", "503 ")
    padded = {"keys": ["k" * (11 * MIB)]}
    expect("100 bodies of 11 MiB at once", together(100, lambda _: post("/get", padded)), "413 ")


def kept_replies() -> None:
    redis = Redis()
    redis.prepare("SET", "large", b"x" * 1_000_000)
    pool = [Redis() for _ in range(120)]
    expect("120 pooled connections read 10 MB", (one.ask("MGET", *["large"] * 10) for one in pool), SERVED)
    expect("600 pipelined GET of 1 MB", redis.pipeline([encode("GET", "large")] * 600), SERVED)


def unread_replies() -> None:
    redis = Redis()
    redis.prepare("SET", "large", b"x" * 4_000_000)
    idle = [Redis() for _ in range(300)]
    for one in idle:
        one.socket.sendall(encode("MGET", *["large"] * 4))
        time.sleep(0.01)
    echo = encode("ECHO", b"x" * MIB)

    def send(_: int) -> str:
        idle.append(one := Redis(timeout=3))
        try:
            for _ in range(120):
                one.socket.sendall(echo)
        except TimeoutError:
            return "slowed down"
        return "received"

    expect("12 pipelines of 120 MiB beside 300 unread replies", together(12, send), "received", "slowed down")
    for one in idle:
        one.close()
    expect("GET of 4 MB after those clients have left", redis.ask("GET", "large"), SERVED)


CASES = {
    case.__name__.replace("_", "-"): case
    for case in (
        many_arguments,
        random_members,
        repeated_key,
        locked_values,
        scripts,
        large_requests,
        distinct_keys,
        http_values,
        kept_replies,
        unread_replies,
    )
}


class Watcher:
    """Kills the node at the bound, and meanwhile reads and writes as another client."""

    def __init__(self, pid: int, bound_mib: int) -> None:
        self.pid, self.bound_mib = pid, bound_mib
        self.peak_mib, self.answers, self.slowest = 0, 0, 0.0
        self.failures: list[str] = []
        self.done = threading.Event()
        self.threads = [threading.Thread(target=run) for run in (self.watch_memory, self.ask_small)]
        for thread in self.threads:
            thread.start()

    def stop(self) -> None:
        self.done.set()
        for thread in self.threads:
            thread.join()

    def kill(self, reason: str) -> None:
        self.failures.append(reason)
        with contextlib.suppress(ProcessLookupError):
            os.kill(self.pid, signal.SIGKILL)

    def watch_memory(self) -> None:
        is_last = False
        while not is_last:
            is_last = self.done.wait(0.01)
            try:
                peak = re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{self.pid}/status").read_text(encoding="ascii"))
            except OSError:
                peak = None
            if not peak:
                self.failures.append("the node has ended")
                return
            self.peak_mib = int(peak[1]) >> 10
            if self.peak_mib >= self.bound_mib:
                self.kill(f"the node reached {self.peak_mib} MiB, and was killed")
                return

    def ask_small(self) -> None:
        try:
            redis, is_last = Redis(OTHER_TIMEOUT), False
            while not is_last:
                is_last, began = self.done.wait(0.05), time.monotonic()
                redis.prepare("INCR", "other")
                redis.prepare("GET", "other")
                self.answers, self.slowest = self.answers + 1, max(self.slowest, time.monotonic() - began)
        except (Failure, OSError) as error:
            self.kill(f"the other client was not served: {error}")


def main(arguments: list[str]) -> int:
    if arguments == ["--list"]:
        print(*CASES)
        return 0
    name, pid, output, bound_mib = arguments
    ports = re.findall(r"(redis|http|gRPC)(?: listening)? on 127\.0\.0\.1:(\d+)", Path(output).read_text("utf-8"))
    PORTS.update((protocol, int(port)) for protocol, port in ports)
    case, watcher = CASES[name], Watcher(int(pid), int(bound_mib))
    try:
        case()
    except (Failure, OSError, http.client.HTTPException) as error:
        watcher.failures.append(str(error))
    finally:
        watcher.stop()
    print(f"  another client: {watcher.answers} times INCR and GET, at most {watcher.slowest * 1_000:.0f} ms")
    print(f"  peak memory {watcher.peak_mib} MiB")
    for failure in watcher.failures:
        print(f"  failed: {failure}")
    return 1 if watcher.failures else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
