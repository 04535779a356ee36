"""A real Kubernetes control plane on loopback: etcd, the API server, and the controllers that the chart relies on."""

import http.client
import json
import os
import secrets
import ssl
import subprocess
from pathlib import Path
from typing import Any

from containers import NETWORK, Failure, eventually, run

# The ports cannot be in use: the scenario has a network namespace of its own.
ADDRESS, ETCD = "127.0.0.1:6443", "http://127.0.0.1:2379"
CONTROLLERS = "statefulset,deployment,replicaset,job,endpointslice,disruption,serviceaccount,garbagecollector"
CORE = "/api/v1/namespaces/default"


class ControlPlane:
    """Its processes end with the scenario's PID namespace. helm and kubectl find it through the environment."""

    def __init__(self, workdir: Path) -> None:
        self.workdir, self.token = workdir, secrets.token_hex()
        home = workdir / "control-plane"
        home.mkdir(mode=0o700)
        key, certificate = home / "accounts.key", home / "apiserver.crt"
        (home / "tokens").write_text(f"{self.token},admin,1,system:masters\n")
        run("openssl", "genrsa", "-out", key, "2048")
        self.start("etcd", data_dir=home / "etcd", listen_client_urls=ETCD, advertise_client_urls=ETCD,
                   listen_peer_urls="http://127.0.0.1:2380")
        self.start("kube-apiserver", etcd_servers=ETCD, bind_address="127.0.0.1", secure_port=6443, cert_dir=home,
                   advertise_address=f"{NETWORK}.1", service_cluster_ip_range="198.51.100.0/24",
                   token_auth_file=home / "tokens", service_account_issuer=f"https://{ADDRESS}",
                   service_account_key_file=key, service_account_signing_key_file=key)
        for name in [name for name in os.environ if name.startswith(("HELM_", "KUBE"))]:
            del os.environ[name]
        os.environ.update(HOME=str(home), KUBECONFIG=str(home / "config"))
        cluster = {"server": f"https://{ADDRESS}", "certificate-authority": str(certificate)}
        (home / "config").write_text(json.dumps({
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }))
        eventually("the API server", lambda: run("kubectl", "get", "--raw", "/readyz") == "ok")
        trust = ssl.create_default_context(cafile=certificate)
        self.connection = http.client.HTTPSConnection(ADDRESS, context=trust, timeout=60)
        self.start("kube-controller-manager", kubeconfig=home / "config", leader_elect="false", secure_port=0,
                   controllers=f"{CONTROLLERS},pvc-protection")
        eventually("the controllers", lambda: self.call("GET", f"{CORE}/serviceaccounts/default"))
        run("kubectl", "label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")

    def start(self, program: str, **flags: object) -> None:
        with (self.workdir / f"{program}.log").open("w") as log:
            arguments = [f"--{name.replace('_', '-')}={value}" for name, value in flags.items()]
            subprocess.Popen([program, *arguments], stdout=log, stderr=log)

    def call(self, method: str, path: str, body: object = None) -> Any:
        """The response, or None if the object is gone or was replaced. For one thread at a time."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        self.connection.request(method, path, None if body is None else json.dumps(body), headers)
        response = self.connection.getresponse()
        answer = json.load(response)
        if response.status in (404, 409):
            return None
        if response.status >= 300:
            raise Failure(f"{method} {path}: {answer}")
        return answer
