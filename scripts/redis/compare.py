"""Decides whether the gateway's reply agrees with Redis's, and lists the differences that are allowed."""

import hashlib
import math
import re
from collections.abc import Callable
from decimal import Decimal
from pathlib import Path
from typing import Any, NamedTuple

from generate import name_of
from grammar import CALLERS, RESP3_SCRIPTS
from resp import Command, Reply, leaves

MANUAL = Path(__file__).resolve().parents[2] / "docs/redis.md"
# Expiry times before 2100 come from a time to live, and so from each server's clock.
ABSOLUTE_FROM_SECONDS = 4_102_444_800
TOLERANCE_SECONDS = 1200
# Replies whose order Redis leaves open, with the number of elements that belong together.
UNORDERED = {
    **dict.fromkeys(["keys", "hkeys", "hvals", "smembers", "sinter", "sunion", "sdiff"], 1),
    **dict.fromkeys(["hgetall", "config|get"], 2),
}
SCANS = {"scan": 1, "sscan": 1, "hscan": 2, "zscan": 2}
RANDOM = {"spop", "srandmember", "hrandfield", "zrandmember", "randomkey"}


class Exchange(NamedTuple):
    """A command with the replies of the gateway and of Redis."""

    command: Command
    ours: Reply
    theirs: Reply


class Seen(NamedTuple):
    """An exchange among the others of its step. `name` and `args` are those of the command that a script passes on."""

    name: str
    args: Command
    ours: Reply
    theirs: Reply
    earlier: list[Exchange]
    in_script: bool


def seen(step: list[Exchange], place: int) -> Seen:
    command, ours, theirs = step[place]
    in_script = len(command) > 3 and command[1] in CALLERS
    command = command[3:] if in_script else command
    return Seen(name_of(command), command[1:], ours, theirs, step[:place], in_script)


def groups(values: list[Any], size: int) -> list[tuple[Any, ...]]:
    return sorted(tuple(values[start:start + size]) for start in range(0, len(values), size))


def shape(reply: Reply) -> object:
    """A reply without its strings."""
    return reply.kind, [shape(one) for one in reply.value] if isinstance(reply.value, tuple) else reply.value is None


def agrees(it: Seen) -> bool:
    """Whether the replies are equal in all that Redis defines."""
    ours, theirs = it.ours, it.theirs
    if ours.kind != theirs.kind or ours.kind == "-" or ours.value == b"QUEUED":
        return ours == theirs
    if it.name in RANDOM:
        return shape(ours) == shape(theirs) and is_drawn_from_listing(it)
    if it.name == "smembers" and it.earlier and name_of(it.earlier[-1].command) == "spop":
        before, popped = (set(leaves(one.ours)) for one in it.earlier[-2:]) if len(it.earlier) > 1 else (set(), set())
        if it.earlier[-1].ours.kind != "-":
            return shape(ours) == shape(theirs) and set(leaves(ours)) == before - popped
    if ours == theirs:
        return True
    if it.name in UNORDERED:
        size = UNORDERED[it.name]
        return shape(ours) == shape(theirs) and groups(leaves(ours), size) == groups(leaves(theirs), size)
    if it.name in SCANS:
        return pages_agree(leaves(ours), leaves(theirs), SCANS[it.name])
    if it.name in ("ttl", "pttl", "expiretime", "pexpiretime"):
        unit = 1000 if it.name.startswith("p") else 1
        is_relative = it.name.endswith("ttl") or theirs.value < ABSOLUTE_FROM_SECONDS * unit
        is_near = abs(ours.value - theirs.value) < TOLERANCE_SECONDS * unit
        return bool(is_relative and is_near and min(ours.value, theirs.value) > 0)
    if it.name == "hello":
        # All but the version and the connection's id.
        return shape(ours) == shape(theirs) and all(ours.value[at] == theirs.value[at] for at in (1, 5, 9, 11))
    return it.name in ("time", "client|id") and shape(ours) == shape(theirs)


def is_drawn_from_listing(it: Seen) -> bool:
    """Whether the gateway chose among what the previous command listed, and repeated nothing unless asked to."""
    listed_size = 2 if it.name in ("hrandfield", "zrandmember") else 1
    size = 2 if len(it.args) == 3 else 1
    listed = {group[:size] for group in groups(leaves(it.earlier[-1].ours), listed_size)}
    chosen = groups(leaves(it.ours), size)
    may_repeat = len(it.args) > 1 and it.args[1].startswith(b"-")
    return set(chosen) <= listed and (may_repeat or len(set(chosen)) == len(chosen))


def pages_agree(ours: list[Any], theirs: list[Any], size: int) -> bool:
    """A scan that is complete has all that the other has."""
    our_page, their_page = set(groups(ours[1:], size)), set(groups(theirs[1:], size))
    is_distinct = len(our_page) * size == len(ours) - 1
    return is_distinct and (ours[0] != b"0" or their_page <= our_page) and (theirs[0] != b"0" or our_page <= their_page)


def number(text: object) -> float:
    try:
        return float(text) if isinstance(text, bytes) else math.nan
    except ValueError:
        return math.nan


def with_shortest_scores(reply: Reply) -> Reply:
    """A reply in which each number that is printed as Redis prints scores has the fewest digits."""
    if isinstance(reply.value, tuple):
        return Reply(reply.kind, tuple(map(with_shortest_scores, reply.value)))
    score = number(reply.value)
    if reply.kind not in "$," or not math.isfinite(score) or reply.value not in (b"%.17g" % score, b"%d" % score):
        return reply
    is_integer = score.is_integer() and abs(score) < 1e17
    return Reply(reply.kind, b"%d" % int(Decimal(repr(score))) if is_integer else repr(score).encode())


def is_score_format(it: Seen) -> bool:
    shortened = it._replace(ours=with_shortest_scores(it.ours), theirs=with_shortest_scores(it.theirs))
    return it.name.startswith(("z", "bz")) and it.name not in RANDOM and agrees(shortened)


def operands(it: Seen) -> list[bytes]:
    """The arguments, and the old value of an increment."""
    old = leaves(it.earlier[-1].ours) if it.name.endswith("incrbyfloat") and it.earlier else []
    return [*it.args[1:], *old]


def is_rounding(it: Seen) -> bool:
    """The sums differ by no more than the precision of the operands, which are not both small multiples of 1/4."""
    if not it.name.endswith("incrbyfloat") or it.ours.kind != "$":
        return False
    terms = [number(term) for term in operands(it)[it.name == "hincrbyfloat":]]
    is_exact = all(abs(term) < 2**50 and (term * 4).is_integer() for term in terms)
    tolerance = max(1e-17, *(abs(term) * 1e-15 for term in terms))
    return not is_exact and abs(number(it.ours.value) - number(it.theirs.value)) <= tolerance


def is_unusual_number(it: Seen) -> bool:
    def is_unusual(word: bytes) -> bool:
        is_beyond_double = abs(number(word)) in (0, math.inf) and re.match(rb"[^eE]*[1-9]", word)
        return bool(is_beyond_double or re.match(rb"[-+]?0x", word) or abs(number(word)) >= 1e308)

    def is_sloppy_bound(word: bytes) -> bool:
        return word in (b"", b"(") or word.startswith(b" ") or b"\0" in word

    if it.ours.kind != "-":
        return False
    if it.name == "lpos":
        return b"must between" in it.ours.value and b"-9223372036854775808" in it.args
    if b"timeout is" in it.ours.value:
        timeout = it.args[0 if it.name.endswith("mpop") else -1]
        return is_unusual(timeout) or number(timeout) > 9e15
    if b"min or max is not a float" in it.ours.value:
        return any(is_unusual(word) or is_sloppy_bound(word) for word in it.args[1 + (it.name == "zrangestore"):][:2])
    return bool(re.search(rb"float|NaN or Infinity", it.ours.value)) and any(map(is_unusual, operands(it)))


def is_binary_in_line(it: Seen) -> bool:
    """An error or a status quotes an argument with a zero byte or invalid UTF-8. They agree up to that byte."""
    if it.ours.kind != it.theirs.kind or it.ours.kind not in "+-":
        return False
    before, *after = re.split(rb"\0|\xef\xbf\xbd", it.ours.value)
    return bool(after and it.theirs.value.startswith(before))


def is_description(it: Seen) -> bool:
    described = ("info", "role", "command", "client|info", "client|list", "memory|usage", "object|")
    is_same_type = it.ours.kind == it.theirs.kind != "-" and (it.ours.value is None) == (it.theirs.value is None)
    return it.name.startswith(described) and is_same_type


def is_unknown_cursor(it: Seen) -> bool:
    cursor = it.args[it.name != "scan":][:1]
    return it.name in SCANS and cursor != (b"0",) and is_error(it.ours, b"ERR invalid cursor")


def is_script_limit(it: Seen) -> bool:
    if it.in_script:
        is_refused = it.name == "info" and is_error(it.ours, b"ERR This Redis command is not allowed")
        return is_refused or (it.ours == Reply(":", 2**63 - 1) and it.theirs == Reply(":", -(2**63)))
    named = [name for script in RESP3_SCRIPTS for name in (script, hashlib.sha1(script).hexdigest().encode().upper())]
    is_named = bool(it.args) and (it.args[0] in named or it.args[0].upper() in named)
    return it.name.startswith("eval") and is_named and "-" not in (it.ours.kind, it.theirs.kind)


def is_hello_in_multi(it: Seen) -> bool:
    return it.name == "hello" and it.theirs.value == b"QUEUED" and is_error(it.ours, b"ERR Command not allowed inside")


def is_error(reply: Reply, beginning: bytes) -> bool:
    return reply.kind == "-" and bool(reply.value.startswith(beginning))


def is_string_limit(it: Seen) -> bool:
    return all(is_error(reply, b"ERR string exceeds maximum allowed size") for reply in (it.ours, it.theirs))


class Allowed(NamedTuple):
    """A deliberate difference. `topic` names its row in the manual. After one that `diverges`, the data may differ."""

    topic: str
    applies: Callable[[Seen], bool]
    diverges: bool = False


ALLOWED = [
    Allowed("Digits of scores", is_score_format),
    Allowed("Rounding of increments", is_rounding, diverges=True),
    Allowed("Unusual numbers", is_unusual_number, diverges=True),
    Allowed("Binary arguments in errors", is_binary_in_line),
    Allowed("Descriptions of the server", is_description),
    Allowed("Unknown cursors", is_unknown_cursor),
    Allowed("Connection commands in `MULTI`", is_hello_in_multi, diverges=True),
    Allowed("Scripts", is_script_limit),
    Allowed("Strings that are too long", is_string_limit),
]


def topics_of_manual() -> list[str]:
    """The first column of the manual's table of differences in replies."""
    section = MANUAL.read_text(encoding="utf-8").partition("\n## Differences in replies\n")[2].partition("\n## ")[0]
    return re.findall(r"^\| ([^|]+) \|", section, re.MULTILINE)[2:]
