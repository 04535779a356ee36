"""scripts/lib/soak.py tells a Raft log that varies from one that grows."""

import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent / "lib"))
import soak

SECONDS = 2700


def holds(name, size_at):
    return soak.has_levelled_off(*soak.levels(name, [(at, size_at(at)) for at in range(SECONDS)], SECONDS))


def varying(at):
    """Two files more, for a quarter of the time; in the last sixth, for three quarters."""
    return 96 + 32 * (at % 100 < (25 if at < SECONDS * 5 // 6 else 75))


class Levels(unittest.TestCase):
    def test_a_log_that_returns_to_its_size_has_levelled_off(self):
        self.assertTrue(holds("log_mib", varying))

    def test_a_log_that_leaks_a_file_every_three_minutes_has_not(self):
        self.assertFalse(holds("log_mib", lambda at: varying(at) + at // 180 * 16))

    def test_memory_is_judged_by_its_median(self):
        self.assertFalse(holds("memory_mib", varying))
