#!/usr/bin/env python3
"""Sends the same random commands to a NoKV gateway and to redis-server 7.0, and compares replies and data.

It starts and stops both servers. A difference that docs/redis.md does not name fails the run, which then prints the
seed and a short sequence of commands that shows the difference.
"""

import argparse
import contextlib
import itertools
import multiprocessing
import sys
import time
from collections import Counter
from typing import NamedTuple

from compare import ALLOWED, Exchange, agrees, seen, topics_of_manual
from generate import LOADED, Generator, Step, name_of
from grammar import NOT_GENERATED, SYNTAX
from resp import Command, Connection, Reply, leaves, quoted
from servers import Servers, running

CASE_COMMANDS = 1000
# Cases that run at once, each on two databases of its own.
LANES = 4
# Every so many cases, one runs alone and may flush everything.
ALONE_EVERY = 21
# The data is compared after so many pipelines, and at the end of a case.
PIPELINES_PER_CHECK = 8
SHRINK_SECONDS = 60
READERS: dict[bytes, Command] = {
    b"string": (b"get",), b"hash": (b"hgetall",), b"set": (b"smembers",), b"list": (b"lrange", b"0", b"-1"),
    b"zset": (b"zrange", b"0", b"-1", b"withscores"),
}
# The gateway stores these apart from the elements.
COUNTERS: dict[bytes, list[Command]] = {
    b"hash": [(b"hlen",)], b"set": [(b"scard",)], b"list": [(b"llen",)],
    b"zset": [(b"zcard",), (b"zscan", b"0", b"count", b"10000")],
}


class Difference(Exception):
    """Replies that differ in a way that is not allowed."""

    def __init__(self, exchange: Exchange) -> None:
        super().__init__(exchange)
        self.exchange = exchange

    def __str__(self) -> str:
        command, ours, theirs = self.exchange
        return f"{quoted(command)[:300]}\n  gateway: {shown(ours)[:600]}\n  redis:   {shown(theirs)[:600]}"


def shown(reply: Reply) -> str:
    if isinstance(reply.value, tuple):
        return f"{reply.kind}[{' '.join(map(shown, reply.value))}]"
    return reply.kind + (quoted((reply.value,)) if isinstance(reply.value, bytes) else str(reply.value))


class Case(NamedTuple):
    """Commands on empty databases, over one connection to each server."""

    servers: Servers
    seed: int
    number: int

    def generator(self) -> Generator:
        lane = self.number % LANES
        return Generator(f"{self.seed}/{self.number}", (2 * lane, 2 * lane + 1), self.number % ALONE_EVERY == 0)


def unpacked(step: list[Exchange]) -> list[Exchange]:
    """A step in which the replies of EXEC are paired with the queued commands."""
    result: list[Exchange] = []
    queued = []
    for exchange in step:
        command, ours, theirs = exchange
        if ours == theirs == Reply("+", b"QUEUED"):
            queued.append(command)
        elif name_of(command) == "exec" and all(
            isinstance(reply.value, tuple) and len(reply.value) == len(queued) for reply in (ours, theirs)
        ):
            result += map(Exchange, queued, ours.value, theirs.value)
        else:
            result.append(exchange)
    return result


class Player:
    """Plays one case. `counts` has the compared commands by name, and the allowed differences by topic."""

    def __init__(self, case: Case) -> None:
        self.generator = case.generator()
        self.gateway, self.redis = case.servers.gateway(), case.servers.redis()
        self.counts: Counter[str] = Counter()

    def play(self, pipelines: list[list[Step]]) -> None:
        with contextlib.closing(self.gateway), contextlib.closing(self.redis):
            self.run([self.generator.opening()])
            for number, pipeline in enumerate(pipelines, 1):
                compared = self.run(pipeline)
                self.counts.update(name_of(command) for step in pipeline[:compared] for command in step)
                if compared < len(pipeline):
                    self.run([self.generator.opening()])
                elif number % PIPELINES_PER_CHECK == 0 or number == len(pipelines):
                    self.compare_data()
            self.run([[(b"quit",)]])

    def run(self, steps: list[Step]) -> int:
        """Sends one pipeline. Returns the number of steps before an allowed difference made the data diverge."""
        commands = [command for step in steps for command in step]
        self.gateway.send(commands)
        theirs = self.redis.pipeline(commands)
        exchanges = iter([Exchange(command, self.gateway.read(), reply) for command, reply in zip(commands, theirs)])
        for number, step in enumerate(steps):
            done = unpacked(list(itertools.islice(exchanges, len(step))))
            for place, exchange in enumerate(done):
                if agrees(it := seen(done, place)):
                    continue
                allowed = next((allowed for allowed in ALLOWED if allowed.applies(it)), None)
                if allowed is None:
                    raise Difference(exchange)
                self.counts[allowed.topic] += 1
                if allowed.diverges:
                    return number
        return len(steps)

    def compare_data(self) -> None:
        """Compares every key of both databases: type, content and expiry. The gateway's keys come from a full SCAN."""
        for database in (self.generator.other, self.generator.home):
            self.run([[(b"select", database)]])
            keys = sorted(leaves(self.redis.call(b"keys", b"*")))
            scanned = scan(self.gateway)
            if scanned != keys:
                replies = (Reply("*", tuple(Reply("$", key) for key in found)) for found in (scanned, keys))
                raise Difference(Exchange((b"keys", b"*"), *replies))
            reads: Step = []
            for key, kind in zip(keys, self.redis.pipeline([(b"type", key) for key in keys])):
                readers = [READERS[kind.value], *COUNTERS.get(kind.value, []), (b"pexpiretime",)]
                reads += [(reader[0], key, *reader[1:]) for reader in readers]
            self.run([[read] for read in reads])


def scan(connection: Connection) -> list[bytes]:
    cursor, keys = b"0", []
    while True:
        cursor, *page = leaves(connection.call(b"scan", cursor, b"count", b"7"))
        keys += page
        if cursor == b"0":
            return keys


def load_scripts(servers: Servers) -> None:
    for connection in (servers.gateway(), servers.redis()):
        with contextlib.closing(connection):
            connection.pipeline([(b"script", b"load", script) for script in LOADED])


def attempt(case: Case, pipelines: list[list[Step]] | None = None) -> tuple[Counter[str], Difference | None]:
    player = Player(case)
    try:
        player.play(player.generator.pipelines(CASE_COMMANDS) if pipelines is None else pipelines)
    except Difference as difference:
        return player.counts, difference
    finally:
        if case.number % ALONE_EVERY == 0:
            load_scripts(case.servers)
    return player.counts, None


def shrink(case: Case, difference: Difference) -> tuple[list[list[Step]], Difference]:
    """Leaves out steps for as long as a difference remains."""

    def grouped(steps: list[tuple[int, Step]]) -> list[list[Step]]:
        return [[step for _, step in group] for _, group in itertools.groupby(steps, lambda one: one[0])]

    pipelines = case.generator().pipelines(CASE_COMMANDS)
    steps = [(number, step) for number, pipeline in enumerate(pipelines) for step in pipeline]
    deadline, size = time.monotonic() + SHRINK_SECONDS, len(steps)
    while size > 1:
        size = (min(size, len(steps)) + 1) // 2
        for start in reversed(range(0, len(steps), size)):
            fewer = steps[:start] + steps[start + size:]
            if time.monotonic() < deadline and (found := attempt(case, grouped(fewer))[1]):
                steps, difference = fewer, found
    return grouped(steps), difference


def report(case: Case, difference: Difference) -> None:
    print(f"FAILED: seed {case.seed}, case {case.number}: {difference}", flush=True)
    pipelines, difference = shrink(case, difference)
    print("Shortened, as input for redis-cli; an empty line ends a pipeline:\n")
    for pipeline in [[case.generator().opening()], *pipelines]:
        print("".join(f"{quoted(command)}\n" for step in pipeline for command in step))
    print(f"Then this differs: {difference}")
    print(f"Replay: {sys.argv[0]} NOKV --seed {case.seed} --case {case.number}")


def check_tables(servers: Servers) -> list[str]:
    """Holds the generators against the gateway's command table, and the allowed differences against the manual."""
    with contextlib.closing(servers.gateway()) as gateway, contextlib.closing(servers.redis()) as redis:
        rows = gateway.call(b"command").value
        version = leaves(redis.call(b"hello"))[3].decode()
    served = {one.value[0].value.decode() for row in rows for one in row.value[9].value or [row]} | {"command"}
    known, topics = SYNTAX.keys() | NOT_GENERATED.keys(), {allowed.topic for allowed in ALLOWED}
    return [
        *([] if version.startswith("7.0.") else [f"redis-server is {version}; the gateway follows 7.0"]),
        *(f"{name} is served, but has no syntax in grammar.py" for name in sorted(served - known)),
        *(f"{name} is in grammar.py, but is not served" for name in sorted(known - served)),
        *(f"'{topic}' is in only one of compare.py and docs/redis.md" for topic in topics ^ set(topics_of_manual())),
    ]


def run_lane(cases: list[Case]) -> list[tuple[Case, Counter[str], Difference | None]]:
    return [(case, *attempt(case)) for case in cases]


def run_cases(servers: Servers, seed: int, commands: int, only: int | None) -> bool:
    counts: Counter[str] = Counter()
    began, first = time.monotonic(), 0
    with multiprocessing.Pool(LANES) as pool:
        while (compared := sum(counts[name] for name in SYNTAX)) < (commands if only is None else 1):
            numbers = range(first, first + ALONE_EVERY) if only is None else [only]
            alone, *others = (Case(servers, seed, number) for number in numbers)
            lanes = [[case for case in others if case.number % LANES == lane] for lane in range(LANES)]
            for case, counted, difference in itertools.chain(run_lane([alone]), *pool.map(run_lane, lanes)):
                if difference:
                    report(case, difference)
                    return False
                counts += counted
            first += ALONE_EVERY
    print(f"seed {seed}: {compared} commands of {sum(name in counts for name in SYNTAX)} kinds compared", end=" ")
    print(f"in {time.monotonic() - began:.0f} s, with no difference except those in the manual:")
    for allowed in ALLOWED:
        print(f"{counts[allowed.topic]:9}  {allowed.topic}")
    return True


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("nokv", help="the nokv binary")
    parser.add_argument("--seed", type=int, default=0, help="default: 0")
    parser.add_argument("--commands", type=int, default=15_000, help="compare at least so many (default: 15000)")
    parser.add_argument("--case", type=int, help="run only this case of the seed")
    options = parser.parse_args()
    with running(options.nokv) as servers:
        if problems := check_tables(servers):
            print("\n".join(f"FAILED: {problem}" for problem in problems))
            return 1
        load_scripts(servers)
        return 0 if run_cases(servers, options.seed, options.commands, options.case) else 1


if __name__ == "__main__":
    sys.exit(main())
