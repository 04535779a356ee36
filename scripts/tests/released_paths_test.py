"""The script paths of every release keep working."""

import os
import pathlib
import subprocess
import tempfile
import unittest

SCRIPTS = pathlib.Path(__file__).resolve().parents[1]
# Released paths that forward, and where to.
FORWARDED = {
    "bad_input.sh": "scenarios/bad_input.sh",
    "bench_growth.sh": "bench/growth.sh",
    "bench_vs_etcd.sh": "bench/vs_etcd.sh",
    "chaos.sh": "scenarios/chaos.sh",
    "gc_scenario.sh": "scenarios/gc.sh",
    "many_regions.sh": "scenarios/many_regions.sh",
    "node_down.sh": "scenarios/node_down.sh",
    "placement_scenarios.sh": "scenarios/placement.sh",
    "recovery_scenarios.sh": "scenarios/recovery.sh",
    "region_scenarios.sh": "scenarios/regions.sh",
    "wire_conformance.sh": "wire/conformance.sh",
}
OTHERS = [
    "bench/backup.sh",
    "bench/coprocessor.sh",
    "bench/endurance.sh",
    "bench/gateway.sh",
    "bench/observation.sh",
    "build_deb.sh",
    "build_release.sh",
    "cargo.sh",
    "check.sh",
    "check_long.sh",
    "compat.sh",
    "crate_table.py",
    "fix.sh",
    "http_suite.sh",
    "redis/copy_data.py",
    "redis/differential.py",
    "redis_suite.sh",
    "run_local_cluster.sh",
    "scenarios/embedded_to_cluster.sh",
    "scenarios/failover.sh",
    "scenarios/full_disk.sh",
    "scenarios/gateway.sh",
    "scenarios/history.sh",
    "scenarios/large_requests.sh",
    "scenarios/sharding.sh",
    "scenarios/soak.sh",
    "scenarios/tls_migration.sh",
    "scenarios/zones.sh",
    "setup.sh",
    "sim.sh",
    "test.sh",
    "tidy.py",
    "transport_chaos.sh",
]


def run(script, *arguments):
    """Exit status and output of a script that is called from another directory."""
    with tempfile.TemporaryDirectory() as elsewhere:
        command = [SCRIPTS / script, *arguments]
        done = subprocess.run(command, cwd=elsewhere, capture_output=True, text=True, timeout=60, check=False)
    return done.returncode, done.stdout, done.stderr


class ReleasedPaths(unittest.TestCase):
    def test_every_released_script_is_executable_at_its_path(self):
        paths = [*FORWARDED, *FORWARDED.values(), *OTHERS]
        self.assertEqual([path for path in paths if not os.access(SCRIPTS / path, os.X_OK)], [])

    def test_a_forwarder_passes_on_arguments_output_and_status(self):
        for old, new in FORWARDED.items():
            with self.subTest(old):
                status, out, _ = run(old, "--help")
                self.assertEqual(status, 0)
                self.assertIn(f"scripts/{new}", out)
                refused = run(old, "--no such flag")
                self.assertNotEqual(refused[0], 0)
                self.assertEqual(refused, run(new, "--no such flag"))

    def test_transport_chaos_refuses_a_run_too_short_for_a_fault(self):
        status, _, said = run("transport_chaos.sh", "--seconds", "5")
        self.assertEqual((status, said), (2, "transport_chaos: --seconds takes a number from 20\n"))
