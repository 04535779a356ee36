"""Runs seeded queries on TinySQL and on SQLite, over the same tables, and fails if an answer differs.

The tables and an index span several regions, and statistics are collected halfway. Operands always have the type of
their operator, since TinySQL has no casts. Reals are multiples of a quarter, so that sums do not depend on their order.
"""

import random
import sqlite3
import sys
from collections import Counter

from tinysql import Row, Session, SqlError, arguments, literal

ROWS = {"t": 120, "u": 30}
COLUMNS = {"int": ["id", "a", "b", "n"], "real": ["x", "y"], "text": ["s", "r"]}
SCHEMA = "id bigint primary key, a bigint, b int, n bigint, x double, y double, s varchar(20), r varchar(20)"
INDEXES = ["index ia on t (a)", "index isb on t (s, b)", "unique index iu on t (n)", "index ix on t (x)",
           "index ua on u (a)"]
TEXTS = ["", "a", "a ", "ab", "B", "abcdefgh", "abcdefghi", "zz"]


class Generator(random.Random):
    """Values, expressions and queries."""

    def value(self, kind: str) -> object:
        if kind == "text":
            return self.choice(TEXTS)
        if kind == "real":
            return self.randint(-12, 12) / 4
        return self.choice([-40000, -129, 200, 70000]) if self.random() < 0.08 else self.randint(-6, 12)

    def row(self, number: int) -> Row:
        values = [self.value("int"), self.value("int"), 50 - number]
        values += [self.value(kind) for kind in ("real", "real", "text", "text")]
        return (number, *(None if self.random() < 0.15 else value for value in values))

    def column(self, kind: str | None = None) -> str:
        return "t." + self.choice(COLUMNS[kind or self.choice(list(COLUMNS))])

    def term(self, kind: str, depth: int) -> str:
        """An expression that depends on the row."""
        shape = self.randrange(7) if depth > 0 else -1
        if shape == 0:
            return f"ifnull({self.term(kind, depth - 1)}, {self.operand(kind, depth - 1)})"
        if shape == 1:
            return f"if({self.condition(depth - 1)}, {self.term(kind, depth - 1)}, {self.operand(kind, depth - 1)})"
        if shape in (2, 3) and kind != "text":
            return f"({self.term(kind, depth - 1)} {self.choice('+-*')} {self.operand(kind, 0)})"
        if shape == 4 and kind == "int":
            return f"length({self.term('text', depth - 1)})"
        if shape == 4 and kind == "real":
            return f"({self.term(kind, depth - 1)} / {self.choice([0.0, 2.0, 0.5])})"
        return self.column(kind)

    def operand(self, kind: str, depth: int) -> str:
        return literal(self.value(kind)) if self.random() < 0.6 else self.term(kind, depth)

    def condition(self, depth: int) -> str:
        kind, shape = self.choice(list(COLUMNS)), self.randrange(9 if depth > 0 else 5)
        if shape >= 6:
            return f"({self.condition(depth - 1)} {self.choice(['and', 'or', 'or'])} {self.condition(depth - 1)})"
        if shape == 5:
            return f"(not {self.condition(depth - 1)})"
        left, negation = self.term(kind, depth), self.choice(["", "not "])
        if shape == 0:
            return f"({left} is {negation}null)"
        if shape == 1:
            return f"({left} {negation}in ({', '.join(self.operand(kind, 0) for _ in range(self.randint(1, 4)))}))"
        return f"({left} {self.choice(['<', '<=', '>', '>=', '=', '<>'])} {self.operand(kind, depth)})"

    def aggregate(self) -> str:
        function = self.choice(["count", "sum", "min", "max"])
        kind = self.choice(["int", "real"] if function == "sum" else list(COLUMNS))
        return "count(*)" if self.random() < 0.2 else f"{function}({self.term(kind, 1)})"

    def query(self) -> str:
        shape = self.randrange(6)
        where = f"where {self.condition(self.randrange(3))}" if self.random() < 0.9 else ""
        columns = ", ".join(self.column() for _ in range(self.randint(1, 3)))
        aggregates = ", ".join(self.aggregate() for _ in range(self.randint(1, 3)))
        if shape == 0:
            return f"select {aggregates} from t {where}"
        if shape == 1:
            return f"select {aggregates}, {columns} from t {where} group by {columns}"
        if shape == 2:
            keys = [self.term(self.choice(list(COLUMNS)), 1) for _ in range(self.randrange(3))] + ["t.id"]
            order = ", ".join(key + self.choice(["", " desc"]) for key in keys)
            return f"select t.id, {columns} from t {where} order by {order} limit {self.randint(1, 15)}"
        if shape == 3:
            return f"select u.id, {columns} from t join u on t.a = u.{self.choice(['id', 'a', 'b'])} {where}"
        return f"select {columns} from t {where}"


def create(session: Session, sqlite: sqlite3.Connection, generator: Generator) -> None:
    for table, count in ROWS.items():
        rows = [generator.row(number) for number in range(-5, count - 5)]
        session.run(f"create table {table} ({SCHEMA})")
        session.insert(table, rows)
        sqlite.execute(f"create table {table} ({SCHEMA})")
        sqlite.executemany(f"insert into {table} values (?, ?, ?, ?, ?, ?, ?, ?)", rows)
    for index in INDEXES:
        session.run(f"create {index}")
    for key in (session.index_key("t", 1, 3), session.row_key("t", 4), session.row_key("t", 60)):
        session.split(key)


def main() -> int:
    parser = arguments(__doc__)
    parser.add_argument("--queries", type=int, required=True)
    parser.add_argument("--seed", type=int, required=True)
    options = parser.parse_args()
    session, sqlite, generator = Session(options), sqlite3.connect(":memory:"), Generator(options.seed)
    create(session, sqlite, generator)
    different = with_rows = 0
    for number in range(options.queries):
        if number == options.queries // 2:
            session.run("analyze table t, u")
        query = generator.query()
        expected = sqlite.execute(query.replace("if(", "iif(")).fetchall()
        try:
            actual = session.run(query)
        except SqlError as error:
            actual = [(repr(error),)]
        with_rows += bool(expected)
        if actual != expected if "order by" in query else Counter(actual) != Counter(expected):
            different += 1
            print(f"query {number}: {query}\n  SQLite:  {expected[:20]}\n  TinySQL: {actual[:20]}", flush=True)
    print(f"{options.queries} queries, {with_rows} with rows, {different} different from SQLite")
    return 1 if different else 0


if __name__ == "__main__":
    sys.exit(main())
