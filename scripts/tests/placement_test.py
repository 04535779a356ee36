"""The parts of scenarios/placement.sh."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

SCRIPT = Path(__file__).resolve().parents[1] / "scenarios/placement.sh"


class Parts(unittest.TestCase):
    def test_a_part_that_fails_ends_the_run(self):
        with tempfile.TemporaryDirectory() as folder:
            environment = {**os.environ, "NOKV_BIN": f"{folder}/missing/nokv"}
            command = [SCRIPT, "--workdir", f"{folder}/work"]
            done = subprocess.run(command, env=environment, capture_output=True, timeout=120, check=False)
            parts = [path.name for path in Path(folder, "work").iterdir() if path.is_dir()]
            self.assertEqual((done.returncode, parts), (1, ["refusals"]))
