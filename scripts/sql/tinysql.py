"""A TinySQL server and the cluster under it, for the programs that check.sh runs."""

import argparse
import json
import subprocess
import time
from collections.abc import Iterator, Sequence
from typing import Any

import pymysql  # type: ignore

Row = tuple[Any, ...]
SqlError: type[Exception] = pymysql.MySQLError


def arguments(description: str | None) -> argparse.ArgumentParser:
    """A parser that knows where the server and the cluster are."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--port", type=int, required=True, help="TinySQL's port on 127.0.0.1")
    parser.add_argument("--nokv", required=True, help="the nokv binary")
    parser.add_argument("--addr", required=True, help="addresses of the nodes")
    return parser


class Session:
    """One connection to the database `test`."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.connection = pymysql.connect(
            host="127.0.0.1", port=options.port, user="root", database="test", autocommit=None, read_timeout=600
        )

    def stream(self, statement: str) -> Iterator[Row]:
        """The rows of a statement, as they arrive."""
        with self.connection.cursor(pymysql.cursors.SSCursor) as cursor:
            cursor.execute(statement)
            yield from cursor

    def run(self, statement: str) -> list[Row]:
        return list(self.stream(statement))

    def insert(self, table: str, rows: Sequence[Row]) -> None:
        self.run(f"insert into {table} values " + ", ".join(f"({', '.join(map(literal, row))})" for row in rows))

    def row_key(self, table: str, handle: int) -> bytes:
        return self.table_prefix(table) + b"_r" + ordered(handle)

    def index_key(self, table: str, index: int, first_column: int) -> bytes:
        return self.table_prefix(table) + b"_i" + ordered(index) + b"\x03" + ordered(first_column)

    def table_prefix(self, table: str) -> bytes:
        # TinySQL fails on a WHERE clause for this table.
        tables = self.run("select table_name, tidb_table_id from information_schema.tables")
        return b"t" + ordered(next(number for name, number in tables if name == table))

    def regions(self) -> list[tuple[bytes, int]]:
        """The first key and the id of each region, in order. Waits up to a minute for all of them to have a leader."""
        deadline = time.monotonic() + 60
        while True:
            try:
                listed = json.loads(self.nokv("regions", "--json"))
                return sorted((key_bytes(region["start_key"]), region["id"]) for region in listed)
            except subprocess.CalledProcessError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.2)

    def split(self, key: bytes) -> None:
        """Makes the key the first of a region. Raises CalledProcessError if the cluster cannot do that now."""
        start, region = max(region for region in self.regions() if region[0] <= key)
        if start != key:
            self.nokv("region", "split", str(region), f"hex:{key.hex()}")

    def nokv(self, *words: str) -> str:
        command = [self.options.nokv, *words, "--addr", self.options.addr, "--timeout", "30"]
        return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def literal(value: object) -> str:
    """NULL, a number, or a string without quotes and backslashes, in SQL."""
    return "null" if value is None else repr(value)


def ordered(number: int) -> bytes:
    return (number + 2**63).to_bytes(8, "big")


def key_bytes(shown: str) -> bytes:
    """A region's bound as `nokv regions` shows it."""
    if shown.startswith("hex:"):
        return bytes.fromhex(shown.removeprefix("hex:"))
    return b"" if shown == "-" else shown.encode()
