"""A stand-in for the scheduler, the kubelet and the cluster's DNS. It runs and probes the API server's pods.

It is as awkward as a real cluster can be: a pod gets the address that another has just given up, and names follow late.
Where a kubelet would restart a container, the scenario fails."""

import base64
import http.client
import os
import re
import ssl
import tempfile
import threading
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Any

from containers import NETWORK, Container, Engine, Failure
from control_plane import CORE, ControlPlane

NAMES_LATE_SECONDS = 5
# A kubelet shows no certificate, and checks none.
PROBE_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
PROBE_TLS.check_hostname, PROBE_TLS.verify_mode = False, ssl.CERT_NONE


class Pod(Container):
    def __init__(self, engine: Engine, pod: Any, address: str, volumes: dict[str, Path]) -> None:
        super().__init__(engine, pod["metadata"]["name"], address)
        self.uid, [self.spec] = pod["metadata"]["uid"], pod["spec"]["containers"]
        self.user = "{runAsUser}:{runAsGroup}".format(**pod["spec"]["securityContext"])
        self.mounts |= {it["mountPath"]: volumes[it["name"]] for it in self.spec.get("volumeMounts", [])}
        for variable in self.spec.get("env", []):
            if "value" in variable:
                self.environment[variable["name"]] = self.expand(variable["value"])
            else:
                part, field = variable["valueFrom"]["fieldRef"]["fieldPath"].split(".")
                self.environment[variable["name"]] = pod[part][field]
        self.passes = {"livenessProbe": True, "readinessProbe": False}
        self.reported: tuple[str, bool] | None = None
        self.grace_ends: float | None = None
        self.start([self.expand(word) for word in self.spec["command"] + self.spec["args"]])
        for kind in self.passes.keys() & self.spec.keys():
            threading.Thread(target=self.keep_probing, args=[kind], daemon=True).start()

    def expand(self, text: str) -> str:
        return re.sub(r"\$\((\w+)\)", lambda found: self.environment[found[1]], text)

    def keep_probing(self, kind: str) -> None:
        probe, failures = self.spec[kind], 0
        time.sleep(probe.get("initialDelaySeconds", 0))
        while self.process.poll() is None:
            failures = 0 if self.answers(probe["httpGet"], probe["timeoutSeconds"]) else failures + 1
            if failures in (0, probe["failureThreshold"]):
                self.passes[kind] = failures == 0
            time.sleep(probe["periodSeconds"])

    def answers(self, get: Any, timeout: int) -> bool:
        [port] = [it["containerPort"] for it in self.spec["ports"] if it["name"] == get["port"]]
        connection = http.client.HTTPConnection(self.address, port, timeout=timeout)
        if get["scheme"] == "HTTPS":
            connection = http.client.HTTPSConnection(self.address, port, timeout=timeout, context=PROBE_TLS)
        try:
            connection.request("GET", get["path"])
            return 200 <= connection.getresponse().status < 400
        except (OSError, http.client.HTTPException):
            return False
        finally:
            connection.close()


class Kubelet:
    def __init__(self, engine: Engine, api: ControlPlane) -> None:
        self.engine, self.api = engine, api
        self.pods: dict[str, Pod] = {}
        self.before_stop: Callable[[str], None] = lambda name: None
        # Pods that are not started. Their names keep pointing to their last addresses.
        self.held: set[str] = set()
        # The addresses that these pods get next. No other pod takes them.
        self.reserved: dict[str, str] = {}
        # Each with its last holder, the most recently freed last.
        self.free = {f"{NETWORK}.{host}": "" for host in range(99, 9, -1)}
        # The address of a ready pod of each service.
        self.services: dict[str, str] = {}
        self.names: dict[str, str] = {}
        self.coming_names: deque[tuple[float, dict[str, str]]] = deque()
        api.call("POST", "/api/v1/nodes", {"metadata": {"name": "machine"}})
        threading.Thread(target=self.keep_running, daemon=True).start()

    def keep_running(self) -> None:
        while True:
            listed = {it["metadata"]["uid"]: it for it in self.api.call("GET", f"{CORE}/pods")["items"]}
            for pod in [pod for pod in self.pods.values() if pod.uid not in listed]:
                pod.remove()
                self.free[pod.address] = self.pods.pop(pod.name).name
            for it in listed.values():
                name = it["metadata"]["name"]
                if name in self.pods:
                    self.look_after(self.pods[name], it)
                elif name not in self.held:
                    self.start(name, it)
            self.publish_names()
            time.sleep(0.5)

    def start(self, name: str, pod: Any) -> None:
        volumes = {}
        for volume in pod["spec"].get("volumes", []):
            if not (path := self.volume(volume, pod["spec"]["securityContext"]["fsGroup"])):
                return
            volumes[volume["name"]] = path
        binding = {"metadata": {"name": name, "uid": pod["metadata"]["uid"]}, "target": {"name": "machine"}}
        if not self.api.call("POST", f"{CORE}/pods/{name}/binding", binding):
            return
        of_others = [it for it, last in self.free.items() if last != name and it not in self.reserved.values()]
        address = self.reserved.pop(name, of_others[-1])
        last = self.free.pop(address)
        print(f"  {name} starts at {address}" + (f", which was {last}'s" if last else ""))
        self.pods[name] = Pod(self.engine, pod, address, volumes)

    def volume(self, volume: Any, group: int) -> Path | None:
        """The directory of a volume, if its secret or claim exists. It belongs to root and the pod's group."""
        if "emptyDir" in volume:
            path = Path(tempfile.mkdtemp(dir="/run"))
            path.chmod(0o777)
            return path
        if secret := volume.get("secret"):
            source = self.api.call("GET", f"{CORE}/secrets/{secret['secretName']}")
        else:
            claim = volume["persistentVolumeClaim"]["claimName"]
            source = self.api.call("GET", f"{CORE}/persistentvolumeclaims/{claim}")
        if not source or "deletionTimestamp" in source["metadata"]:
            return None
        path = self.engine.workdir / "volumes" / "{name}-{uid}".format(**source["metadata"])
        if not path.exists():
            (path / ("..data" if secret else "lost+found")).mkdir(0o755 if secret else 0o700, parents=True)
            os.chown(path, 0, group)
            path.chmod(0o2755 if secret else 0o2775)
            for name, content in source.get("data", {}).items():
                (path / name).symlink_to(f"..data/{name}")
                (path / name).write_bytes(base64.b64decode(content))
                os.chown(path / name, 0, group)
                (path / name).chmod(secret["defaultMode"])
        return path

    def look_after(self, pod: Pod, listed: Any) -> None:
        path, code = f"{CORE}/pods/{pod.name}", pod.process.poll()
        grace = listed["metadata"].get("deletionGracePeriodSeconds")
        if grace and pod.grace_ends is None:
            self.before_stop(pod.name)
            pod.grace_ends = time.monotonic() + grace
            pod.process.terminate()
        if code or (code == 0 and grace is None and listed["spec"]["restartPolicy"] == "Always"):
            raise Failure(f"{pod.name} exited with {code}")
        if code is None and pod.grace_ends is not None and time.monotonic() > pod.grace_ends:
            raise Failure(f"{pod.name} did not shut down in its grace period")
        if grace is None and not pod.passes["livenessProbe"]:
            raise Failure(f"{pod.name} failed its liveness probe")
        state = ("Running", pod.passes["readinessProbe"]) if code is None else ("Succeeded", False)
        if state != pod.reported:
            now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            ready = {"type": "Ready", "status": str(state[1]), "lastTransitionTime": now}
            status = {"phase": state[0], "podIP": pod.address, "podIPs": [{"ip": pod.address}], "conditions": [ready]}
            version = {"resourceVersion": listed["metadata"]["resourceVersion"]}
            if self.api.call("PATCH", f"{path}/status", {"metadata": version, "status": status}):
                pod.reported = state
        if grace and code == 0:
            self.api.call("DELETE", path, {"gracePeriodSeconds": 0, "preconditions": {"uid": pod.uid}})

    def publish_names(self) -> None:
        """A name that has lost its endpoint keeps its address, as in a resolver that serves stale records."""
        names = {}
        for part in self.api.call("GET", "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices")["items"]:
            service = part["metadata"]["labels"]["kubernetes.io/service-name"]
            for endpoint in part["endpoints"] or []:
                if endpoint["conditions"]["ready"]:
                    [address] = endpoint["addresses"]
                    self.services[service] = address
                    if "hostname" in endpoint:
                        names[f"{endpoint['hostname']}.{service}.default.svc.cluster.local"] = address
        self.coming_names.append((time.monotonic() + NAMES_LATE_SECONDS, names))
        while self.coming_names[0][0] < time.monotonic():
            self.names |= self.coming_names.popleft()[1]
        self.engine.publish(self.names)
