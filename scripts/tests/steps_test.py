"""A step of the check that fails in the background fails the check, and none outlives it."""

import subprocess
import unittest
from pathlib import Path

STEPS = Path(__file__).resolve().parents[1] / "lib/steps.sh"
PRELUDE = """set -euo pipefail; source "$0"; trap 'echo "last: $(current_step)"; end_steps' EXIT; """


def check(script):
    done = subprocess.run(
        ["bash", "-c", PRELUDE + script, STEPS], capture_output=True, text=True, timeout=120, check=False
    )
    return done.returncode, [line for line in done.stdout.splitlines() if line and not line.startswith("--")]


class Steps(unittest.TestCase):
    def test_output_is_not_mixed(self):
        result = check("start_background step b echo two; step a echo one; await_background; step c true")
        self.assertEqual(result, (0, ["== a", "one", "== b", "two", "== c", "last: c"]))

    def test_a_command_that_fails_within_a_background_step_fails_the_check(self):
        steps = "bad() { false; echo unreached; }; both() { step b bad; step c true; }; "
        result = check(steps + "start_background both; step a true; await_background; step d true")
        self.assertEqual(result, (1, ["== a", "== b", "last: b"]))

    def test_a_failure_stops_the_background(self):
        # The output ends only when the sleeping process has closed descriptor 3.
        result = check("exec 3>&1; start_background step b sleep 300; step a false")
        self.assertEqual(result, (1, ["== a", "last: a"]))
