"""The endurance benchmark gives each window its own rate and p99, and counts failures but not cancelled operations."""

import contextlib
import io
import json
import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from xml.etree import ElementTree

sys.path.insert(0, str(Path(__file__).parent.parent / "lib"))
import bench_endurance
import bench_endurance_report
from bench_test import program

SECOND = 1_000_000
BEGIN = 1_700_000_000 * SECOND


def raw(kind: str, ended: float, latency_us: int = 100, count: int = 1) -> list[str]:
    """go-ycsb's lines for operations that ended so many seconds after BEGIN."""
    kinds = [kind] if kind.endswith("_ERROR") else [kind, "TOTAL"]
    return [f"{name},{BEGIN + round(ended * SECOND) - latency_us},{latency_us}\n" for name in kinds] * count


def timeline(seconds: float, *operations: list[str]) -> bench_endurance.Timeline:
    made = bench_endurance.Timeline()
    lines = [bench_endurance.HEADER, *(line for some in operations for line in some)]
    made.add(lines, BEGIN, BEGIN + round(seconds * SECOND))
    return made


def column(windows: list[dict[str, float]], field: str) -> list[float]:
    return [window[field] for window in windows]


class Windows(unittest.TestCase):
    def test_p99_is_the_nearest_rank(self) -> None:
        samples = (range(1, 101), range(1, 102), range(1, 1001), [7], [])
        self.assertEqual([bench_endurance.p99(sample) for sample in samples], [99, 100, 990, 7, None])

    def test_a_slow_window_does_not_raise_the_p99_of_the_next(self) -> None:
        figures = timeline(4, raw("READ", 3, 200, 100), raw("UPDATE", 1, 9_000, 50)).figures(2)
        self.assertEqual(column(figures["windows"], "p99_us"), [9_000, 200])
        self.assertEqual(column(figures["windows"], "per_second"), [25, 50])
        self.assertEqual((figures["operations"], figures["per_second"], figures["p99_us"]), (150, 37.5, 9_000))

    def test_a_stall_has_no_rate_and_its_latency_shows_when_it_ends(self) -> None:
        windows = timeline(3, raw("READ", 0.5), raw("READ", 2.5, 2 * SECOND)).windows(1)
        self.assertEqual(column(windows, "per_second"), [1, 0, 1])
        self.assertEqual(column(windows, "p99_us"), [100, None, 2 * SECOND])

    def test_the_last_window_has_its_own_length(self) -> None:
        for seconds, ends, rate in (10.5, [5, 10.5], 2), (13, [5, 10, 13], 11 / 3), (0.5, [0.5], 22):
            windows = timeline(seconds, raw("READ", seconds - 0.1, count=11)).windows(5)
            self.assertEqual((column(windows, "end"), windows[-1]["per_second"]), (ends, rate))

    def test_the_slowest_ten_seconds_may_begin_at_any_second(self) -> None:
        seconds = (raw("INSERT", second + 0.5, count=1 if 5 <= second < 15 else 3) for second in range(20))
        self.assertEqual(timeline(20, *seconds).figures(10)["slowest_share"], 0.5)
        self.assertIsNone(timeline(9.9, raw("INSERT", 1)).figures(10)["slowest_share"])

    def test_failures_are_counted_but_not_timed_and_cancelled_operations_are_neither(self) -> None:
        late = raw("READ_ERROR", 2.001, 5_000, 63) + raw("READ", 2.001, 5_000)
        figures = timeline(2, raw("READ", 1), raw("UPDATE_ERROR", 1.9, 8_000, 2), late).figures(1)
        self.assertEqual((figures["operations"], figures["p99_us"], figures["errors"]), (1, 100, 2))
        self.assertEqual(figures["errors_by_kind"], {"update": 2})

    def test_a_second_run_follows_without_its_pause(self) -> None:
        both = timeline(1.5, raw("READ", 0.2))
        both.add([bench_endurance.HEADER, *raw("READ", 60.7, count=2)], BEGIN + 60 * SECOND, BEGIN + 61_500_000)
        self.assertEqual(column(both.windows(1), "operations"), [1, 0, 2])

    def test_a_phase_without_a_success_fails(self) -> None:
        with self.assertRaisesRegex(SystemExit, "5 failed"):
            timeline(1, raw("READ_ERROR", 0.5, count=5)).figures(1)
        with self.assertRaisesRegex(SystemExit, "no raw measurements"):
            bench_endurance.Timeline().add([], BEGIN, BEGIN + SECOND)


class Driver(unittest.TestCase):
    def run_phase(self, script: str, server: int, seconds: int = 600) -> None:
        driver = program(self, f"echo '***** properties'; {script}")
        servers = bench_endurance.Servers([server], driver.parent)
        bench_endurance.Phase("cold-read", servers, io.StringIO()).run([str(driver)], seconds)

    def test_measurements_that_may_be_cut_short_are_refused(self) -> None:
        with self.assertRaisesRegex(SystemExit, "before it had written"):
            self.run_phase("echo Run finished; exit 1", os.getpid())
        with self.assertRaisesRegex(SystemExit, "without a result.*refused"):
            self.run_phase("echo refused", os.getpid())

    def test_a_dead_server_ends_the_phase(self) -> None:
        with subprocess.Popen(["true"]) as server:
            server.wait()
        with self.assertRaisesRegex(SystemExit, "a server has exited"):
            self.run_phase("exec sleep 600", server.pid)


class Report(unittest.TestCase):
    def test_ratios_are_of_the_same_phase_and_the_plot_has_a_gap_in_a_stall(self) -> None:
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        costs = dict.fromkeys(("written_bytes", "read_bytes", "disk_bytes", "peak_memory_bytes"), 2 << 20)
        costs |= {"servers_cpu_us": 400, "driver_cpu_us": 0}
        lines = []
        for system, phase, count in ("nokv", "mixed", 30), ("nokv", "cold-read", 3), ("etcd", "mixed", 15):
            figures = timeline(3, raw("READ", 0.5, 2_000, count), raw("READ", 2.5, 2_000, count)).figures(1)
            lines.append(json.dumps({"system": system, "phase": phase, **costs, **figures}))
        (folder / "phases.jsonl").write_text("\n".join(lines))
        (folder / "systems.txt").write_text("nokv nokv <0.5>\netcd etcd 3.7\n")

        with contextlib.redirect_stdout(io.StringIO()) as printed:
            bench_endurance_report.report(folder, "few records")
        self.assertIn("| mixed | nokv | 20 | 2.0 | - | 400 | 0 | 2 | 2 | 2 | 2 | 0 |", printed.getvalue())
        self.assertIn("| mixed | etcd | 2.00 | 1.00 | 1.00 | - | 1.00 | 1.00 |", printed.getvalue())
        self.assertEqual(column(json.loads((folder / "report.json").read_text())["ratios"], "per_second"), [2])
        chart = ElementTree.parse(folder / "report.svg").getroot()
        self.assertIn("nokv <0.5>", chart.itertext())
        curves = [path.attrib["d"] for path in chart.iterfind(".//*[@fill='none']")]
        self.assertEqual([curve.count("M") for curve in curves], [1, 1, 2, 2, 1, 2])


if __name__ == "__main__":
    unittest.main()
