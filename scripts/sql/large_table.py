"""Loads a table of a given size, and reads all of it with SELECT *, which returns each region in one response.

The table is read when it has reached nine tenths of the default size of a region, and again when it is complete.
"""

import hashlib
import sys

from tinysql import Session, arguments

ROW_BYTES, ROWS_IN_MIB = 8192, 128
FULL_REGION_MIB = 130


def text(number: int) -> str:
    return hashlib.shake_128(str(number).encode()).hexdigest(ROW_BYTES // 2)


def read(session: Session, mib: int) -> None:
    seen = []
    for number, body in session.stream("select * from large"):
        if body != text(number):
            sys.exit(f"FAIL row {number} differs")
        seen.append(number)
    if sorted(seen) != list(range(mib * ROWS_IN_MIB)):
        sys.exit(f"FAIL {len(seen)} rows instead of {mib * ROWS_IN_MIB}, or other ones")
    first, last = session.row_key("large", 0), session.row_key("large", len(seen) - 1)
    regions = 1 + sum(first < start <= last for start, _ in session.regions())
    print(f"{len(seen)} rows, {mib} MiB, all as inserted; regions: {regions}", flush=True)


def main() -> None:
    parser = arguments(__doc__)
    parser.add_argument("--mib", type=int, required=True)
    options = parser.parse_args()
    session = Session(options)
    session.run("create table large (id bigint primary key, body text)")
    for mib in range(1, options.mib + 1):
        session.insert("large", [(it, text(it)) for it in range((mib - 1) * ROWS_IN_MIB, mib * ROWS_IN_MIB)])
        if mib in (FULL_REGION_MIB, options.mib):
            read(session, mib)


if __name__ == "__main__":
    main()
