#!/usr/bin/env python3
"""Tests the manual's recipe for moving data: copy_data.py from redis-server to a gateway, and back.

Usage: scripts/redis/round_trip.py NOKV
"""

import subprocess
import sys
from pathlib import Path

from compare import groups
from differential import READERS
from grammar import FLOATS, MEMBERS
from resp import Command, Connection, leaves
from servers import running

DATABASES = [b"0", b"15"]


def data() -> list[Command]:
    """Every type, with and without expiry, with binary names, and of sizes around a page and a batch."""
    commands: list[Command] = [(b"set", b"many:%d" % number, b"%d" % number) for number in range(210)]
    commands += [(b"set", name, name) for name in MEMBERS]
    commands += [(b"zadd", b"scores", score, score) for score in FLOATS if b"400" not in score]
    for size in (1, 250, 501):
        members = [*MEMBERS, *(b"m%d" % number for number in range(size))][:size]
        pairs = [word for number, member in enumerate(members) for word in (b"%d.1" % number, member)]
        filling = {b"set": members[:1], b"hset": pairs, b"sadd": members, b"rpush": members, b"zadd": pairs}
        for command, args in filling.items():
            key = b"%b\0\xff%d" % (command, size)
            commands.append((command, key, *args))
            commands += [(b"pexpireat", key, b"%d" % (4_102_444_800_000 + size))] if size != 250 else []
    return commands


def contents(server: Connection) -> dict[tuple[bytes, bytes], object]:
    found: dict[tuple[bytes, bytes], object] = {}
    for database in DATABASES:
        server.call(b"select", database)
        for key in leaves(server.call(b"keys", b"*")):
            kind, expiry = (reply.value for reply in server.pipeline([(b"type", key), (b"pexpiretime", key)]))
            values = leaves(server.call(READERS[kind][0], key, *READERS[kind][1:]))
            if kind == b"zset":
                values[1::2] = map(float, values[1::2])
            unordered = {b"hash": 2, b"set": 1}
            found[database, key] = kind, expiry, groups(values, unordered[kind]) if kind in unordered else values
    return found


def copy(source: str, target: str, status: int) -> str:
    command = [sys.executable, "-B", str(Path(__file__).with_name("copy_data.py")), source, target]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == status, done
    return done.stdout + done.stderr


def main(nokv: str) -> None:
    with running(nokv) as servers:
        redis, gateway = servers.redis(), servers.gateway()
        redis_url, gateway_url = f"unix://{servers.redis_socket}", f"redis://127.0.0.1:{servers.gateway_port}"
        filled = redis.pipeline([*data(), (b"select", DATABASES[1]), (b"sadd", b"other", b"a")])
        assert all(reply.kind != "-" for reply in filled), filled
        original = contents(redis)

        redis.call(b"xadd", b"stream", b"*", b"a", b"1")
        redis.call(b"sadd", b"large", b"a" * 70_000, *(b"%d" % number for number in range(600)))
        said = copy(redis_url, gateway_url, 1)
        assert "stream was not copied: the type stream" in said and "large was not copied: ERR a field" in said, said
        assert contents(gateway) == original, "the gateway's data differs from Redis's"

        for source in (redis_url, gateway_url):
            assert "is not empty" in copy(source, gateway_url, 2)
        redis.call(b"flushall")
        said = copy(gateway_url, redis_url, 0)
        assert said == f"database 0: {len(original) - 1} keys copied\ndatabase 15: 1 keys copied\n", said
        assert contents(redis) == original, "the data that came back differs"
        print(f"{len(original)} keys copied to a gateway and back, with their types and expiry times")


if __name__ == "__main__":
    if len(sys.argv) != 2 or sys.argv[1].startswith("-"):
        sys.exit(__doc__)
    main(sys.argv[1])
