"""Which RocksDB scripts/cargo.sh links, with stand-ins for cargo and micromamba."""

import os
import pathlib
import re
import subprocess
import tempfile
import unittest

ROOT = pathlib.Path(__file__).resolve().parents[2]
VERSION = re.search(r'"librocksdb-sys"\nversion = ".*\+(.*)"', (ROOT / "Cargo.lock").read_text()).group(1)
OWN = "ROCKSDB|FLAGS|NOKV_|CARGO_TARGET_DIR"
PROGRAMS = {
    "cargo": 'env | grep -E "^ROCKSDB_|RUST(DOC)?FLAGS="; [[ $1 != metadata ]]',
    "micromamba": 'echo "$*" >>"$NOKV_CACHE/asked"; mkdir -p "$5/lib"; touch "$5/lib/librocksdb.so"; exit $CONDA_EXIT',
    "apt-get": "exit 1",
    "sudo": "exit 1",
}


class Linking(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = pathlib.Path(folder.name).resolve()
        self.library = self.folder / f"rocksdb-{VERSION}" / "lib"
        for name, text in PROGRAMS.items():
            (self.folder / name).write_text(f"#!/usr/bin/env bash\n{text}\n")
            (self.folder / name).chmod(0o755)

    def cargo(self, arguments, **variables):
        inherited = {name: value for name, value in os.environ.items() if not re.search(OWN, name)}
        own = {"PATH": f"{self.folder}:{os.environ['PATH']}", "NOKV_CACHE": str(self.folder), "CONDA_EXIT": "0"}
        command = [ROOT / "scripts/cargo.sh", *arguments.split()]
        return subprocess.run(command, env=inherited | own | variables, capture_output=True, text=True, check=False)

    def test_development_builds_share_one_library_of_the_crates_version(self):
        for arguments in ["build", "build --profile dev", "run -- --release", "nextest run --profile default"]:
            printed = self.cargo(arguments, RUSTFLAGS="-C mine").stdout
            self.assertIn(f"ROCKSDB_LIB_DIR={self.library}\n", printed)
            self.assertIn(f"RUSTFLAGS=-C mine -C link-arg=-Wl,-rpath,{self.library}\n", printed)
        (asked,) = (self.folder / "asked").read_text().splitlines()
        self.assertTrue(asked.endswith(f"--override-channels --channel conda-forge rocksdb=={VERSION}"), asked)

    def test_optimised_builds_keep_the_bundled_source(self):
        builds = ["build --release", "build -qr", "build --profile release", "build --profile=measure"]
        for arguments in [*builds, "install", "+stable install", "--locked bench", "clean"]:
            done = self.cargo(arguments)
            self.assertEqual(done.returncode, 0, done.stderr)
            self.assertNotIn("rocksdb", done.stdout.lower(), arguments)

    def test_only_tests_lose_their_optimisation_and_the_users_wrapper_still_runs(self):
        (self.folder / "cargo").write_text('#!/usr/bin/env bash\n"$RUSTC_WRAPPER" rustc "${@:2}"\n')
        self.assertEqual(self.cargo("build lib.rs", RUSTC_WRAPPER="echo").stdout, "rustc lib.rs\n")
        self.assertEqual(self.cargo("build --test", RUSTC_WRAPPER="echo").stdout, "rustc --test -C opt-level=0\n")

    def test_the_crates_of_another_checkout_are_compiled_again(self):
        self.cargo("build")
        ours, other = (self.folder / "target/debug/.fingerprint" / name for name in ["nokv-clock-1", "tokio-1"])
        ours.mkdir(parents=True)
        other.mkdir()
        self.cargo("build")
        self.assertTrue(ours.exists())
        (self.folder / "target/checkout").write_text("/elsewhere\n")
        self.cargo("build")
        self.assertEqual((ours.exists(), other.exists()), (False, True))

    def test_a_failed_installation_is_not_used_and_is_repeated(self):
        failed = self.cargo("build", CONDA_EXIT="1")
        self.assertIn("compiling RocksDB", failed.stderr)
        self.assertEqual((failed.returncode, failed.stdout), (1, ""))
        self.assertIn("from conda-forge", self.cargo("build").stderr)
        self.assertEqual(len((self.folder / "asked").read_text().splitlines()), 2)
