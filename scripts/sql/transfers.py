"""Transfers money between accounts in SQL transactions, sums the accounts and splits their regions, until SIGTERM.

Every sum must be the total, whether it reads the table or its index. Each transfer is also a row of a journal: at the
end the journal has every acknowledged transfer, none that failed before its COMMIT, and explains every balance.
Prints a line for each round in which transfers were committed and sums were read.
"""

import argparse
import itertools
import random
import signal
import subprocess
import sys
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from tinysql import Session, SqlError, arguments

ACCOUNTS, BALANCE, WRITERS = 200, 1000, 3
TRANSFERS_IN_ROUND, SUMS_IN_ROUND = 30, 10
SUMS = [
    "select sum(balance), count(*) from accounts ignore index (by_balance)",
    "select sum(balance), count(*) from accounts use index (by_balance)",
]


class Bank:
    """The writers, and what they were told."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.stopping = threading.Event()
        self.numbers = itertools.count()
        self.acknowledged: set[int] = set()
        self.undetermined: set[int] = set()

    def write(self, seed: int) -> None:
        session, choose = Session(self.options), random.Random(seed)
        while not self.stopping.is_set():
            number, amount = next(self.numbers), choose.randint(1, 50)
            payer, payee = choose.sample(range(ACCOUNTS), 2)
            try:
                session.run("begin")
                balance = {it: was for it, was in session.run(f"select * from accounts where id in ({payer}, {payee})")}
                session.run(f"replace into accounts values ({payer}, {balance[payer] - amount}),"
                            f" ({payee}, {balance[payee] + amount})")
                session.insert("journal", [(number, payer, payee, amount)])
                self.undetermined.add(number)
                session.run("commit")
                self.acknowledged.add(number)
            except SqlError:
                session.run("rollback")

    def audit(self, session: Session) -> None:
        journal = session.run("select * from journal")
        numbers = {row[0] for row in journal}
        if not self.acknowledged <= numbers <= self.undetermined:
            sys.exit(f"FAIL lost: {self.acknowledged - numbers}; never committed: {numbers - self.undetermined}")
        expected = Counter(dict.fromkeys(range(ACCOUNTS), BALANCE))
        for _, payer, payee, amount in journal:
            expected.update({payer: -amount, payee: amount})
        if sorted(session.run("select * from accounts")) != sorted(expected.items()):
            sys.exit("FAIL the balances differ from the journal")


def check_sum(session: Session, query: str) -> bool:
    """Whether the query was answered. Ends the program if the answer is wrong."""
    try:
        answer = session.run(query)
    except SqlError as error:
        print(f"no answer: {error}", flush=True)
        return False
    if answer != [(ACCOUNTS * BALANCE, ACCOUNTS)]:
        sys.exit(f"FAIL {query}: {answer}")
    return True


def split(session: Session, choose: random.Random) -> None:
    try:
        if choose.random() < 0.5:
            session.split(session.row_key("accounts", choose.randrange(ACCOUNTS)))
        else:
            session.split(session.index_key("accounts", 1, BALANCE + choose.randint(-80, 80)))
    except (SqlError, subprocess.CalledProcessError) as error:
        print(f"no split: {error}", flush=True)


def main() -> None:
    options = arguments(__doc__).parse_args()
    session, bank, choose = Session(options), Bank(options), random.Random(0)
    signal.signal(signal.SIGTERM, lambda *_: bank.stopping.set())
    session.run("create table accounts (id bigint primary key, balance bigint, index by_balance (balance))")
    session.run("create table journal (id bigint primary key, payer bigint, payee bigint, amount bigint)")
    session.insert("accounts", [(account, BALANCE) for account in range(ACCOUNTS)])
    regions, sums = len(session.regions()), 0
    with ThreadPoolExecutor(WRITERS) as pool:
        writers = [pool.submit(bank.write, seed) for seed in range(WRITERS)]
        try:
            wanted = (TRANSFERS_IN_ROUND, SUMS_IN_ROUND)
            while not bank.stopping.is_set() and not any(writer.done() for writer in writers):
                sums += check_sum(session, choose.choice(SUMS))
                if len(bank.acknowledged) >= wanted[0] and sums >= wanted[1]:
                    split(session, choose)
                    print(f"round: {len(bank.acknowledged)} transfers, {sums} sums", flush=True)
                    wanted = (len(bank.acknowledged) + TRANSFERS_IN_ROUND, sums + SUMS_IN_ROUND)
        finally:
            bank.stopping.set()
    for writer in writers:
        writer.result()
    bank.audit(session)
    splits = len(session.regions()) - regions
    if splits <= 0:
        sys.exit("FAIL no region was split")
    print(f"{len(bank.acknowledged)} transfers, {splits} splits, {sums} sums, all right; balances match the journal")


if __name__ == "__main__":
    main()
