"""Random commands from `grammar`. They depend on the seed alone, never on replies or on the clock."""

import hashlib
import itertools
import random
import re
from collections.abc import Callable, Iterator

from grammar import ALL_KEYS, CALLERS, GLOBAL, JUNK, KEYS, MEMBERS, POOLS, SCRIPTS, SYNTAX, WEIGHTS
from resp import Command

# Commands that belong together: one under test, with those that make its result comparable.
Step = list[Command]
Part = Callable[["Generator"], list[bytes]]

CONTAINERS = {name.split("|")[0] for name in SYNTAX if "|" in name}
BLOCKING = {"blpop", "brpop", "blmove", "brpoplpush", "bzpopmin", "bzpopmax", "blmpop", "bzmpop"}
# For each command with a random reply, the command that lists what it chooses from.
LISTINGS = {
    "spop": (b"smembers",), "srandmember": (b"smembers",), "hrandfield": (b"hgetall",),
    "zrandmember": (b"zrange", b"0", b"-1", b"withscores"),
}
# Commands that need a connection, or that would end the transaction around them.
ALONE = {"hello", "reset", "select", "multi", "exec", "discard", "watch"}
# Commands that are not passed on by a script.
NOT_CALLED = ALONE | LISTINGS.keys() | {"eval", "evalsha", "eval_ro", "evalsha_ro", "time", "command"}
LOADED = [script for script in SCRIPTS if script != b"return ("]
INTEGER = re.compile(rb"0|-?[1-9][0-9]*")
INTEGER_MAX = 2**63 - 1


def name_of(command: Command) -> str:
    """The command's name in the gateway's table."""
    name = command[0].lower().decode("latin-1")
    return f"{name}|{command[1].lower().decode('latin-1')}" if name in CONTAINERS and len(command) > 1 else name


def integer(word: bytes) -> int | None:
    return int(word) if INTEGER.fullmatch(word) else None


def parse(tokens: Iterator[str]) -> Part:
    """The generator of a syntax, up to its closing bracket."""
    choices: list[list[Part]] = [[]]
    for token in tokens:
        if token in ")]}":
            break
        if token == "|":
            choices.append([])
        else:
            choices[-1].append(part_of(token, tokens))
    return lambda g: [word for part in g.random.choice(choices) for word in part(g)]


def part_of(token: str, tokens: Iterator[str]) -> Part:
    if token in "([{":
        inner, times = parse(tokens), {"(": [1], "[": [0, 1], "{": [1, 1, 2, 3]}[token]
        return lambda g: [word for _ in range(g.random.choice(times)) for word in inner(g)]
    if token in POOLS:
        return lambda g: [g.draw(token)]
    if token.endswith("_keys"):
        return lambda g: g.counted(token.removesuffix("_keys"))
    if token.islower():
        method: Part = getattr(Generator, token)
        return method
    return lambda g: [g.random.choice([token, token.lower()]).encode()]


class Generator:
    """The steps of one case, which uses two databases. Only a case that runs alone has `GLOBAL` commands."""

    def __init__(self, seed: str, databases: tuple[int, int], is_alone: bool) -> None:
        self.random = random.Random(seed)
        self.home, self.other = (b"%d" % number for number in databases)
        self.protocol = self.random.choice([b"2", b"3"])
        self.names = [name for name in SYNTAX if is_alone or name not in GLOBAL]
        # Each case favours one type, so that its collections grow and its commands meet.
        favourite = self.random.choice(list(KEYS))
        weights = (WEIGHTS.get(name, 10) * (4 if favourite in SYNTAX[name] else 1) for name in self.names)
        self.weights = list(itertools.accumulate(weights))
        self.key_count = 0
        self.ttl_slot = 0

    def draw(self, pool: str) -> bytes:
        return self.random.choice(POOLS[pool][self.random.random() < 0.12])

    def counted(self, pool: str) -> list[bytes]:
        self.key_count = self.random.randint(1, 3)
        return [b"%d" % self.key_count, *(self.draw(pool) for _ in range(self.key_count))]

    def factors(self) -> list[bytes]:
        return [self.draw("score") for _ in range(self.key_count)]

    def script(self) -> list[bytes]:
        return [self.random.choice(SCRIPTS)]

    def digest(self) -> list[bytes]:
        digest = hashlib.sha1(self.random.choice([*LOADED, b"never loaded"])).hexdigest().encode()
        return [digest.upper() if self.random.random() < 0.1 else digest]

    def opening(self) -> Step:
        """Empties the case's databases, and sets up the connection."""
        select = [(b"select", self.other), (b"flushdb",), (b"select", self.home), (b"flushdb",)]
        return [*select, (b"hello", self.protocol)]

    def command(self, name: str, may_block: bool) -> Command:
        """A command by its syntax, or with one mistake."""
        args = PARTS[name](self)
        if self.random.random() < 0.15 and name not in ("config|set", "command"):
            place = self.random.randint(0, len(args))
            junk = self.random.choice(JUNK + args)
            mistakes = [
                args[:place], args[:place] + args[place + 1:], [*args, junk], args + args[-2:],
                [*args[:place], junk, *args[place:]], [*args[:place], junk, *args[place + 1:]],
            ]
            args = self.random.choice(mistakes)
        self.restrain(name, args, may_block)
        return (*(name.upper() if self.random.random() < 0.5 else name).encode().split(b"|"), *args)

    def restrain(self, name: str, args: list[bytes], may_block: bool) -> None:
        """Replaces arguments that would depend on timing, block, fill Redis's memory or reach another case's keys."""
        for place, word in enumerate(args):
            number, before = integer(word), args[place - 1].lower() if place else b""
            if name in BLOCKING and place == (0 if name.endswith("mpop") else len(args) - 1):
                if may_block and word not in POOLS["timeout"][1]:
                    args[place] = b"0.002"
            elif number is None:
                continue
            elif (name in ("expire", "setex") and place == 1) or before == b"ex":
                args[place] = b"%d" % self.distant_seconds() if 0 < number < INTEGER_MAX // 1000 else word
            elif (name in ("pexpire", "psetex") and place == 1) or before == b"px":
                args[place] = b"%d000" % self.distant_seconds() if 0 < number < INTEGER_MAX else word
            elif (name == "select" or before == b"db") and 0 <= number < 16:
                args[place] = self.random.choice([self.home, self.other, self.other])
            elif name in LISTINGS and -INTEGER_MAX <= number < -100:
                args[place] = b"-100"

    def distant_seconds(self) -> int:
        """A time to live of 1 day to 12 years, at least an hour from every other of this case."""
        self.ttl_slot = (self.ttl_slot + 61_803) % 100_003
        return (24 + self.ttl_slot) * 3600

    def name(self, without: set[str]) -> str:
        while (name := self.random.choices(self.names, cum_weights=self.weights)[0]) in without:
            pass
        return name

    def single(self, name: str, in_multi: bool = False) -> Step:
        """A command, sometimes called by a script, between those that make it comparable."""
        is_called = name not in NOT_CALLED and "|" not in name and self.random.random() < 0.04
        command = self.command(name, may_block=not (in_multi or is_called))
        key = command[2:3] if name == "zrangestore" else command[1:2]
        options = {word.lower() for word in command[2:]}
        step: Step = [(b"eval", self.random.choice(CALLERS), b"0", *command) if is_called else command]
        if name in LISTINGS and key:
            listing = (LISTINGS[name][0], *key, *LISTINGS[name][1:])
            # The servers pop different members, so the set cannot be kept.
            return [listing, command, listing, (b"del", *key)] if name == "spop" else [listing, command]
        if name.endswith("incrbyfloat") and key:
            # Whether a difference is allowed depends on the old value.
            return [(b"hget", *command[1:3]) if name[0] == "h" else (b"get", *key), *step]
        if name == "randomkey":
            return [(b"keys", b"*"), command]
        if key and ("lex" in name or b"bylex" in options):
            # Redis defines ranges of members only where all scores are equal.
            return [(b"zunionstore", *key, b"1", *key, b"weights", b"0"), *step]
        if name == "set" and options & {b"exat", b"pxat"}:
            # Redis's DBSIZE counts an expired key until it is accessed.
            return [*step, (b"exists", *key)]
        return step

    def transaction(self) -> Step:
        selects = self.random.random() < 0.1
        step: Step = [(b"multi",), (b"select", self.other)] if selects else [(b"multi",)]
        for _ in range(self.random.choice([0, 1, 2, 3, 5, 12])):
            step += self.single(self.name(ALONE), in_multi=True)
        if self.random.random() < 0.1:
            step.append(self.random.choice([(b"multi",), (b"watch", b"s1"), (b"nothing", b"a"), (b"hello",)]))
        step.append(self.random.choice([(b"exec",)] * 12 + [(b"discard",), (b"exec", b"a")]))
        return [*step, (b"keys", b"*"), (b"select", self.home)] if selects else step

    def watched(self) -> Step:
        """A transaction after a command that may or may not change the watched key."""
        between = self.single(self.name(ALONE))
        key = self.random.choice([word for word in between[-1] if word in ALL_KEYS] or ALL_KEYS)
        # The second run of a command often changes nothing.
        before = between if self.random.random() < 0.5 else []
        ending = self.transaction() if self.random.random() < 0.3 else [(b"multi",), (b"exec",)]
        return [*before, (b"watch", key), (b"exists", key), *between, (b"exists", key), *ending]

    def fill(self) -> Step:
        """Grows a collection, at times beyond the sizes at which either server changes its method."""
        kind = self.random.choice(["hash", "set", "list", "zset"])
        numbers = self.random.sample(range(300), self.random.choice([6, 6, 6, 40, 140]))
        members = [MEMBERS[number % 9] if number % 3 == 0 or len(numbers) < 9 else b"%d" % number for number in numbers]
        pairs = [word for member in members for word in (self.random.choice(POOLS["score"][0]), member)]
        name, args = {
            "hash": (b"hset", pairs[::-1]), "set": (b"sadd", members), "list": (b"rpush", members),
            "zset": (b"zadd", pairs),
        }[kind]
        key = self.random.choice(KEYS[kind])
        return [(b"del", key), (name, key, *args)]

    def step(self) -> Step:
        chance = self.random.random()
        if chance < 0.03:
            return self.fill()
        if chance < 0.045:
            return self.transaction()
        name = self.name(set())
        if chance < 0.06:
            return self.watched()
        step = self.single(name)
        if name == "select":
            step += self.single(self.name(ALONE))
        restore: dict[str, Step] = {
            "select": [(b"select", self.home)], "reset": [(b"select", self.home), (b"hello", self.protocol)],
            "multi": [(b"discard",)], "watch": [(b"unwatch",)],
        }
        return step + restore.get(name, [])

    def pipelines(self, commands: int) -> list[list[Step]]:
        """Pipelines of varied length, with at least so many commands in all."""
        pipelines = []
        while commands > 0:
            pipelines.append([self.step() for _ in range(self.random.choice([1, 1, 2, 5, 20, 50, 150]))])
            commands -= sum(map(len, pipelines[-1]))
        return pipelines


PARTS = {name: parse(iter(re.findall(r"\w+|\S", syntax))) for name, syntax in SYNTAX.items()}
