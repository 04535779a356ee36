"""The library that starts the nodes of every scenario."""

import subprocess
import tempfile
import unittest
from pathlib import Path

SCRIPTS = Path(__file__).resolve().parent.parent
LIBRARY = SCRIPTS / "lib/nodes.sh"

# The node became ready before its restart, and writes $1 afterwards.
RESTART = """set -euo pipefail
source "$0"
WORKDIR=$PWD
mkdir logs pids
echo "ready: before the restart" >logs/store-1.out
nodes_start store-1 printf "$1"
wait
nodes_wait_ready store-1 60
"""


class Nodes(unittest.TestCase):
    def restart(self, output):
        with tempfile.TemporaryDirectory() as folder:
            command = ["bash", "-c", RESTART, LIBRARY, output]
            return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)

    def test_only_a_ready_line_of_the_last_start_counts(self):
        for output in ["ready: now\n", "starting\nready: now\n"]:
            result = self.restart(output)
            self.assertEqual(result.returncode, 0, result.stderr)
        for output in ["", "not ready: yet\n"]:
            result = self.restart(output)
            self.assertEqual(result.returncode, 1)
            self.assertIn("store-1 exited during startup", result.stderr)

    def test_no_process_substitution_can_hang_a_cluster_script(self):
        for script in [LIBRARY, SCRIPTS / "run_local_cluster.sh", SCRIPTS / "scenarios/upgrade.sh"]:
            lines = script.read_text(encoding="utf-8").splitlines()
            self.assertEqual([line for line in lines if "<(" in line], [], script.name)
