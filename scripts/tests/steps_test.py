"""A step of the check that fails in the background fails the check, and none outlives it."""

import subprocess
import unittest
from pathlib import Path

STEPS = Path(__file__).resolve().parents[1] / "lib/steps.sh"
PRELUDE = """set -euo pipefail; source "$0"
trap 'stop_background; echo "last: $(current_step)"; rm -r "$STEPS"' EXIT
mkfifo "$STEPS/turn"; give() { echo >"$STEPS/turn"; }; take() { read -r <"$STEPS/turn"; }
"""


def check(script):
    done = subprocess.run(
        ["bash", "-c", PRELUDE + script, STEPS], capture_output=True, text=True, timeout=120, check=False
    )
    return done.returncode, [line for line in done.stdout.splitlines() if line and not line.startswith("--")]


class Steps(unittest.TestCase):
    def test_output_is_not_mixed(self):
        result = check("start_background step b take; step a give; await_background; step c true")
        self.assertEqual(result, (0, ["== a", "== b", "== c", "last: c"]))

    def test_a_command_that_fails_within_a_background_step_fails_the_check(self):
        steps = "bad() { take; false; echo unreached; }; both() { step b bad; step c true; }; "
        result = check(steps + "start_background both; step a give; await_background; step d true")
        self.assertEqual(result, (1, ["== a", "== b", "last: b"]))

    def test_a_failure_stops_the_background(self):
        # The output ends only when the sleeping process has closed descriptor 3.
        result = check("exec 3>&1; long() { give; sleep 300; }; start_background step b long; take; step a false")
        self.assertEqual(result, (1, ["== a", "== b", "last: a"]))
