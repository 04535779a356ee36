"""A small client of the Redis protocol that keeps the exact type of every reply, in RESP2 and RESP3."""

import socket
from collections.abc import Sequence
from typing import Any, NamedTuple

Command = tuple[bytes, ...]


class Reply(NamedTuple):
    """`kind` is the protocol's type byte. `value` is bytes, an int, a tuple of replies (a map's are flat), or None."""

    kind: str
    value: Any


class Connection:
    """One connection. It owns the socket."""

    def __init__(self, connected: socket.socket) -> None:
        self.socket = connected
        self.input = connected.makefile("rb")

    def close(self) -> None:
        self.input.close()
        self.socket.close()

    def send(self, commands: Sequence[Command]) -> None:
        parts = []
        for command in commands:
            parts.append(b"*%d\r\n" % len(command))
            parts += [b"$%d\r\n%b\r\n" % (len(word), word) for word in command]
        self.socket.sendall(b"".join(parts))

    def read(self) -> Reply:
        line = self.input.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError("the server closed the connection")
        kind, text = chr(line[0]), line[1:-2]
        if kind == ":":
            return Reply(kind, int(text))
        if kind == "_" or (kind in "$*" and text == b"-1"):
            return Reply(kind, None)
        if kind in "$=":
            value = self.input.read(int(text) + 2)
            if len(value) != int(text) + 2:
                raise ConnectionError("the server closed the connection")
            return Reply(kind, value[:-2])
        if kind in "*~%":
            return Reply(kind, tuple([self.read() for _ in range(int(text) * (2 if kind == "%" else 1))]))
        if kind not in "+-,#(":
            raise ConnectionError(f"not a reply of the Redis protocol: {line[:40]!r}")
        return Reply(kind, text)

    def pipeline(self, commands: Sequence[Command]) -> list[Reply]:
        self.send(commands)
        return [self.read() for _ in commands]

    def call(self, *command: bytes) -> Reply:
        return self.pipeline([command])[0]


def leaves(reply: Reply) -> list[Any]:
    """The values in a reply, without its nesting."""
    if isinstance(reply.value, tuple):
        return [leaf for element in reply.value for leaf in leaves(element)]
    return [] if reply.value is None else [reply.value]


def quoted(command: Command) -> str:
    """A command as redis-cli reads it from standard input."""

    def word(text: bytes) -> str:
        if text and all(32 < byte < 127 and byte not in b"\"'\\" for byte in text):
            return text.decode()
        return '"' + "".join(chr(b) if 32 <= b < 127 and b not in b'"\\' else f"\\x{b:02x}" for b in text) + '"'

    return " ".join(map(word, command))
