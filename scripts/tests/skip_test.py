"""A skipped step is reported on a developer's machine and fails in CI; the long check knows every scenario."""

import os
import pathlib
import signal
import subprocess
import tempfile
import unittest

SCRIPTS = pathlib.Path(__file__).resolve().parents[1]


def skip(ci):
    """Exit status of a script that skips a step, and the list of skipped steps afterwards."""
    with tempfile.NamedTemporaryFile("r") as skipped:
        environment = {**os.environ, "CI": ci, "NOKV_SKIPPED": skipped.name}
        command = ["bash", "-ec", 'source "$0"; skip "no tool"', SCRIPTS / "lib/skip.sh"]
        done = subprocess.run(command, env=environment, capture_output=True, timeout=60, check=False)
        return done.returncode, skipped.read()


def check_long(*arguments):
    command = [SCRIPTS / "check_long.sh", *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


class Skipping(unittest.TestCase):
    def test_a_skipped_step_is_listed(self):
        self.assertEqual(skip(ci=""), (0, "no tool\n"))

    def test_a_skipped_step_fails_in_ci(self):
        self.assertEqual(skip(ci="true"), (1, ""))


class Interruption(unittest.TestCase):
    def test_a_check_that_is_killed_has_not_passed(self):
        environment = {**os.environ, "NOKV_NO_INSTALL": "1"}
        options = {"env": environment, "stdout": subprocess.PIPE, "text": True, "start_new_session": True}
        with subprocess.Popen([SCRIPTS / "check.sh"], **options) as check:
            self.assertIn("== tidy rules\n", check.stdout)
            os.killpg(check.pid, signal.SIGTERM)
            self.assertIn("check: FAILED at: ", check.stdout.read())


class LongCheck(unittest.TestCase):
    def test_it_lists_every_scenario_and_outside_suite(self):
        scenarios = {path.stem for path in (SCRIPTS / "scenarios").glob("*.sh")}
        self.assertIn("recovery", scenarios)
        listed = set(check_long("--list").stdout.split())
        self.assertLessEqual(scenarios | {"wire", "redis-suite", "http-suite"}, listed)

    def test_an_unknown_name_is_refused_before_anything_is_built(self):
        done = check_long("recovry")
        self.assertEqual((done.returncode, done.stderr), (2, "check_long: unknown check: recovry; see --list\n"))
