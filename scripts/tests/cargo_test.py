"""What the scripts build, link and test, with stand-ins for cargo, micromamba and the other programs."""

import os
import pathlib
import re
import shlex
import shutil
import socket
import subprocess
import tempfile
import unittest

ROOT = pathlib.Path(__file__).resolve().parents[2]
VERSION = re.search(r'"librocksdb-sys"\nversion = ".*\+(.*)"', (ROOT / "Cargo.lock").read_text()).group(1)
OWN = "ROCKSDB|FLAGS|NOKV_|CARGO_TARGET_DIR|_EXE$|^CI$"
PROGRAMS = {
    "cargo": 'env | grep -E "^ROCKSDB_|RUST(DOC)?FLAGS="; [[ $1 != metadata ]]',
    "micromamba": 'echo "$*" >>"$NOKV_CACHE/asked"; mkdir -p "$5/lib"; touch "$5/lib/librocksdb.so"; exit $CONDA_EXIT',
    "apt-get": "exit 1",
    "sudo": "exit 1",
}
CRATES = {
    "Cargo.toml": 'package = { name = "nokv", edition = "2024" }\ndependencies.nokv-clock.path = "clock"\n[workspace]',
    "src/main.rs": 'fn main() { println!("{}", nokv_clock::NAME) }',
    "clock/Cargo.toml": 'package = { name = "nokv-clock", edition = "2024" }',
}
NODE = """echo "ready: $1 [$NOKV_CERTS_DIR$NOKV_TOKEN_FILE]"
case $1 in
  serve) read -r <"$NOKV_CACHE/turn" ;;
  gateway) echo "$*" >"$NOKV_CACHE/gateway"; echo >"$NOKV_CACHE/turn"; exec sleep infinity ;;
esac"""


class Machine(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = pathlib.Path(folder.name).resolve()
        self.library = self.folder / f"rocksdb-{VERSION}" / "lib"
        for name, text in PROGRAMS.items():
            self.program(name, text)
        self.path = f"{self.folder}:{os.environ['PATH']}"

    def program(self, name, text):
        file = self.folder / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(f"#!/usr/bin/env bash\n{text}\n")
        file.chmod(0o755)
        return str(file)

    def hide(self, *names):
        """Takes these programs off the PATH."""
        links = self.folder / "path"
        links.mkdir()
        found = {it.name: it for part in reversed(self.path.split(":")) for it in pathlib.Path(part).glob("*")}
        for name in found.keys() - names:
            (links / name).symlink_to(found[name])
        self.path = str(links)

    def shell(self, command, **variables):
        """Runs a command, in which $0 is the folder of the scripts, in a process group of its own."""
        inherited = {name: value for name, value in os.environ.items() if not re.search(OWN, name)}
        own = {"PATH": self.path, "NOKV_CACHE": str(self.folder), "CONDA_EXIT": "0"}
        words = ["env", "--default-signal=INT", "bash", "-ec", command, ROOT / "scripts"]
        options = {"env": inherited | own | variables, "cwd": self.folder, "start_new_session": True}
        return subprocess.run(words, capture_output=True, text=True, check=False, **options)

    def cargo(self, arguments, **variables):
        return self.shell(f'"$0/cargo.sh" {arguments}', **variables)


class Linking(Machine):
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
        """With the real cargo, because the layout of its target folder changes between releases."""
        (self.folder / "cargo").unlink()
        for checkout in ["first", "second"]:
            for name, text in {**CRATES, "clock/src/lib.rs": f'pub const NAME: &str = "{checkout}";'}.items():
                (self.folder / checkout / name).parent.mkdir(parents=True, exist_ok=True)
                (self.folder / checkout / name).write_text(text)
            shutil.copytree(ROOT / "scripts", self.folder / checkout / "scripts")
            shutil.copy(ROOT / "rust-toolchain.toml", self.folder / checkout)
        for target in ["", "--target host-tuple"]:
            for checkout in ["first", "second"]:
                done = self.shell(f"{checkout}/scripts/cargo.sh run --quiet --release {target}")
                self.assertEqual(done.stdout, f"{checkout}\n", done.stderr)

    def test_a_failed_installation_is_not_used_and_is_repeated(self):
        failed = self.cargo("build", CONDA_EXIT="1")
        self.assertIn("compiling RocksDB", failed.stderr)
        self.assertEqual((failed.returncode, failed.stdout), (1, ""))
        self.assertIn("from conda-forge", self.cargo("build").stderr)
        self.assertEqual(len((self.folder / "asked").read_text().splitlines()), 2)

    def test_an_interrupted_download_starts_no_compiler(self):
        self.program("micromamba", "trap 'exit 1' INT; kill -INT 0")
        self.program("cargo", 'touch "$NOKV_CACHE/compiled"')
        self.program("redis-server", "echo Redis v=7.0.15")
        self.hide("cargo-deny")
        for script in ["cargo.sh build", "install_check_tools.sh"]:
            self.assertNotEqual(self.shell(f'"$0"/{script}').returncode, 0, script)
            self.assertFalse((self.folder / "compiled").exists(), script)

    def test_a_lost_library_is_installed_again(self):
        self.cargo("build")
        (self.library / "librocksdb.so").unlink()
        self.cargo("build")
        self.assertTrue((self.library / "librocksdb.so").exists())

    def test_micromamba_may_be_a_function_of_the_users_shell(self):
        self.hide("micromamba", "mamba", "conda")
        self.assertIn("from conda-forge", self.cargo("build", MAMBA_EXE=str(self.folder / "micromamba")).stderr)

    def test_the_users_library_is_only_for_development(self):
        self.assertIn("ROCKSDB_LIB_DIR=/mine\n", self.cargo("build", ROCKSDB_LIB_DIR="/mine").stdout)
        self.assertNotIn("ROCKSDB", self.cargo("build --release", ROCKSDB_LIB_DIR="/mine", ROCKSDB_STATIC="1").stdout)


class Building(Machine):
    def test_a_release_has_no_features_of_the_simulator(self):
        self.program("cargo", 'echo "$*"; exit 1')
        printed = self.shell('source "$0/lib/build.sh"; build_nokv release').stderr
        self.assertIn("build --locked --package nokv --bin nokv --profile release\n", printed)

    @unittest.skipUnless(os.path.exists("/etc/debian_version"), "needs Debian")
    def test_a_package_is_built_with_the_distributions_compiler(self):
        self.program("c++", "exit 1")
        self.program("cargo", 'env | grep -E "^(CXX|CARGO_TARGET_.*_LINKER)=" >&2; exit 1')
        printed = self.shell('source "$0/lib/build.sh"; use_system_compiler; build_nokv release').stderr
        self.assertRegex(printed, r"CXX=(ccache )?/usr/bin/c\+\+\n")
        self.assertIn("_LINKER=/usr/bin/cc\n", printed)

    def test_the_binary_is_found_with_a_relative_cache(self):
        self.program("cargo", 'mkdir -p "$CARGO_TARGET_DIR/debug"; touch "$CARGO_TARGET_DIR/debug/nokv"')
        printed = self.shell('source "$0/lib/build.sh"; build_nokv dev', NOKV_CACHE="artifacts/relative").stdout
        binary = self.folder / "artifacts/relative/target/debug/nokv"
        self.assertEqual((printed, binary.exists()), (f"{binary}\n", True))


class Testing(Machine):
    def test_java_is_installed_only_if_the_jdk_is_too_old(self):
        self.program("id", "echo 0")
        self.program("apt-get", 'echo "$*"')
        self.program("redis-server", "echo Redis v=7.0.15")
        for release in [21, 25]:
            self.program("javac", f"(($2 <= {release}))")
            printed = self.shell('"$0/install_check_tools.sh"').stderr
            self.assertEqual("--no-install-recommends openjdk-25" in printed, release < 25, printed)

    def test_a_skipped_java_step_names_the_old_jdk(self):
        self.program("mvn", "true")
        for release, reason in [(21, "the javac in PATH is missing or older than Java 25\n"), (25, "")]:
            self.program("javac", f"(($2 <= {release}))")
            done = self.shell('source "$0/lib/skip.sh"; lacks mvn')
            self.assertEqual((done.returncode == 0, done.stdout), (release < 25, reason))

    def test_tests_do_not_inherit_the_users_cluster(self):
        self.program("cargo", 'echo "[$NOKV_ADDR$NOKV_CERTS_DIR$NOKV_TOKEN_FILE]"')
        done = self.shell('"$0/test.sh"', NOKV_ADDR="a", NOKV_CERTS_DIR="b", NOKV_TOKEN_FILE="c")
        self.assertEqual(done.stdout, "[]\n")

    def test_a_filter_that_matches_nothing_fails_without_nextest_too(self):
        self.program("cargo", '[[ $* != *right* ]] || echo "right: test"')
        self.hide("cargo-nextest")
        self.assertEqual([self.shell(f'"$0/test.sh" {it}').returncode for it in ["right", "wrong"]], [0, 4])

    def test_samples_are_written_only_by_name(self):
        self.program("cargo", 'echo "$*"')
        self.program("cargo-nextest", "")
        self.assertIn("--skip write_samples", self.shell('"$0/test.sh" --ignored').stdout)
        self.assertNotIn("--skip write_samples", self.shell('"$0/test.sh" --ignored write_samples').stdout)

    def test_each_runner_is_told_in_its_own_way_to_show_output(self):
        self.program("cargo", 'echo "$*"')
        self.program("cargo-nextest", "")
        self.assertRegex(self.shell('"$0/test.sh" --nocapture').stdout, r"^nextest .* --no-capture .* --$")
        self.hide("cargo-nextest")
        self.assertRegex(self.shell('"$0/test.sh" --nocapture').stdout, r"^test .* -- --nocapture$")

    def test_without_nextest_a_hung_executable_is_ended_with_its_descendants(self):
        # The output ends only when the sleeping process has closed it.
        hung = self.program("hung", "printf 'test slow ... '; sh -c 'sleep 300; true' & wait")
        done = self.shell(f'"$0/lib/end_hung_tests.sh" 1 {hung} 2>&1 | timeout 60 cat; exit "${{PIPESTATUS[0]}}"')
        self.assertEqual(done.returncode, 124)
        self.assertIn("test slow ... test: no test has ended for 1 seconds", done.stdout)
        leaking = self.shell('"$0/lib/end_hung_tests.sh" 60 sh -c "sleep 300 & echo one; exit 101"')
        self.assertEqual((leaking.returncode, leaking.stdout, leaking.stderr), (101, "one\n", ""))

    def test_without_nextest_only_the_checks_end_hung_executables(self):
        self.program("cargo", 'echo "$*"')
        self.hide("cargo-nextest")
        printed = [self.shell('"$0/test.sh"', NEXTEST_PROFILE=it).stdout for it in ["check", ""]]
        self.assertEqual(["end_hung_tests.sh" in it for it in printed], [True, False])

    def test_a_quick_test_that_was_renamed_is_reported(self):
        names = 'source "$0/lib/quick_tests.sh"; printf "%s\\n" "${QUICK_PROGRAM_TESTS[@]}"'
        self.assertEqual(self.shell(f"{names} | check_program_filters").returncode, 0)
        renamed = self.shell(f"{names} | sed s/^wire/protocol/ | check_program_filters")
        self.assertEqual((renamed.returncode, renamed.stderr.split(";")[0]), (1, "no test matches wire::"))

    def test_an_old_go_is_skipped_and_a_new_one_can_fail(self):
        self.program("go", '[[ $1 == env ]] && echo "go$RELEASE"')
        self.program("column", "exit 127")
        scripts = ["compat.sh --only go --build-only", "compat.sh --only go --addr unused", "scenarios/history.sh"]
        for number, script in enumerate(scripts):
            command = f'"$0"/{script} --workdir "{number}-$RELEASE"'
            old, new = (self.shell(command, RELEASE=it, NOKV_BIN="unused") for it in ["1.19.8", "1.100.0"])
            self.assertEqual((old.returncode, new.returncode), (0, 1), old.stderr + new.stderr)
            self.assertEqual("skipped" in old.stderr, "--build-only" not in script)


class LocalCluster(Machine):
    def start(self, flags="", node=NODE, **variables):
        """Runs a node that ends once the gateway has started."""
        os.mkfifo(self.folder / "turn")
        self.binary = self.program("a b/nokv", node)
        command = f'"$0/run_local_cluster.sh" --nodes 1 --workdir "c d" --redis-port 0 --http-port 0 {flags}'
        return self.shell(command, NOKV_BIN=self.binary, **variables)

    def test_it_ignores_the_credentials_of_another_cluster(self):
        self.assertIn("regions []", self.start(NOKV_CERTS_DIR="a", NOKV_TOKEN_FILE="b").stdout)

    def test_printed_commands_can_be_pasted(self):
        done = self.start()
        commands = [shlex.split(line) for line in (done.stdout + done.stderr).splitlines() if "b/nokv" in line]
        self.assertEqual({words[0] for words in commands}, {self.binary})
        self.assertEqual(commands[-1][-1], str(self.folder / "c d/store-1"))
        (enable,) = (words for words in commands if words[1:3] == ["backup", "enable"])
        self.assertEqual(enable[3], str(self.folder / "c d/backups"))
        self.assertEqual(os.listdir(enable[3]), [])

    def test_a_port_that_is_in_use_is_replaced(self):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            taken = listener.getsockname()[1]
            done = self.start(f"--redis-port {taken} --http-port {taken}")
        redis, http = re.findall(rf"port {taken} is in use, so (?:Redis|HTTP) listens on port (\d+)", done.stderr)
        self.assertEqual(len({str(taken), redis, http}), 3)
        self.assertIn(f"--redis 127.0.0.1:{redis} --http 127.0.0.1:{http}", (self.folder / "gateway").read_text())
        self.assertIn(f"  redis-cli -p {redis} incr", done.stdout)
        self.assertIn(f"  curl http://127.0.0.1:{http}/kv/", done.stdout)
        self.assertEqual(os.listdir(self.folder / "c d/pids"), [])

    def test_the_cluster_runs_if_the_gateway_fails(self):
        done = self.start(node=f'[[ $1 != gateway ]] || {{ echo >"$NOKV_CACHE/turn"; exit 1; }}\n{NODE}')
        self.assertIn("the cluster runs without Redis and HTTP", done.stderr)
        self.assertIn("The cluster is up", done.stdout)
        self.assertNotIn("redis-cli", done.stdout)

    def test_an_invalid_port_is_rejected(self):
        for port in ["65536", "-1", "08", "x", "''"]:
            done = self.shell(f'"$0/run_local_cluster.sh" --workdir new --http-port {port}', NOKV_BIN="unused")
            self.assertEqual((done.returncode, "must be 0 to 65535" in done.stderr), (2, True), port)
