"""A stand-in for a container engine. Each container has a network namespace on one bridge, and runs in a root that
holds only the binary, its libraries and the volumes. The caller must be root in namespaces of its own."""

import json
import re
import shlex
import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

DEPLOY = Path(__file__).resolve().parents[2] / "nokv/deploy"
NETWORK = "192.0.2"
WAIT_SECONDS = 400


class Failure(Exception):
    """Something did not hold."""


def run(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=2 * WAIT_SECONDS)
    if done.returncode != 0:
        raise Failure(f"{shlex.join(map(str, command))} exited with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout.strip()


def shown(*command: str | Path) -> None:
    print("$", shlex.join(map(str, command)))
    print(run(*command))


def refused(reason: str, *command: str | Path) -> None:
    try:
        run(*command)
    except Failure as error:
        if reason not in str(error):
            raise
    else:
        raise Failure(f"{shlex.join(map(str, command))} was not refused")


def eventually(what: str, holds: Callable[[], object]) -> None:
    """Waits until `holds` returns something true, and does not fail."""
    deadline, last = time.monotonic() + WAIT_SECONDS, ""
    while time.monotonic() < deadline:
        try:
            if holds():
                return
        except (Failure, OSError) as error:
            last = f": {error}"
        time.sleep(1)
    raise Failure(f"timed out waiting for {what}{last}")


def instruction(name: str) -> str:
    return str(re.findall(rf"^{name} (.*)", (DEPLOY / "container/Dockerfile").read_text(), re.MULTILINE)[-1])


class Engine:
    """The image, the bridge, and the names that containers resolve."""

    def __init__(self, binary: Path, workdir: Path) -> None:
        self.workdir, self.root = workdir, workdir / "image"
        self.entrypoint: list[str] = json.loads(instruction("ENTRYPOINT"))
        # The image has no ld.so.cache, so libraries go where the dynamic linker looks by default.
        needed = re.findall(r"(=> )?(/\S+) \(0x", run("ldd", binary))
        files = {f"/usr/lib/{Path(path).name}" if is_library else path: path for is_library, path in needed}
        for inside, outside in {**files, "/usr/local/bin/nokv": binary}.items():
            shutil.copy(outside, self.directory(str(Path(inside).parent)) / Path(inside).name)
        (self.directory("/etc") / "nsswitch.conf").write_text("hosts: files\n")
        run("mount", "--types", "tmpfs", "run", "/run")
        for command in "link set lo up", "link add pods up type bridge", f"address add {NETWORK}.1/24 dev pods":
            run("ip", *command.split())
        run("ip", "link", "set", "pods", "address", "02:00:00:00:00:01")

    def directory(self, path: str) -> Path:
        (self.root / path[1:]).mkdir(parents=True, exist_ok=True)
        return self.root / path[1:]

    def publish(self, names: dict[str, str]) -> None:
        new = self.root / "etc/hosts.new"
        new.write_text("".join(f"{address} {name}\n" for name, address in names.items()))
        new.rename(self.root / "etc/hosts")


class Container:
    def __init__(self, engine: Engine, name: str, address: str) -> None:
        self.engine, self.name, self.address = engine, name, address
        self.user = instruction("USER")
        self.environment = {"PATH": "/usr/local/bin", **dict([instruction("ENV").split("=", 1)])}
        self.mounts = {"/proc": Path("/proc"), "/dev": Path("/dev")}
        host = int(address.rpartition(".")[2])
        self.link = f"pod{host}"
        run("ip", "netns", "add", self.link)
        # The hardware address goes with the IP address, so that its next holder is reached at once.
        peer = f"peer eth0 address 02:00:00:00:00:{host:02x} netns {self.link}"
        run("ip", *f"link add {self.link} up master pods type veth {peer}".split())
        for command in "link set lo up", f"address add {address}/24 dev eth0", "link set eth0 up":
            run("ip", "-netns", self.link, *command.split())

    def inside(self, *command: str) -> list[str]:
        """The command line that runs `command` in this container."""
        mounts = [["mount", "--bind", str(it), str(self.engine.directory(path))] for path, it in self.mounts.items()]
        variables = [f"{name}={value}" for name, value in self.environment.items()]
        chroot = [str(shutil.which("chroot")), f"--userspec={self.user}", str(self.engine.root)]
        steps = [*mounts, ["exec", "env", "-i", *variables, *chroot, *command]]
        return ["ip", "netns", "exec", self.link, "sh", "-c", " && ".join(map(shlex.join, steps))]

    def start(self, command: list[str]) -> None:
        with (self.engine.workdir / f"{self.name}.log").open("a") as log:
            self.process = subprocess.Popen(self.inside(*command), stdout=log, stderr=log)

    def remove(self) -> None:
        # The link goes first: nobody is told that a running container's connections have ended.
        run("ip", "link", "delete", self.link)
        self.process.kill()
        self.process.wait()
        run("ip", "netns", "delete", self.link)
