"""The manual of the Debian package."""

import re
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


class Manual(unittest.TestCase):
    def test_every_link_leads_to_a_packaged_file(self):
        with tempfile.TemporaryDirectory() as share:
            script = 'ROOT=$1; source "$ROOT/scripts/lib/manual.sh"; install_manual "$2"'
            subprocess.run(["bash", "-ec", script, "bash", ROOT, share], check=True)
            links = [
                (page, target)
                for page in Path(share).rglob("*.md")
                for target in re.findall(r"\]\(([\w./-]+)[)#]", page.read_text(encoding="utf-8"))
            ]
            self.assertGreater(len(links), 100)
            self.assertEqual([(page.name, it) for page, it in links if not (page.parent / it).exists()], [])
