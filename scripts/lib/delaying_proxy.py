"""A TCP proxy between loopback ports that adds a round trip to the connections of some processes (Linux only).

Usage: delaying_proxy.py ROUND_TRIP_MS PIDS_FILE LISTEN_PORT=SERVER_PORT...

Connections opened by the processes in PIDS_FILE are delayed by half of the round trip in each direction; all others
are relayed at once. So nodes can be far from each other and near to their clients, although both use one port. The file
is read for each new connection. Prints `ready:` once it listens.
"""

import contextlib
import os
import select
import socket
import sys
import time
from collections import deque
from dataclasses import dataclass, field
from pathlib import Path

CHUNK_BYTES = 256 << 10
# A direction with so many chunks on their way reads no more.
CHUNKS_MAX = 1024


@dataclass
class Direction:
    """Bytes on their way from one socket to another. An empty chunk is the end of the stream."""

    source: socket.socket
    sink: socket.socket
    delay: float
    chunks: deque[tuple[float, bytes]] = field(default_factory=deque)
    has_ended: bool = False

    def receive(self) -> None:
        try:
            data = self.source.recv(CHUNK_BYTES)
        except OSError:
            data = b""
        self.has_ended = not data
        self.chunks.append((time.monotonic() + self.delay, data))

    def send(self) -> bool:
        """Sends what is due, as far as the sink takes it. False once the connection is over."""
        while self.chunks and self.chunks[0][0] <= time.monotonic():
            due, data = self.chunks[0]
            if not data:
                return False
            try:
                sent = self.sink.send(data)
            except BlockingIOError:
                break
            except OSError:
                return False
            if sent < len(data):
                self.chunks[0] = (due, data[sent:])
            else:
                self.chunks.popleft()
        return True


def is_opened_by(pids: list[str], client: socket.socket) -> bool:
    """Whether one of these processes holds the other end of an accepted connection."""
    ports = (f"{client.getpeername()[1]:04X}", f"{client.getsockname()[1]:04X}")
    rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:])
    links = {f"socket:[{row[9]}]" for row in rows if (row[1][-4:], row[2][-4:]) == ports}
    for pid in pids:
        for descriptor in Path(f"/proc/{pid}/fd").glob("*"):
            with contextlib.suppress(OSError):
                if os.readlink(descriptor) in links:
                    return True
    return False


def accept(listener: socket.socket, server_port: int, delay: float, pids_file: Path | None) -> list[Direction]:
    """Both directions of a new connection; none if the server does not listen. Without a file, all are delayed."""
    client, _ = listener.accept()
    try:
        delay = delay if pids_file is None or is_opened_by(pids_file.read_text().split(), client) else 0.0
        server = socket.create_connection(("127.0.0.1", server_port))
    except OSError:
        client.close()
        return []
    for end in (client, server):
        end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        end.setblocking(False)
    return [Direction(client, server, delay), Direction(server, client, delay)]


def serve(listeners: dict[socket.socket, int], delay: float, pids_file: Path | None) -> None:
    """Uses select, whose timeout has microseconds; those of poll and epoll have milliseconds."""
    directions: dict[socket.socket, Direction] = {}
    while True:
        now = time.monotonic()
        sources = [one.source for one in directions.values() if not one.has_ended and len(one.chunks) < CHUNKS_MAX]
        waiting = [one for one in directions.values() if one.chunks]
        sinks = [one.sink for one in waiting if one.chunks[0][0] <= now]
        timeout = min((one.chunks[0][0] - now for one in waiting if one.chunks[0][0] > now), default=None)
        for readable in select.select([*listeners, *sources], sinks, [], timeout)[0]:
            if readable in listeners:
                directions.update({one.source: one for one in accept(readable, listeners[readable], delay, pids_file)})
            else:
                directions[readable].receive()
        for over in [one for one in directions.values() if one.chunks and not one.send()]:
            for end in (over.source, over.sink):
                directions.pop(end, None)
                end.close()


def main(round_trip_ms: str, pids_file: str, *routes: str) -> None:
    ports = [[int(port) for port in route.split("=")] for route in routes]
    listeners = {socket.create_server(("127.0.0.1", listen)): server for listen, server in ports}
    print("ready:", *(listener.getsockname()[1] for listener in listeners), flush=True)
    serve(listeners, float(round_trip_ms) / 2000, Path(pids_file))


if __name__ == "__main__":
    if len(sys.argv) < 4:
        raise SystemExit(__doc__)
    main(*sys.argv[1:])
