#!/usr/bin/env python3
"""Copies keys with their types and expiry times from one Redis server or NoKV gateway to another.

Stop all writers first: the copy is not a snapshot. The source is only read, and the target's databases must be empty.
Exit status: 0 if every key was copied, 1 if some were not, 2 if the copy could not start or was interrupted.
"""

import argparse
import socket
import ssl
import sys
from dataclasses import dataclass
from urllib.parse import unquote_to_bytes, urlsplit

from resp import Command, Connection, Reply, leaves, quoted

# Keys that are copied at once, and the elements of each in one round trip.
BATCH_KEYS = 100
PAGE_ELEMENTS = 250
TIMEOUT_SECONDS = 120
SCANNERS = {b"hash": b"HSCAN", b"set": b"SSCAN", b"zset": b"ZSCAN"}
WRITERS = {b"string": b"SET", b"hash": b"HSET", b"set": b"SADD", b"zset": b"ZADD", b"list": b"RPUSH"}


class Refused(Exception):
    """The copy cannot go on."""


def checked(reply: Reply) -> Reply:
    if reply.kind == "-":
        raise Refused(reply.value.decode(errors="replace"))
    return reply


def connect(url: str, cacert: str | None) -> Connection:
    parts = urlsplit(url)
    if parts.scheme == "unix":
        connected = socket.socket(socket.AF_UNIX)
        connected.settimeout(TIMEOUT_SECONDS)
        connected.connect(parts.path)
    elif parts.scheme in ("redis", "rediss") and parts.hostname and parts.path in ("", "/"):
        connected = socket.create_connection((parts.hostname, parts.port or 6379), TIMEOUT_SECONDS)
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if parts.scheme == "rediss":
            connected = ssl.create_default_context(cafile=cacert).wrap_socket(connected, server_hostname=parts.hostname)
    else:
        raise Refused("expected redis://[USER:PASSWORD@]HOST[:PORT], rediss://... or unix://PATH; see also --database")
    connection = Connection(connected)
    if parts.password:
        checked(connection.call(b"AUTH", *(unquote_to_bytes(one) for one in (parts.username, parts.password) if one)))
    return connection


@dataclass
class Key:
    """A key that is being copied."""

    name: bytes
    type: bytes
    # Unix time in milliseconds; negative if the key does not expire.
    expires_at: int
    # Where the next page begins: a cursor, or an index of a list. None after the last page.
    position: int | None = 0
    error: bytes | None = None

    def read(self) -> Command:
        start = self.position or 0
        if self.type == b"string":
            return b"GET", self.name
        if self.type == b"list":
            return b"LRANGE", self.name, b"%d" % start, b"%d" % (start + PAGE_ELEMENTS - 1)
        return SCANNERS[self.type], self.name, b"%d" % start, b"COUNT", b"%d" % PAGE_ELEMENTS

    def writes(self, page: Reply) -> list[Command]:
        """The commands that store a page. It also advances to the next page."""
        values = leaves(page)
        if self.type in SCANNERS:
            self.position = int(values.pop(0)) or None
        elif self.type == b"list" and len(values) == PAGE_ELEMENTS:
            self.position = (self.position or 0) + PAGE_ELEMENTS
        else:
            self.position = None
        # ZADD takes the score before the member.
        commands = [(WRITERS[self.type], self.name, *(values[::-1] if self.type == b"zset" else values))]
        expiry = [(b"PEXPIREAT", self.name, b"%d" % self.expires_at)]
        return (commands if values else []) + (expiry if self.position is None and self.expires_at >= 0 else [])


def key_names(source: Connection) -> list[bytes]:
    """All names, each once. They are listed first because a gateway's cursor does not outlast a large key's copy."""
    cursor, names = b"0", set()
    while True:
        cursor, *page = leaves(checked(source.call(b"SCAN", cursor, b"COUNT", b"1000")))
        names.update(page)
        if cursor == b"0":
            return sorted(names)


def expiry_times(source: Connection, names: list[bytes]) -> list[int]:
    replies = source.pipeline([(b"PEXPIRETIME", name) for name in names])
    if all(reply.kind == ":" for reply in replies):
        return [reply.value for reply in replies]
    # Before Redis 7.0 there is only the time to live.
    now, *left = map(checked, source.pipeline([(b"TIME",), *((b"PTTL", name) for name in names)]))
    seconds, microseconds = map(int, leaves(now))
    return [ms.value if ms.value < 0 else seconds * 1000 + microseconds // 1000 + ms.value for ms in left]


def copy_batch(source: Connection, target: Connection, names: list[bytes]) -> list[Key]:
    """Copies the keys that have not expired, and returns them. A key with an error is removed from the target."""
    times = expiry_times(source, names)
    types = [checked(reply).value for reply in source.pipeline([(b"TYPE", name) for name in names])]
    keys = [Key(*key) for key in zip(names, types, times) if key[1] != b"none"]
    for key in keys:
        if key.type not in WRITERS:
            key.error = b"the type %b is not supported" % key.type
    while unfinished := [key for key in keys if key.position is not None and not key.error]:
        writes: list[tuple[Key, Command]] = []
        for key, page in zip(unfinished, source.pipeline([key.read() for key in unfinished])):
            if page.kind == "-":
                key.error = page.value
            else:
                writes += [(key, command) for command in key.writes(page)]
        for (key, _), reply in zip(writes, target.pipeline([command for _, command in writes])):
            if reply.kind == "-":
                key.error = key.error or reply.value
    for key in keys:
        # A name that is too long for DEL was never written.
        if key.error and target.call(b"DEL", key.name).kind == "-" and target.call(b"EXISTS", key.name).value == 1:
            key.error += b"; a part of it remains in the target"
    return keys


def databases_with_keys(source: Connection) -> list[int]:
    numbers, number = [], 0
    while (selected := source.call(b"SELECT", b"%d" % number)).kind != "-":
        numbers += [number] if checked(source.call(b"DBSIZE")).value else []
        number += 1
    if not selected.value.startswith(b"ERR DB index"):
        checked(selected)
    return numbers


def copy(source: Connection, target: Connection, databases: list[int]) -> int:
    """Returns the number of keys that were not copied."""
    for number in databases:
        checked(target.call(b"SELECT", b"%d" % number))
        if checked(target.call(b"DBSIZE")).value:
            raise Refused(f"database {number} of the target is not empty; nothing was copied")
    failed = 0
    for number in databases:
        for connection in (source, target):
            checked(connection.call(b"SELECT", b"%d" % number))
        names, copied = key_names(source), 0
        for start in range(0, len(names), BATCH_KEYS):
            for key in copy_batch(source, target, names[start:start + BATCH_KEYS]):
                if key.error:
                    reason = key.error.decode(errors="replace")
                    print(f"database {number}: {quoted((key.name[:200],))} was not copied: {reason}", file=sys.stderr)
                    failed += 1
                else:
                    copied += 1
        print(f"database {number}: {copied} keys copied")
    return failed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("source", help="redis://[USER:PASSWORD@]HOST[:PORT], rediss://... for TLS, or unix://PATH")
    parser.add_argument("target", help="as the source")
    parser.add_argument("--database", type=int, help="copy only this database (default: all)")
    parser.add_argument("--cacert", help="file with the trusted CAs for rediss:// (default: those of the system)")
    options = parser.parse_args()
    try:
        source, target = connect(options.source, options.cacert), connect(options.target, options.cacert)
        databases = databases_with_keys(source) if options.database is None else [options.database]
        return 1 if copy(source, target, databases) else 0
    except (Refused, OSError, ValueError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 2


if __name__ == "__main__":
    sys.exit(main())
