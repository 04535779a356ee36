"""The benchmark's report judges each measure in its own direction, and its proxy delays the chosen processes only."""

import contextlib
import io
import json
import os
import socket
import sys
import tempfile
import time
import unittest
from pathlib import Path
from xml.etree import ElementTree

sys.path.insert(0, str(Path(__file__).parent.parent / "lib"))
import bench_report
import delaying_proxy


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
