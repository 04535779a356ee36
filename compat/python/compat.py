"""Uses TiKV's client for Python as any program does, and checks every answer that it gets.

It works below a prefix of its own, which it empties at the end. Each step prints a line; one wrong answer, and the
program ends with status 1. What this client does not offer (scans backwards, compare and swap, the deletion of a range
that transactions wrote) is left to the programs in other languages.
"""

import asyncio
import os
import sys
import time

from tikv_client.asynchronous import RawClient, TransactionClient

# No step needs more than seconds; one that takes this long hangs.
STEP_SECONDS = 60
# How long the first writer keeps its lock.
LOCK_KEPT_SECONDS = 0.3
WRITERS, ROUNDS = 3, 5


def expect(what, got, right):
    """Ends the step if an answer is not the right one."""
    if got != right:
        raise AssertionError(f"{what}: got {got!r} instead of {right!r}")


def names(name, count):
    return [b"%s%02d" % (name, number) for number in range(count)]


class Keys:
    """Both clients, and the keys that they use: below a prefix, most often with their own names as values."""

    def __init__(self, raw, transactions, prefix):
        self.raw, self.transactions, self.prefix = raw, transactions, prefix

    def key(self, name):
        return self.prefix + name

    async def raw_single(self):
        key = self.key(b"apple")
        expect("a key that nobody wrote", await self.raw.get(key), None)
        await self.raw.put(key, b"red")
        await self.raw.put(key, b"green")
        expect("a key written twice", await self.raw.get(key), b"green")
        await self.raw.delete(key)
        expect("a deleted key", await self.raw.get(key), None)

    async def raw_batches(self):
        pairs = {self.key(name): name for name in names(b"batch", 50)}
        await self.raw.batch_put(pairs)
        expect("fifty keys", dict(await self.raw.batch_get([*pairs, self.key(b"missing")])), pairs)
        await self.raw.batch_delete(list(pairs))
        expect("deleted keys", list(await self.raw.batch_get(list(pairs))), [])

    async def raw_ranges(self):
        pairs = [(self.key(name), name) for name in names(b"range", 30)]
        await self.raw.batch_put(dict(pairs))
        begin, end = self.key(b"range"), self.key(b"rangf")
        expect("a scan", list(await self.raw.scan(begin, end, 100)), pairs)
        expect("a short scan", list(await self.raw.scan(begin, end, 3)), pairs[:3])
        await self.raw.delete_range(pairs[10][0], pairs[20][0])
        expect("what is left", list(await self.raw.scan(begin, end, 100)), pairs[:10] + pairs[20:])
        await self.raw.delete_range(self.key(b""), self.key(b"~"))
        expect("keys after all are deleted", list(await self.raw.scan(begin, end, 100)), [])

    async def write(self, *written):
        transaction = await self.transactions.begin(pessimistic=False)
        for name in written:
            await transaction.put(self.key(name), name)
        await transaction.commit()

    async def isolation(self):
        before = await self.transactions.begin(pessimistic=False)
        await self.write(b"apple", b"pear")
        after = await self.transactions.begin(pessimistic=False)
        expect("what an earlier reader sees", await before.get(self.key(b"apple")), None)
        expect("what a later reader sees", await after.get(self.key(b"apple")), b"apple")
        expect("the other key", await after.get(self.key(b"pear")), b"pear")
        await before.rollback()
        await after.rollback()

    async def conflict(self):
        slow = await self.transactions.begin(pessimistic=False)
        await slow.put(self.key(b"conflict"), b"slow")
        await self.write(b"conflict")
        try:
            await slow.commit()
        except Exception as error:  # the client has no types of errors
            known = "conflict: Some" in str(error) or "WriteConflict" in str(error)
            expect("the error names the conflict", known, True)
        else:
            raise AssertionError("the second writer committed too")
        reader = await self.transactions.begin(pessimistic=False)
        expect("the value", await reader.get(self.key(b"conflict")), b"conflict")
        await reader.rollback()

    async def scans(self):
        pairs = [(self.key(name), name) for name in names(b"scan", 50)]
        await self.write(*(name for _, name in pairs))
        reader = await self.transactions.begin(pessimistic=False)
        expect("a scan", list(await reader.scan(self.key(b"scan"), self.key(b"scao"), 100)), pairs)
        await reader.rollback()

    async def update(self, name, change):
        """Locks a key and writes what `change` makes of its newest value, which it returns. Whoever waited for the lock
        may learn that the key has changed meanwhile, and begins again."""
        while True:
            transaction = await self.transactions.begin(pessimistic=True)
            try:
                found = await transaction.get_for_update(self.key(name))
            except Exception as error:
                await transaction.rollback()
                if "conflict: Some" not in str(error):
                    raise
                continue
            await transaction.put(self.key(name), change(found))
            await transaction.commit()
            return found

    async def waiting(self):
        holder = await self.transactions.begin(pessimistic=True)
        await holder.put(self.key(b"waiting"), b"first")
        began = time.monotonic()
        second = asyncio.create_task(self.update(b"waiting", lambda _: b"second"))
        await asyncio.sleep(LOCK_KEPT_SECONDS)
        await holder.commit()
        expect("what the second writer found", await second, b"first")
        expect("whether it waited", time.monotonic() - began >= LOCK_KEPT_SECONDS, True)

    async def counter(self):
        async def count():
            for _ in range(ROUNDS):
                await self.update(b"counter", lambda value: b"%d" % (int(value or 0) + 1))

        await asyncio.gather(*(count() for _ in range(WRITERS)))
        reader = await self.transactions.begin(pessimistic=False)
        expect("the counter", await reader.get(self.key(b"counter")), b"%d" % (WRITERS * ROUNDS))
        await reader.rollback()

    async def clear(self):
        transaction = await self.transactions.begin(pessimistic=False)
        for key in await transaction.scan_keys(self.key(b""), self.key(b"~"), 1000):
            await transaction.delete(key)
        await transaction.commit()
        reader = await self.transactions.begin(pessimistic=False)
        expect("keys after all are deleted", list(await reader.scan_keys(self.key(b""), self.key(b"~"), 1000)), [])
        await reader.rollback()


async def main(addresses):
    """Runs all steps; returns how many went wrong."""
    raw = await RawClient.connect(addresses)
    keys = Keys(raw, await TransactionClient.connect(addresses), b"compat/python/%d/" % time.time_ns())
    steps = {
        "raw: put, get, delete": keys.raw_single,
        "raw: batches": keys.raw_batches,
        "raw: scan and deletion of a range": keys.raw_ranges,
        "optimistic: what is committed is seen by those who begin later": keys.isolation,
        "optimistic: of two writers the second learns of the conflict": keys.conflict,
        "transactions: scan": keys.scans,
        "pessimistic: the second of two writers waits for the first": keys.waiting,
        "pessimistic: three writers of one counter lose nothing": keys.counter,
        "transactions: all keys deleted": keys.clear,
    }
    wrong = 0
    for name, run in steps.items():
        try:
            await asyncio.wait_for(run(), STEP_SECONDS)
            print(f"ok   {name}", flush=True)
        except Exception as error:  # whatever it is, the other steps are tried as well
            print(f"FAIL {name}: {type(error).__name__}: {error}", flush=True)
            wrong += 1
    return wrong


if __name__ == "__main__":
    if len(sys.argv) != 3 or sys.argv[1] != "--addr":
        print("usage: compat.py --addr HOST:PORT", file=sys.stderr)
        sys.exit(2)
    status = 1 if asyncio.run(main(sys.argv[2].split(","))) else 0
    # The client's native threads cannot be stopped, and crash if they enter an interpreter that is shutting down.
    # So the process exits without finalizing it. Every line has been flushed.
    os._exit(status)
