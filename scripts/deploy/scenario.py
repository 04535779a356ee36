"""Runs the Compose file and the Helm chart. Started by scripts/scenarios/kubernetes.sh, in namespaces of its own.

Usage: scenario.py BINARY PART...
"""

import json
import os
import sys
import threading
from pathlib import Path

import chart_values
from chart_life import ChartLife
from containers import DEPLOY, NETWORK, WAIT_SECONDS, Container, Engine, Failure, eventually, run
from control_plane import ControlPlane
from kubelet import Kubelet
from writer import request


def compose(engine: Engine, is_first_start: bool) -> None:
    """Does what `docker compose up` and `down` would. The second time, the services have each other's addresses."""
    file = DEPLOY / "compose/compose.yaml"
    services = json.loads(run("docker-compose", "--file", file, "config", "--format=json"))["services"]
    order = sorted(services, reverse=is_first_start)
    containers = {name: Container(engine, name, f"{NETWORK}.{host}") for host, name in enumerate(order, 100)}
    engine.publish({name: it.address for name, it in containers.items()})
    for name, container in containers.items():
        service = services[name]
        container.environment |= service.get("environment", {})
        for volume in service.get("volumes", []):
            path = container.mounts[volume["target"]] = engine.workdir / "volumes" / volume["source"]
            path.mkdir(0o700, parents=True, exist_ok=True)
            run("chown", container.user, path)
        container.start((service["entrypoint"] or engine.entrypoint) + (service["command"] or []))
    if containers["init"].process.wait(WAIT_SECONDS) != 0:
        raise Failure("the service init failed; see init.log")
    print(Path("init.log").read_text().splitlines()[-1])
    tests = {name: it["healthcheck"]["test"][1:] for name, it in services.items() if "test" in it["healthcheck"]}
    eventually("the health checks", lambda: [run(*containers[name].inside(*test)) for name, test in tests.items()])
    gateway = containers["gateway"].address
    if is_first_start:
        eventually("a write", lambda: request(gateway, None, "apple", "red") == (204, ""))
    eventually("a read", lambda: request(gateway, None, "apple") == (200, "red"))
    print(f"{len(tests)} nodes are healthy, and the gateway returns the key")
    for container in containers.values():
        container.remove()


def end_with_thread(arguments: threading.ExceptHookArgs) -> None:
    threading.__excepthook__(arguments)
    os._exit(1)


def main(binary: Path, parts: list[str]) -> None:
    if os.getpid() != 1:
        sys.exit("run scripts/scenarios/kubernetes.sh, which provides the namespaces")
    threading.excepthook = end_with_thread
    os.umask(0o022)
    engine, kubelet = Engine(binary, Path.cwd()), None
    chart_values.check()
    for part in parts:
        if part == "compose":
            print("\n== Compose: up, down and up")
            compose(engine, is_first_start=True)
            compose(engine, is_first_start=False)
        else:
            kubelet = kubelet or Kubelet(engine, ControlPlane(engine.workdir))
            ChartLife(kubelet, binary, has_tls=part == "tls").run()


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2:])
