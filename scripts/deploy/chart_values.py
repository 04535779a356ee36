"""What the Helm chart renders for its values, and which values it rejects. Needs only `helm`, and can run alone."""

import json
import re
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from chart_life import CHART
from containers import Failure, refused, shown

ZONE = "topology.kubernetes.io/zone"
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
# The values that the chart of release 0.4 did not have.
NEW_VALUES = ("digest", "zones", "affinity", "topologySpreadConstraints", "podAnnotations", "priorityClassName",
              "serviceAccount")


def render(template: str, values: dict[str, Any], chart: Path = CHART) -> str:
    """The values are passed as a file, in which Helm reads numbers as floats."""
    command = ["helm", "template", "db", str(chart), "--kube-version=1.35.0", "--values=-",
               "--set=image.repository=nokv,gateway.replicas=1", f"--show-only=templates/{template}.yaml"]
    return subprocess.run(command, input=json.dumps(values), stdout=subprocess.PIPE, text=True, check=True).stdout


def field(manifest: str, name: str) -> Any:
    """The value of a field that is rendered as JSON, or None."""
    found = re.search(rf"^ *{re.escape(name)}: (.+)$", manifest, re.MULTILINE)
    return found and json.loads(found[1])


def expect(found: object, expected: object) -> None:
    if found != expected:
        raise Failure(f"the chart rendered {found!r}, not {expected!r}")


def selector(component: str) -> dict[str, Any]:
    labels = {"name": "nokv", "instance": "db", "component": component}
    return {"labelSelector": {"matchLabels": {f"app.kubernetes.io/{name}": value for name, value in labels.items()}}}


def check_rejections() -> None:
    rejections = {
        "image.repository=": "none is published",
        "image.digest=latest": "does not match pattern",
        "nodes=5,shrinkTo=3": "set shrinkTo=0",
        "tls.secret=misspelt": "not allowed",
        "tls.rootUser=alice": "requires tls.secretName",
        "gateway.replicas=1,tls.secretName=s": "or neither",
        "gateway.replicas=1,gateway.serviceType=NodePort": "without TLS",
        "zones.enabled=true": "only in Kubernetes 1.35",
        "zones.enabled=true,zones.topologyKey=rack": "does not copy the label rack",
    }
    for values, reason in rejections.items():
        refused(reason, "helm", "template", "db", CHART, "--kube-version=1.34.0", "--set=image.repository=nokv",
                f"--set={values}")


def check_numbers() -> None:
    arguments = ["--account-bytes", 10485760, 0.5, 0, True, "1e3"]
    for template in "nodes", "gateway":
        manifest = render(template, {"extraArgs": arguments, "gateway": {"extraArgs": arguments}})
        expect(re.findall(r'- "(.*)"', manifest), ["--account-bytes", "10485760", "0.5", "0", "true", "1e3"])


def check_zones() -> None:
    rule = {"topologyKey": ZONE, "maxSkew": 1}
    nodes, gateway = (render(template, {"zones": {"enabled": True}}) for template in ("nodes", "gateway"))
    strict = rule | selector("node") | {"whenUnsatisfiable": "DoNotSchedule", "minDomains": 3}
    expect(field(nodes, "topologySpreadConstraints"), [strict])
    lenient = rule | selector("gateway") | {"whenUnsatisfiable": "ScheduleAnyway"}
    expect(field(gateway, "topologySpreadConstraints"), [lenient])
    labels = ["--label=zone=$(POD_ZONE)", "--location-labels=zone", "name: POD_ZONE", f"metadata.labels['{ZONE}']"]
    expect([text for text in labels if text in nodes], labels)
    nodes = render("nodes", {"zones": {"enabled": True}, "extraArgs": ["--location-labels=zone,host"]})
    expect(nodes.count("--location-labels"), 1)

    nodes = render("nodes", {"zones": {"enabled": True, "topologyKey": "rack", "fromPodLabel": False}})
    expect(field(nodes, "topologySpreadConstraints"), [strict | {"topologyKey": "rack"}])
    expect([text for text in labels if text in nodes], [])

    own: list[dict[str, Any]]
    own = [rule | {"maxSkew": 2}, {"topologyKey": "rack", "labelSelector": {"matchLabels": {"a": "b"}}}]
    nodes = render("nodes", {"zones": {"enabled": True}, "topologySpreadConstraints": own})
    expect(field(nodes, "topologySpreadConstraints"), [own[0] | selector("node"), own[1]])


def check_affinity() -> None:
    machine, rack = {"topologyKey": "kubernetes.io/hostname"} | selector("node"), {"topologyKey": "rack"}
    own = {"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": []}}, "podAntiAffinity": {REQUIRED: [rack]}}
    expect(field(render("nodes", {}), "affinity"), {"podAntiAffinity": {REQUIRED: [machine]}})
    both = own | {"podAntiAffinity": {REQUIRED: [machine, rack]}}
    expect(field(render("nodes", {"affinity": own}), "affinity"), both)
    expect(field(render("nodes", {"affinity": own, "oneNodePerMachine": False}), "affinity"), own)
    expect(field(render("nodes", {"oneNodePerMachine": False}), "affinity"), None)
    expect(field(render("gateway", {"gateway": {"affinity": own}}), "affinity"), own)


def check_pod_settings() -> None:
    digest = "sha256:" + "0123abcd" * 8
    values = {"image": {"digest": digest}, "podAnnotations": {"a/size": 10485760}, "priorityClassName": "high",
              "serviceAccount": {"create": True, "annotations": {"a/role": "backup"}}}
    names = ("image", '"a/size"', "priorityClassName", "serviceAccountName")
    for template in "nodes", "gateway", "init":
        manifest, default = render(template, values), render(template, {})
        expect([field(manifest, name) for name in names], [f"nokv@{digest}", "10485760", "high", "db"])
        expect([field(default, name) for name in names[1:]], [None, None, None])
    account = render("account", values)
    expect([field(account, "name"), field(account, '"a/role"')], ["db", "backup"])
    expect(field(render("nodes", {"serviceAccount": {"name": "mine"}}), "serviceAccountName"), "mine")


def check_reused_values() -> None:
    """`helm upgrade --reuse-values` renders the chart with the defaults of the installed release."""
    with tempfile.TemporaryDirectory() as folder:
        old = Path(shutil.copytree(CHART, Path(folder) / "nokv"))
        new_value = rf"^( *)({'|'.join(NEW_VALUES)}):.*\n(\1 .*\n)*"
        (old / "values.yaml").write_text(re.sub(new_value, "", (CHART / "values.yaml").read_text(), flags=re.MULTILINE))
        changes: list[dict[str, Any]] = [{}, {"zones": {"enabled": True}}, {"serviceAccount": {"name": "mine"}}]
        for values in changes:
            for template in "nodes", "gateway", "init":
                expect(render(template, values, old), render(template, values))


def check() -> None:
    shown("helm", "lint", "--strict", CHART, "--set=image.repository=nokv,gateway.replicas=1")
    for step in check_rejections, check_numbers, check_zones, check_affinity, check_pod_settings, check_reused_values:
        step()


if __name__ == "__main__":
    check()
