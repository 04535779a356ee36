"""Shows what bench/vs_etcd.sh measured: one line for a row, or the whole run as report.md, report.json and report.svg.

  bench_report.py row FOLDER NAME
  bench_report.py report FOLDER OURS CONDITIONS

FOLDER holds rows.txt (name, measure, floor, aim, what the row compares with), skipped.txt, limits.json (nokv bench
limits --json) and rows/. There, NAME.limits.json has the disk right before the row. NAME.json is the output of nokv
bench run --json for both sides; else NAME.SIDE.TURN.PROCESS.json is that of one process in one turn.
"""

import json
import math
import statistics
import sys
from dataclasses import asdict, dataclass
from html import escape
from pathlib import Path
from typing import Any

SIDES = ("ours", "other")
# What is compared -> its field and its unit. Of all but the first, less is better.
MEASURES = {
    "throughput": ("per_second", "/s"),
    "p50": ("p50_us", " µs p50"),
    "p99": ("p99_us", " µs p99"),
    "cpu": ("servers_cpu_us", " µs CPU"),
    "written": ("written_per_value_byte", " bytes per byte"),
}
MISSED = "BELOW THE FLOOR"
Figures = dict[str, Any]


@dataclass
class Row:
    name: str
    measure: str
    floor: float | None
    aim: float | None
    against: str
    ours: Figures
    other: Figures
    disk: Figures

    def over_other(self, figure: float) -> float:
        other = float(self.other[MEASURES[self.measure][0]])
        return figure / other if other else math.nan

    def ratio(self) -> float:
        return self.over_other(self.ours[MEASURES[self.measure][0]])

    def gain(self, ratio: float) -> float:
        """A ratio, turned so that more is better."""
        return ratio if self.measure == "throughput" else 1 / ratio if ratio else math.nan

    def gain_at(self, bound: float) -> float:
        """The gain that meets a floor or an aim. These are ratios, but for bytes written, where they are our figure."""
        return self.gain(self.over_other(bound) if self.measure == "written" else bound)

    def verdict(self) -> str:
        """Failed operations are not timed, so a row with errors has no verdict."""
        if errors := self.ours["errors"] + self.other["errors"]:
            return f"{errors} ERRORS"
        gain = self.gain(self.ratio())
        if self.aim is not None and gain >= self.gain_at(self.aim):
            return "aim"
        return "-" if self.floor is None else "floor" if gain >= self.gain_at(self.floor) else MISSED

    def shown(self, side: Figures) -> str:
        field, unit = MEASURES[self.measure]
        decimals = 1 if self.measure == "written" else 0
        return f"{side[field]:,.{decimals}f}{unit}"


def read_json(path: Path) -> Any:
    return json.loads(path.read_text(encoding="utf-8"))


def together(processes: list[Figures]) -> Figures:
    """One turn of processes that ran at once. Each has seen all of the servers' CPU time. A latency is the worst
    process's, which the latency of all together cannot exceed."""
    rate = sum(one["per_second"] for one in processes)
    cpu = statistics.mean(one["servers_cpu_us"] * one["per_second"] for one in processes)
    worst = {field: max(one[field] for one in processes) for field in ("p50_us", "p99_us")}
    errors = sum(one["errors"] for one in processes)
    return {"per_second": rate, "servers_cpu_us": cpu / rate if rate else 0, "errors": errors, **worst}


def medians(turns: list[Figures]) -> Figures:
    figures = {field: statistics.median_high(turn[field] for turn in turns) for field in turns[0]}
    rates = [turn["per_second"] for turn in turns]
    return {**figures, "errors": sum(turn["errors"] for turn in turns), "turns_per_second": rates}


def read_side(rows: Path, name: str, side: str) -> Figures:
    """Timelines stay in the row's own file."""
    if (both := rows / f"{name}.json").exists():
        figures = read_json(both)["targets"][SIDES.index(side)]
        return {field: value for field, value in figures.items() if field not in ("timeline", "percentiles")}
    turns: dict[int, list[Figures]] = {}
    for path in rows.glob(f"{name}.{side}.*.json"):
        turns.setdefault(int(path.name.split(".")[2]), []).append(read_json(path)["targets"][0])
    return medians([together(turns[turn]) for turn in sorted(turns)])


def read_rows(folder: Path) -> list[Row]:
    rows = []
    for line in (folder / "rows.txt").read_text(encoding="utf-8").splitlines():
        name, measure, *bounds, against = line.split(maxsplit=4)
        floor, aim = (None if bound == "-" else float(bound) for bound in bounds)
        ours, other = (read_side(folder / "rows", name, side) for side in SIDES)
        limits = read_json(folder / "rows" / f"{name}.limits.json")["limits"]
        disk = next(limit for limit in limits if limit["name"] == "fdatasync after an append")
        rows.append(Row(name, measure, floor, aim, against, ours, other, disk))
    return rows


def table(heads: str, lines: list[list[str]]) -> list[str]:
    cells = [heads.split(" | "), ["---"] * (heads.count("|") + 1), *lines]
    return [*(f"| {' | '.join(line)} |" for line in cells), ""]


def result(row: Row) -> list[str]:
    bounds = ["-" if bound is None else f"{bound:g}" for bound in (row.floor, row.aim)]
    sides = [row.shown(row.ours), row.shown(row.other)]
    return [row.name, row.against, *sides, f"{row.ratio():.2f}", *bounds, row.verdict()]


def details(row: Row) -> list[str]:
    def both(field: str) -> str:
        return ", ".join(f"{side[field]:.0f}" if field in side else "-" for side in (row.ours, row.other))

    fields = ("p50_us", "p99_us", "servers_cpu_us", "client_cpu_us", "errors", "retries", "steal_percent")
    turns = ", ".join(" ".join(f"{rate:.0f}" for rate in side["turns_per_second"]) for side in (row.ours, row.other))
    return [row.name, *map(both, fields), turns, f"{row.disk['per_second']:.0f}", f"{row.disk['load_average']:.1f}"]


def markdown(heading: str, rows: list[Row], skipped: list[str], limits: list[Figures]) -> str:
    out = ["# Benchmark", "", heading, ""]
    out += table("row | compared with | NoKV | other | ratio | floor | aim | verdict", [result(row) for row in rows])
    out += [line for reason in skipped for line in (f"Not measured: {reason}.", "")]
    out += ["## Details", "", "Each cell has NoKV's figure, then the other's. CPU time is per operation.", ""]
    heads = "row | p50 µs | p99 µs | servers' CPU µs | client's CPU µs | errors | retries | steal % | rates of turns"
    out += table(f"{heads} | fdatasync/s | load", [details(row) for row in rows])
    out += ["## Limits of this machine", "", "Before the first row. An echo's CPU time is that of both ends.", ""]
    lines = [[one["name"], f"{one['per_second']:.0f}", f"{one['cpu_us']:.2f}"] for one in limits]
    return "\n".join(out + table("what | per second | CPU µs each", lines))


def label(left: float, top: float, anchor: str, words: str) -> str:
    return f'<text x="{left}" y="{top}" text-anchor="{anchor}">{escape(words)}</text>'


def chart(rows: list[Row]) -> str:
    """A bar for each row, from parity to its gain, on a logarithmic scale from 1/8 to 16."""

    def x(gain: float) -> float:
        return round(380 + 50 * min(max(math.log2(gain) if gain > 0 else -3, -3), 4), 1)

    end = 56 + 24 * len(rows)
    marks = " Solid mark: floor. Dotted mark: aim. Red: missed." if any(row.floor or row.aim for row in rows) else ""
    out = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 860 {end + 30}" style="font: 13px sans-serif">',
        '<rect width="100%" height="100%" fill="white"/>',
        label(430, 22, "middle", f"How many times better NoKV is.{marks}"),
    ]
    for gain in (0.125, 0.25, 0.5, 1, 2, 4, 8, 16):
        out.append(f'<path d="M{x(gain)} 40V{end}" stroke="{"#555" if gain == 1 else "#ddd"}"/>')
        out.append(label(x(gain), end + 18, "middle", f"{gain:g}" if gain >= 1 else f"1/{1 / gain:g}"))
    for top, row in zip(range(48, end, 24), rows, strict=False):
        gain = row.gain(row.ratio())
        colour = "#4477aa" if row.verdict() in ("aim", "floor", "-") else "#cc3311"
        out.append(f'<path d="M{x(1)} {top + 8}H{x(gain)}" stroke="{colour}" stroke-width="14"/>')
        for bound, dashes in ((row.floor, "none"), (row.aim, "2")):
            if bound is not None:
                mark = f'd="M{x(row.gain_at(bound))} {top - 2}v20" stroke-dasharray="{dashes}"'
                out.append(f'<path {mark} stroke="black" stroke-width="2"/>')
        name = row.name if row.measure == "throughput" else f"{row.name} ({row.measure})"
        out.append(label(220, top + 13, "end", name))
        out += [label(630, top + 13, "end", f"{gain:.2f}"), label(645, top + 13, "start", row.against)]
    return "\n".join([*out, "</svg>", ""])


def report(folder: Path, ours: str, conditions: str) -> None:
    rows, limits = read_rows(folder), read_json(folder / "limits.json")["limits"]
    skipped = path.read_text(encoding="utf-8").splitlines() if (path := folder / "skipped.txt").exists() else []
    judged = [{**asdict(row), "ratio": row.ratio(), "verdict": row.verdict()} for row in rows]
    whole = {"ours": ours, "conditions": conditions, "limits": limits, "rows": judged, "skipped": skipped}
    text = markdown(f"{ours}; {conditions}.", rows, skipped, limits)
    for ending, content in (("json", json.dumps(whole, indent=2) + "\n"), ("md", text), ("svg", chart(rows))):
        (folder / f"report.{ending}").write_text(content, encoding="utf-8")
    print(f"{text}\nreport: {folder}/report.md, report.json, report.svg; pages of rows: {folder}/rows/*.html")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["row", directory, wanted]:
            line = "{0}: {2} against {3} ({1}) = {4}; floor {5}, aim {6}: {7}"
            print(line.format(*next(result(row) for row in read_rows(Path(directory)) if row.name == wanted)))
        case ["report", directory, version, words]:
            report(Path(directory), version, words)
        case _:
            raise SystemExit(__doc__)
