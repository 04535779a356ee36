"""Shows what bench/endurance.sh measured, as report.md, report.json and report.svg.

  bench_endurance_report.py FOLDER CONDITIONS

FOLDER holds systems.txt (name, version) and phases.jsonl, which bench_endurance.py writes.
"""

import json
import math
import sys
from pathlib import Path

from bench_report import Figures, label, table

PHASES = {"insert": "Inserts", "mixed": "Half reads, half updates", "cold-read": "Cold reads"}
COLOURS = {"nokv": "#0077bb", "baseline": "#999999", "etcd": "#ee7733"}
COMPARED = ("per_second", "p99_us", "servers_cpu_us", "driver_cpu_us", "disk_bytes", "peak_memory_bytes")
# The field of a window -> the title of its axis, and how many of the field make one unit there.
PLOTTED = {"per_second": ("operations a second", 1), "p99_us": ("p99 in ms", 1_000)}
PLOT_WIDTH, PLOT_HEIGHT, COLUMN_WIDTH, ROW_HEIGHT = 320, 180, 400, 250
MIB = 1 << 20


def ratios(phases: list[Figures]) -> list[Figures]:
    """NoKV's figures over those of each other system, in the phases that both have run."""
    ours = {one["phase"]: one for one in phases if one["system"] == "nokv"}
    return [
        {"phase": other["phase"], "against": other["system"]}
        | {field: ours[other["phase"]][field] / other[field] if other[field] else None for field in COMPARED}
        for other in phases
        if other["system"] != "nokv" and other["phase"] in ours
    ]


def shown(value: float | None, style: str) -> str:
    return "-" if value is None else format(value, style)


def result(one: Figures) -> list[str]:
    speed = [f"{one['per_second']:,.0f}", f"{one['p99_us'] / 1_000:,.1f}", shown(one["slowest_share"], ".0%")]
    cpu = [f"{one[field]:,.0f}" for field in ("servers_cpu_us", "driver_cpu_us")]
    sizes = [f"{one[f'{name}_bytes'] / MIB:,.0f}" for name in ("written", "read", "disk", "peak_memory")]
    return [one["phase"], one["system"], *speed, *cpu, *sizes, str(one["errors"])]


def markdown(heading: str, phases: list[Figures]) -> str:
    out = ["# Endurance", "", heading, ""]
    heads = "phase | system | per second | p99 ms | slowest 10 s | servers' CPU µs | driver's CPU µs"
    out += table(f"{heads} | written MiB | read MiB | disk MiB | peak MiB | errors", [result(one) for one in phases])
    out += [
        "Rates and latencies are of successful operations, and CPU time is for each of them. The slowest ten seconds",
        "are a share of the mean rate. Bytes and disk space are of all three nodes. Peak memory is of the largest node",
        "since its start, with mapped files. go-ycsb does not retry, so write conflicts are errors.",
        "",
    ]
    if compared := ratios(phases):
        lines = [[one["phase"], one["against"], *(shown(one[field], ".2f") for field in COMPARED)] for one in compared]
        out += ["## Ratios", "", "NoKV's figure divided by the other's.", ""]
        out += table("phase | compared with | rate | p99 | servers' CPU | driver's CPU | disk | peak memory", lines)
    return "\n".join(out)


def ticks(highest: float) -> list[float]:
    """At most five round steps from 0 that reach the value."""
    highest = highest or 1
    power = 10.0 ** math.floor(math.log10(highest / 5))
    step = next(power * factor for factor in (1, 2, 5, 10) if 5 * power * factor >= highest)
    return [step * count for count in range(math.ceil(highest / step) + 1)]


def plot(systems: list[Figures], field: str) -> list[str]:
    """A step for each window. One in which no operation ended has no p99, and leaves a gap."""
    title, unit = PLOTTED[field]
    length: float = max(one["seconds"] for one in systems)
    levels = ticks(max(window[field] or 0 for one in systems for window in one["windows"]) / unit)

    def x(second: float) -> float:
        return round(PLOT_WIDTH * second / length, 1)

    def y(value: float) -> float:
        return round(PLOT_HEIGHT * (1 - value / levels[-1]), 1)

    out = [label(0, -10, "start", f"{PHASES[systems[0]['phase']]}: {title}")]
    for level in levels:
        out.append(f'<path d="M0 {y(level)}H{PLOT_WIDTH}" stroke="{"#ddd" if level else "#555"}"/>')
        out.append(label(-6, y(level) + 4, "end", f"{level:,g}"))
    out += [label(x(tick), PLOT_HEIGHT + 18, "middle", f"{tick:g} s") for tick in ticks(length) if tick <= length]
    for one in systems:
        steps, pen = "", "M"
        for window in one["windows"]:
            if window[field] is not None:
                steps += f"{pen}{x(window['start'])} {y(window[field] / unit)}H{x(window['end'])}"
            pen = "M" if window[field] is None else "L"
        out.append(f'<path d="{steps}" fill="none" stroke="{COLOURS[one["system"]]}" stroke-width="2"/>')
    return out


def chart(versions: dict[str, str], phases: list[Figures]) -> str:
    """A row for each phase, with its rate on the left and its p99 on the right."""
    rows = [systems for name in PHASES if (systems := [one for one in phases if one["phase"] == name])]
    size = f"{COLUMN_WIDTH * len(PLOTTED) + 20} {ROW_HEIGHT * len(rows) + 40}"
    out = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {size}" style="font: 13px sans-serif">',
        '<rect width="100%" height="100%" fill="white"/>',
    ]
    for left, (system, version) in zip(range(70, 820, 250), versions.items(), strict=False):
        out.append(f'<path d="M{left} 20h20" stroke="{COLOURS[system]}" stroke-width="4"/>')
        out.append(label(left + 26, 24, "start", version if version.startswith(system) else f"{system}: {version}"))
    for row, systems in enumerate(rows):
        for column, field in enumerate(PLOTTED):
            corner = f"{70 + COLUMN_WIDTH * column} {70 + ROW_HEIGHT * row}"
            out += [f'<g transform="translate({corner})">', *plot(systems, field), "</g>"]
    return "\n".join([*out, "</svg>", ""])


def report(folder: Path, conditions: str) -> None:
    systems, lines = ((folder / name).read_text("utf-8").splitlines() for name in ("systems.txt", "phases.jsonl"))
    versions = {system: version for system, _, version in (line.partition(" ") for line in systems)}
    phases = sorted(map(json.loads, lines), key=lambda one: list(PHASES).index(one["phase"]))
    whole = {"versions": versions, "conditions": conditions, "ratios": ratios(phases), "phases": phases}
    text = markdown("; ".join([*(f"{name}: {version}" for name, version in versions.items()), conditions]), phases)
    contents = {"json": json.dumps(whole, indent=2) + "\n", "md": text, "svg": chart(versions, phases)}
    for ending, content in contents.items():
        (folder / f"report.{ending}").write_text(content, encoding="utf-8")
    print(f"{text}\nreport: {folder}/report.md, report.json, report.svg")


if __name__ == "__main__":
    match sys.argv[1:]:
        case [directory, words]:
            report(Path(directory), words)
        case _:
            raise SystemExit(__doc__)
