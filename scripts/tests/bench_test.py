"""The benchmark's report judges each measure in its own direction, both builds get the same data, go-ycsb's failures
are counted, and the proxy delays the chosen processes only."""

import contextlib
import io
import json
import os
import socket
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path
from xml.etree import ElementTree

sys.path.insert(0, str(Path(__file__).parent.parent / "lib"))
import bench_report
import bench_ycsb
import delaying_proxy

# Records its arguments, and answers as much as vs_etcd.sh reads.
FAKE_NOKV = """echo "$*" >>"$0.calls"
case "$1 $2" in
  serve*) echo ready: && exec sleep 600 ;;
  regions*) echo 7 ;;
  "bench limits") echo '{"limits":[{"name":"fdatasync after an append","per_second":1,"cpu_us":1,"load_average":0}]}' ;;
  "bench run") echo '{"targets":[{"per_second":1,"p50_us":1,"p99_us":1,"servers_cpu_us":1,"errors":0}]}' ;;
esac"""


def program(test, script):
    path = Path(test.enterContext(tempfile.TemporaryDirectory())) / "program"
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)
    return path


def figures(value, **others):
    return {"per_second": value, "p50_us": value, "p99_us": value, "servers_cpu_us": value, "errors": 0, **others}


class Report(unittest.TestCase):
    def test_rates_must_be_high_and_costs_low(self):
        def verdicts(measure, floor, aim, **others):
            rows = (
                bench_report.Row("row", measure, floor, aim, "etcd", figures(ours, **others), figures(100), {})
                for ours in (40, 100, 300)
            )
            return [row.verdict() for row in rows]

        self.assertEqual(verdicts("throughput", 1, 3), [bench_report.MISSED, "floor", "aim"])
        self.assertEqual(verdicts("p99", 1, 0.4), ["aim", "floor", bench_report.MISSED])
        self.assertEqual(verdicts("cpu", None, None), ["-"] * 3)
        self.assertEqual(verdicts("throughput", 1, 3, errors=2), ["2 ERRORS"] * 3)
        self.assertEqual(verdicts("throughput", 1, None), [bench_report.MISSED, "floor", "floor"])
        self.assertEqual(verdicts("throughput", None, 3), ["-", "-", "aim"])

    def test_the_bounds_of_bytes_written_are_not_ratios(self):
        def result(ours):
            sides = (figures(1, written_per_value_byte=written) for written in (ours, 13))
            return bench_report.result(bench_report.Row("row", "written", 16, 12, "etcd", *sides, {}))

        self.assertEqual([result(ours)[-1] for ours in (12, 16, 16.4)], ["aim", "floor", bench_report.MISSED])
        self.assertEqual(result(16.4)[2:5], ["16.4 bytes per byte", "13.0 bytes per byte", "1.26"])

    def test_processes_add_up_and_turns_have_a_median(self):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (folder / "rows").mkdir()
        (folder / "rows.txt").write_text("hot throughput 1 3 etcd <3.7>, put\n")
        (folder / "skipped.txt").write_text("hot-lock needs an earlier build\n")
        disk = {"name": "fdatasync after an append", "per_second": 1, "cpu_us": 1, "load_average": 0}
        for name in ("limits.json", "rows/hot.limits.json"):
            (folder / name).write_text(json.dumps({"limits": [disk]}))
        for side, turns in (("ours", [[900, 900], [100, 300], [10, 20]]), ("other", [[200]] * 3)):
            for turn, rates in enumerate(turns):
                for process, rate in enumerate(rates):
                    targets = [figures(rate, servers_cpu_us=6000 / rate)]
                    (folder / f"rows/hot.{side}.{turn}.{process}.json").write_text(json.dumps({"targets": targets}))

        with contextlib.redirect_stdout(io.StringIO()) as printed:
            bench_report.report(folder, "nokv", "three turns")
        self.assertIn("| hot | etcd <3.7>, put | 400/s | 200/s | 2.00 | 1 | 3 | floor |", printed.getvalue())
        self.assertIn("Not measured: hot-lock needs an earlier build.", printed.getvalue())
        ours = json.loads((folder / "report.json").read_text())["rows"][0]["ours"]
        self.assertEqual((ours["turns_per_second"], ours["servers_cpu_us"], ours["p99_us"]), ([1800, 400, 30], 15, 300))
        self.assertIn("etcd <3.7>, put", ElementTree.parse(folder / "report.svg").getroot().itertext())


class Baseline(unittest.TestCase):
    def calls(self, row):
        """The commands that each of the two builds runs for a row."""
        ours, other = program(self, FAKE_NOKV), program(self, FAKE_NOKV)
        script = Path(__file__).parent.parent / "bench/vs_etcd.sh"
        flags = ["--quick", "--rows", row, "--turns", "3", "--keys", "50", "--baseline", other]
        flags += ["--out", ours.parent / "out"]
        subprocess.run([script, *flags], env={**os.environ, "NOKV_BIN": ours}, stdout=subprocess.DEVNULL, check=True)
        return [build.with_suffix(".calls").read_text() for build in (ours, other)]

    def test_gets_find_their_keys_and_each_turn_reads_others(self):
        for calls, loads in zip(self.calls("get-large-builds"), (2, 0)):
            runs = [call.split() for call in calls.splitlines() if call.startswith("bench run")]
            self.assertEqual(["--no-load" in run for run in runs], [False] * loads + [True] * 3)
            self.assertEqual({run[run.index("--keys") + 1] for run in runs}, {"500"})
            self.assertEqual(len({run[run.index("--seed") + 1] for run in runs[loads:]}), 3)

    def test_this_build_splits_both_clusters_and_their_regions_stay(self):
        for row, splits in ("get-large-builds", ["256"] * 2), ("transfer-builds", ["50"] * 2), ("get-1-region", []):
            ours, other = self.calls(row)
            self.assertEqual([call.split()[-1] for call in ours.splitlines() if "--regions" in call], splits)
            self.assertNotIn("--regions", other)
            self.assertEqual((ours + other).count("--region-min-mib 0 --region-max-mib 0 --hot-flow-kib 0"), 6)


class Ycsb(unittest.TestCase):
    def summary(self, **counts):
        """A command that prints a summary as go-ycsb does."""
        same = {"OPS": "50.5", "50th(us)": "7", "99th(us)": "9"}
        return f"echo '{json.dumps([{'Operation': name, 'Count': str(n), **same} for name, n in counts.items()])}'"

    def turn(self, script):
        return bench_ycsb.turn(program(self, f"echo '***** properties'; echo '[INFO] log'; {script}"), [], [], 0, 1)

    def test_a_turn_ends_at_the_first_summary_and_counts_failures(self):
        turn = self.turn(f"{self.summary(READ=60, READ_ERROR=1, TOTAL=101, UPDATE_ERROR=2)}; exec sleep 600")
        self.assertEqual([turn[field] for field in ("operations", "per_second", "p99_us", "errors")], [101, 50.5, 9, 3])

    def test_a_turn_without_a_success_fails(self):
        with self.assertRaisesRegex(SystemExit, "all 5 operations"):
            self.turn(self.summary(INSERT_ERROR=5))
        with self.assertRaisesRegex(SystemExit, "without a result.*refused"):
            self.turn("echo refused")

    def test_a_load_must_store_every_record(self):
        loader = program(self, f"{self.summary(TOTAL=10)}; echo Run finished; {self.summary(TOTAL=99)}")
        bench_ycsb.load(loader, [], 99)
        with self.assertRaisesRegex(SystemExit, "only 99 of 100"):
            bench_ycsb.load(loader, [], 100)


class Proxy(unittest.TestCase):
    def connect(self, pid):
        """A client, a server, and both directions between them, with a delay of an hour for the process `pid`."""
        pids = Path(self.enterContext(tempfile.TemporaryDirectory())) / "pids"
        pids.write_text(f"{pid}\n")
        proxy, server = (self.enterContext(socket.create_server(("127.0.0.1", 0))) for _ in range(2))
        client = self.enterContext(socket.create_connection(proxy.getsockname()))
        directions = delaying_proxy.accept(proxy, server.getsockname()[1], 3600, pids)
        for direction in directions:
            self.enterContext(direction.source).setblocking(True)
        return client, self.enterContext(server.accept()[0]), directions

    def test_another_process_is_relayed_at_once(self):
        client, server, (there, _) = self.connect(os.getppid())
        client.sendall(b"x")
        there.receive()
        self.assertTrue(there.send())
        self.assertEqual(len(there.chunks), 0)
        self.assertEqual(server.recv(1), b"x")

    def test_a_chosen_process_waits_in_both_directions_and_its_end_comes_last(self):
        client, server, (there, back) = self.connect(os.getpid())
        self.assertEqual((there.delay, back.delay), (3600, 3600))
        client.sendall(b"x")
        client.close()
        there.receive()
        there.receive()
        self.assertTrue(there.send())
        self.assertEqual([data for _, data in there.chunks], [b"x", b""])
        for at, (_, data) in enumerate(list(there.chunks)):
            there.chunks[at] = (time.monotonic(), data)
        self.assertFalse(there.send())
        self.assertEqual(server.recv(2), b"x")


if __name__ == "__main__":
    unittest.main()
