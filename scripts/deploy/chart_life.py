"""The life of a release of the Helm chart, by the commands of docs/install.md#kubernetes."""

import json
import ssl
from pathlib import Path
from typing import Any

from containers import DEPLOY, WAIT_SECONDS, Failure, eventually, refused, run, shown
from kubelet import Kubelet
from writer import PREFIXES, Writer

CHART = DEPLOY / "helm/nokv"
TIMEOUT = f"--timeout={WAIT_SECONDS}s"
WAIT = ("--wait", "--wait-for-jobs", TIMEOUT)
# Without the delay for DNS, only the readiness probe holds a rolling restart back.
VALUES = "--set=image.repository=nokv,dnsCacheSeconds=0"
NODES = ("db-0", "db-1", "db-2")


class ChartLife:
    def __init__(self, kubelet: Kubelet, binary: Path, has_tls: bool) -> None:
        self.kubelet, self.binary, self.has_tls = kubelet, binary, has_tls

    def run(self) -> None:
        self.kubelet.before_stop = self.check_quorum
        steps = (self.first_start, self.second_cluster, self.five_nodes, self.three_nodes, self.rolling_restart,
                 self.all_at_once, self.empty_disks)
        for step in steps:
            print(f"\n== {'with' if self.has_tls else 'without'} TLS: {step.__doc__}")
            step()
            self.writer.await_progress()
            if not self.kubelet.held:
                eventually("a healthy cluster", lambda: "no problems found" in self.nokv("cluster", "status"))
            self.writer.check(list(self.writer.acknowledged), self.stored("db-1"))
        self.writer.stopped.set()
        self.writer.thread.join()
        print(self.nokv("region", "check", "--all").splitlines()[-1])
        self.kubelet.before_stop = lambda name: None
        run("helm", "uninstall", "db")
        run("kubectl", "delete", "pvc", "--all", TIMEOUT)
        eventually("the end of all pods", lambda: not self.kubelet.pods)

    def nokv(self, *arguments: str, pod: str = "db-1") -> str:
        """As `kubectl exec POD -- nokv ...`."""
        return run(*self.kubelet.pods[pod].inside("nokv", *arguments))

    def check_quorum(self, name: str) -> None:
        """Kubernetes is about to stop a pod, because the probes of the others allow it."""
        if name in NODES:
            print(" ", self.nokv("store", "can-stop", f"{name}.db.default.svc.cluster.local:20160", pod=name))

    def stores(self) -> Any:
        return json.loads(self.nokv("store", "list", "--json"))

    def stored(self, pod: str) -> dict[str, str]:
        found = self.nokv("scan", "--prefix=w", "--limit=100000", "--json", "--timeout=1m", pod=pod)
        return {pair["key"]: pair["value"] for pair in json.loads(found)["pairs"]}

    def install(self, release: str, *values: str) -> None:
        tls = [f"--set=tls.secretName={release}-tls,tls.rootUser=alice"] if self.has_tls else []
        shown("helm", "install", release, CHART, VALUES, *tls, *values, *WAIT)

    def upgrade(self, values: str, *flags: str) -> None:
        print(f"$ helm upgrade db --set {values}")
        run("helm", "upgrade", "db", CHART, "--reset-then-reuse-values", f"--set={values}", *flags)

    def await_ready(self, *names: str) -> None:
        def is_ready(name: str) -> bool:
            pod = self.kubelet.pods.get(name)
            return pod is not None and pod.grace_ends is None and pod.passes["readinessProbe"]

        eventually(f"the readiness of {', '.join(names)}", lambda: all(map(is_ready, names)))

    def crash(self, *names: str) -> list[str]:
        """Kills the pods and keeps them from starting. Returns the addresses that they had."""
        addresses = [self.kubelet.pods[name].address for name in names]
        self.kubelet.held.update(names)
        shown("kubectl", "delete", "pod", *names, "--force", "--grace-period=0")
        eventually("the end of the pods", lambda: not any(name in self.kubelet.pods for name in names))
        return addresses

    def make_secrets(self) -> ssl.SSLContext:
        """Returns the writer's credentials. Both clusters have one certificate, so TLS does not tell them apart."""
        domains = [f"*.{release}.default.svc.cluster.local" for release in ("db", "other")]
        for words in ["create-ca"], ["create-node", *domains], ["create-gateway", "db-gateway"], ["create-client", "w"]:
            run(self.binary, "cert", *words, "--certs-dir=certs", "--ca-key=ca.key")
        for secret, name in ("db-tls", "node"), ("other-tls", "node"), ("db-gateway-tls", "gateway"):
            shown("kubectl", "create", "secret", "generic", secret, "--from-file=certs/ca.crt",
                  f"--from-file=tls.crt=certs/{name}.crt", f"--from-file=tls.key=certs/{name}.key")
        tls = ssl.create_default_context(cafile="certs/ca.crt")
        tls.load_cert_chain("certs/client.w.crt", "certs/client.w.key")
        return tls

    def first_start(self) -> None:
        """first start"""
        tls, no_merges = self.make_secrets() if self.has_tls else None, "--set=extraArgs={--region-min-mib=0}"
        if tls:
            self.install("db", no_merges)
            if "access control is on" not in self.nokv("auth", "status"):
                raise Failure("tls.rootUser did not enable access control")
            refused("this turns TLS off", "helm", "upgrade", "db", CHART, VALUES)
            for words in ("role create gateways", "role grant gateways impersonate",
                          "role grant gateways readwrite --start hex:ff4e4b --end hex:ff4e4c",
                          "user create gateway --role gateways", "role create w", "role grant w readwrite --prefix w",
                          "user create w --role w"):
                self.nokv(*words.split())
            self.upgrade("gateway.replicas=1,gateway.secretName=db-gateway-tls", *WAIT)
        else:
            self.install("db", no_merges, "--set=gateway.replicas=1")
        print(self.nokv("cluster", "status"))
        self.nokv("region", "split", "1", *PREFIXES, "--timeout=1m")
        # Helm waits for the gateway's pod. Another controller then makes it an endpoint of the service.
        eventually("the gateway's endpoint", lambda: "db-gateway" in self.kubelet.services)
        self.writer = Writer(lambda: self.kubelet.services["db-gateway"], tls)

    def second_cluster(self) -> None:
        """db-0 dies, and a second cluster takes the address that its name points to"""
        [self.kubelet.reserved["other-0"]] = self.crash("db-0")
        self.install("other", "--set=nodes=1")

    def five_nodes(self) -> None:
        """two nodes join, while the first name in their join list is the second cluster's"""
        self.upgrade("nodes=5")
        eventually("five stores", lambda: len(self.stores()) == 5)
        self.await_ready("other-0")
        if self.stored("other-0") or "db-" in self.nokv("store", "list", "--all", pod="other-0"):
            raise Failure("keys or nodes have reached the second cluster")
        self.kubelet.held.clear()
        self.await_ready("db-0", "db-3", "db-4")
        run("helm", "uninstall", "other")
        eventually("replicas on every store", lambda: all(store["peers"] > 0 for store in self.stores()))
        print(self.nokv("store", "list"))

    def three_nodes(self) -> None:
        """back to three nodes"""
        refused("more volumes than nodes", "helm", "upgrade", "db", CHART, VALUES)
        upgrade = ("helm", "upgrade", "db", CHART, "--reset-then-reuse-values")
        refused("is invalid", *upgrade, "--set-string=gateway.resources.limits.cpu=-1")
        refused("the last upgrade failed", *upgrade, "--set=nodes=3,shrinkTo=3")
        self.upgrade("nodes=5,shrinkTo=0")
        for name in "db-4", "db-3":
            print(self.nokv("store", "remove", f"{name}.db.default.svc.cluster.local:20160", "--wait"))
        self.upgrade("nodes=3,shrinkTo=3", *WAIT)
        shown("kubectl", "delete", "pvc", "data-db-3", "data-db-4", TIMEOUT)

    def rolling_restart(self) -> None:
        """a rolling restart, in which each node takes the address of the one before"""
        before = {self.kubelet.pods[name].uid for name in NODES}
        # Another image also runs `nokv cluster init` again.
        self.upgrade("image.tag=next", *WAIT)
        shown("kubectl", "rollout", "status", "statefulset/db", TIMEOUT)
        if before & {self.kubelet.pods[name].uid for name in NODES}:
            raise Failure("a node was not restarted")

    def all_at_once(self) -> None:
        """all nodes die, and return at each other's addresses"""
        addresses = self.crash(*NODES)
        self.kubelet.reserved.update(zip(NODES, addresses[1:] + addresses[:1], strict=True))
        self.kubelet.held.clear()
        self.await_ready(*NODES)

    def empty_disks(self) -> None:
        """each disk is emptied as soon as the previous node is ready"""
        for name in NODES:
            shown("kubectl", "delete", f"pvc/data-{name}", f"pod/{name}", TIMEOUT)
            self.await_ready(name)
        print(self.nokv("store", "list"))
