"""Starts a NoKV node with a gateway and a redis-server in a temporary directory, and stops them."""

import contextlib
import re
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from resp import Connection

# How long a server may take to start, to reply or to stop. Only a hang reaches it.
PATIENCE_SECONDS = 120
# The gateway's limit on strings. Redis gets the same, so that both refuse the same offsets.
STRING_BYTES_MAX = 4_194_294


class Servers(NamedTuple):
    """The gateway's port on 127.0.0.1, and the path of Redis's socket."""

    gateway_port: int
    redis_socket: str

    def gateway(self) -> Connection:
        connected = socket.create_connection(("127.0.0.1", self.gateway_port), PATIENCE_SECONDS)
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return Connection(connected)

    def redis(self) -> Connection:
        connected = socket.socket(socket.AF_UNIX)
        connected.settimeout(PATIENCE_SECONDS)
        connected.connect(self.redis_socket)
        return Connection(connected)


@contextlib.contextmanager
def process(command: list[str], log: Path, ready: str) -> Iterator[re.Match[str]]:
    """Runs a server, and yields the match of `ready` in its output. Fails if the server does not end cleanly."""
    with log.open("wb") as output:
        child = subprocess.Popen(command, cwd=log.parent, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    try:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while not (found := re.search(ready, log.read_text(errors="replace"))):
            if child.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"{command[0]} did not start")
            time.sleep(0.02)
        yield found
    finally:
        child.terminate()
        try:
            child.wait(PATIENCE_SECONDS)
        except subprocess.TimeoutExpired:
            child.kill()
        if child.wait() != 0:
            end = log.read_text(errors="replace")[-3000:]
            raise RuntimeError(f"{command[0]} ended with status {child.returncode}:\n{end}")


@contextlib.contextmanager
def running(nokv: str) -> Iterator[Servers]:
    with tempfile.TemporaryDirectory(prefix="nokv-redis-") as name:
        folder = Path(name)
        node = [str(Path(nokv).resolve()), "serve", "--workdir", "data", "--addr", "127.0.0.1:0"]
        node += ["--status-addr", "off", "--redis", "127.0.0.1:0"]
        # A high `hz` ends the timeouts of blocking commands promptly.
        redis = ["redis-server", "--port", "0", "--unixsocket", f"{folder}/redis.sock", "--save", "", "--hz", "500"]
        redis += ["--proto-max-bulk-len", str(STRING_BYTES_MAX)]
        with (
            process(node, folder / "nokv.log", r"redis listening on 127\.0\.0\.1:(\d+)\s") as listening,
            process(redis, folder / "redis.log", r"(?i)ready to accept connections"),
        ):
            yield Servers(int(listening[1]), f"{folder}/redis.sock")
