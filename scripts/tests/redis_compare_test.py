"""The comparison with Redis rejects wrong replies, and allows exactly the differences that the manual names."""

import pathlib
import sys
import unittest

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "redis"))
from compare import ALLOWED, Exchange, agrees, seen, topics_of_manual
from generate import Generator, name_of
from grammar import SYNTAX
from resp import Reply


def reply(value):
    if isinstance(value, list):
        return Reply("*", tuple(map(reply, value)))
    if isinstance(value, str):
        return Reply("-", value.encode()) if value.startswith("ERR") else Reply("$", value.encode())
    return Reply(":", value)


def passes(*step):
    """Whether the last of some exchanges (command, the gateway's reply, Redis's reply) is accepted."""
    exchanges = [Exchange(tuple(line.encode().split()), reply(ours), reply(theirs)) for line, ours, theirs in step]
    last = seen(exchanges, len(step) - 1)
    return agrees(last) or any(allowed.applies(last) for allowed in ALLOWED)


class Comparison(unittest.TestCase):
    def test_the_allowed_differences_are_the_rows_of_the_manual(self):
        self.assertEqual([allowed.topic for allowed in ALLOWED], topics_of_manual())

    def test_a_right_reply_passes_and_a_wrong_one_does_not(self):
        members = ("smembers s", ["a", "b"], ["a", "b"])
        for before, line, theirs, right, wrong in [
            ([], "lrange l 0 -1", ["a", "b"], ["a", "b"], ["b", "a"]),
            ([], "hgetall h", ["a", "1", "b", "2"], ["b", "2", "a", "1"], ["a", "2", "b", "1"]),
            ([], "sscan s 0", ["0", ["a", "b"]], ["0", ["b", "a"]], ["0", ["a"]]),
            ([], "zscore z a", "0.10000000000000001", "0.1", "0.10000000000000002"),
            ([], "get k", "0.10000000000000001", "0.10000000000000001", "0.1"),
            ([], "ttl k", 90_000, 89_990, 86_400),
            ([], "ttl k", -1, -1, -2),
            ([], "pexpiretime k", 5 * 10**12, 5 * 10**12, 5 * 10**12 + 1),
            ([], "zadd z 1 a", 1, 1, "ERR value is not a valid float"),
            ([("get k", "1", "1")], "incrbyfloat k 0.5", "1.5", "1.5", "1.50"),
            ([("get k", "1", "1")], "incrbyfloat k 0.1", "1.10000000000000001", "1.1", "1.1001"),
            ([members], "srandmember s", "a", "b", "c"),
            ([members], "srandmember s 2", ["a", "b"], ["b", "a"], ["a", "a"]),
            ([members, ("spop s", "a", "b")], "smembers s", ["a"], ["b"], ["a"]),
        ]:
            with self.subTest(line):
                self.assertTrue(passes(*before, (line, right, theirs)))
                self.assertFalse(passes(*before, (line, wrong, theirs)))

    def test_a_seed_decides_the_commands_and_all_are_generated(self):
        first, second = (Generator("1", (0, 1), True).pipelines(500) for _ in range(2))
        self.assertEqual(first, second)
        pipelines = Generator("2", (0, 1), True).pipelines(30_000)
        names = {name_of(command) for pipeline in pipelines for step in pipeline for command in step}
        self.assertEqual(SYNTAX.keys() - names, set())
