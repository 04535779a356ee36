"""A panic in the log of any server fails a scenario, whatever else the scenario finds."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

SCRIPTS = Path(__file__).resolve().parent.parent
PANIC = "thread 'raft-0' (17) panicked at raftstore/src/peer/mod.rs:1:1:"

# Stands in for `nokv`: as a server it logs $SAYS, and runs until it is stopped.
PROGRAM = """#!/usr/bin/env bash
[[ $1 == serve ]] || exit 0
echo "$SAYS" >&2
echo ready:
exec sleep 60
"""

SCENARIO = """set -euo pipefail
CONFIG="" NODE_COUNT=1 NODE_FLAGS=()
source "$0/lib/nodes.sh"
trap nodes_stop_all EXIT
nodes_open
nodes_start_all
nodes_kill store-1
SAYS=restarted nodes_start_all
"""


class Panics(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)
        (self.folder / "nokv").write_text(PROGRAM, encoding="utf-8")
        (self.folder / "nokv").chmod(0o755)

    def scenario(self, says: str) -> subprocess.CompletedProcess[str]:
        variables = {"NOKV": str(self.folder / "nokv"), "WORKDIR": str(self.folder / "work"), "SAYS": says}
        return subprocess.run(
            ["bash", "-c", SCENARIO, SCRIPTS], env=os.environ | variables, capture_output=True, text=True, check=False
        )

    def test_a_panic_before_a_restart_fails_the_run_and_no_later_one(self) -> None:
        panicked = self.scenario(PANIC)
        self.assertEqual(panicked.returncode, 1)
        self.assertIn("store-1.log", panicked.stderr)
        self.assertIn(PANIC, panicked.stderr)
        clean = self.scenario("nothing special")
        self.assertEqual(clean.returncode, 0, clean.stderr)

    def test_no_scenario_ignores_the_result(self) -> None:
        for script in sorted((SCRIPTS / "scenarios").glob("*.sh")):
            text = script.read_text(encoding="utf-8")
            with self.subTest(script.name):
                self.assertRegex(text, "nodes_stop_all|panics_check")
                self.assertNotIn("nodes_stop_all || true", text)
