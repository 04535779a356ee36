#!/usr/bin/env python3
"""Who may use whom: compares the table below with what cargo says, and with the table in docs/design/architecture.md.

Also checks that the two cores build without any disk or network library, the server without RocksDB and flags, and the
embedded store without a server, however deep in the tree; and that each crate has a description and names the release.
Usage: scripts/crate_table.py [ROOT]; reads only.
"""

import json
import re
import subprocess
import sys
from pathlib import Path

# Crate (without its prefix `nokv-`) -> the crates of this workspace that it may use.
MAY_USE = {
    "proto": set(),
    "engine": set(),
    "growth": {"engine"},
    "access": {"proto"},
    "coprocessor": set(),
    "clock": {"engine"},
    "transport": {"proto"},
    "percolator": {"engine"},
    "spaces": {"percolator"},
    "embedded": {"engine", "clock", "percolator", "spaces"},
    "raftstore": {"engine", "transport", "proto"},
    "placement": {"engine", "proto", "access", "clock", "raftstore"},
    "topology": {"proto", "transport", "percolator"},
    "client": {"proto", "transport", "percolator", "topology", "spaces"},
    "bench": {"proto", "engine", "transport", "percolator", "client"},
    "gateway": {"access", "client", "percolator", "proto", "spaces", "transport"},
    "backup": {"proto", "engine", "percolator"},
    "server": {"proto", "engine", "access", "transport", "percolator", "raftstore", "placement", "client", "backup",
               "spaces", "coprocessor"},
    "nokv": {"proto", "engine", "access", "embedded", "transport", "percolator", "raftstore", "placement", "client",
             "bench", "server", "topology", "gateway", "backup", "spaces", "replication"},
    "replication": {"proto", "percolator", "client", "spaces"},
    "fuzz": {"proto", "engine", "access", "transport", "percolator", "raftstore", "placement", "client", "server",
             "topology", "spaces", "gateway", "backup", "coprocessor", "replication"},
    "sim": {"proto", "engine", "transport", "percolator", "raftstore", "placement", "client", "server", "backup",
            "gateway", "spaces", "coprocessor", "replication"},
}
# What a crate's tests may use besides, and all may use `growth`. The cores never see each other, not even there.
TESTS_MAY_USE = {"client": {"engine", "coprocessor"}, "bench": {"raftstore", "access"}}
# The page that shows the same table.
PAGE = "docs/design/architecture.md"
# The cores see the seams of disk and network, never an implementation of them.
EDGES = {"rocksdb", "librocksdb-sys", "tonic", "tokio", "hyper", "h2", "axum"}
# What a crate must build without. The simulator runs the server, and must not be rebuilt when a flag changes. A program
# with an embedded store has nothing of a server.
BUILDS_WITHOUT = {"access": EDGES, "percolator": EDGES, "raftstore": EDGES, "coprocessor": EDGES,
                  "server": {"rocksdb", "librocksdb-sys", "clap", "object_store"}, "sim": {"object_store"},
                  "embedded": {"tonic", "tokio", "raft", "prost"}}
# The folders of crates that use `proto` without its feature `grpc`.
WITHOUT_GRPC = ["access", "placement", "raftstore", "server/backup", "topology"]


def main(root):
    breaches = workspace_breaches(root) + documented_table_breaches(root)
    for crate, unwanted in BUILDS_WITHOUT.items():
        breaches += tree_breaches(root, crate, unwanted)
    breaches += feature_breaches(root) + metadata_breaches(root)
    for breach in breaches:
        print(f"crate table: {breach}")
    return 1 if breaches else 0


def workspace_breaches(root):
    """Edges between our own crates that the table does not have."""
    metadata = json.loads(cargo(root, "metadata", "--no-deps", "--format-version", "1"))
    breaches = []
    for package in metadata["packages"]:
        crate = short(package["name"])
        if crate not in MAY_USE:
            breaches.append(f"{crate} has no row; add it to scripts/crate_table.py and {PAGE} on purpose")
            continue
        for_tests = TESTS_MAY_USE.get(crate, set()) | {"growth"}
        for dependency in package["dependencies"]:
            used, kind = short(dependency["name"]), dependency["kind"] or "normal"
            allowed = MAY_USE[crate] | {crate} | (for_tests if kind == "dev" else set())
            if dependency.get("path") and used not in allowed:
                breaches.append(f"{crate} uses {used} ({kind}); it may use: {', '.join(sorted(MAY_USE[crate])) or '-'}")
    return breaches


def metadata_breaches(root: Path) -> list[str]:
    """Crates without a description, and libraries whose version is not 0.1.N+RELEASE (see Cargo.toml)."""
    packages = json.loads(cargo(root, "metadata", "--no-deps", "--format-version", "1"))["packages"]
    versions = {package["name"]: package["version"] for package in packages}
    release = versions.pop("nokv")
    breaches = [f"{it['name']} has no description in its Cargo.toml" for it in packages if not it["description"]]
    return breaches + [f"{name} has version {version}; raise the patch number of 0.1, and end it with +{release}"
                       for name, version in versions.items()
                       if not re.fullmatch(rf"0\.1\.\d+\+{re.escape(release)}", version)]


def tree_breaches(root, crate, unwanted):
    """Unwanted libraries in the tree from which a crate is built."""
    tree = cargo(root, "tree", "-p", f"nokv-{crate}", "-e", "normal", "--prefix", "none", "--format", "{p}")
    built = {line.split()[0] for line in tree.splitlines() if line.strip()}
    return [f"{crate} must build without {library}: cargo tree -p nokv-{crate} -e normal -i {library}"
            for library in sorted(built & unwanted)]


def feature_breaches(root: Path) -> list[str]:
    """Uses of modules of `proto` that compile only because another crate of the workspace enables `grpc`."""
    declared = r'cfg\(feature = "grpc"\)\]\n(?:#.*\n)*(?:pub mod |package!\()(\w+)'
    gated = "|".join(re.findall(declared, (root / "proto/src/lib.rs").read_text()))
    return [f"{file.relative_to(root)} uses nokv_proto::{module}, which needs the feature `grpc`"
            for folder in WITHOUT_GRPC for file in sorted((root / folder).rglob("*.rs"))
            for module in re.findall(rf"nokv_proto::(?:\{{[^;]*)?\b({gated})\b", file.read_text())]


def documented_table_breaches(root):
    """Rows of the table in PAGE (`| `crate/` | what | may use |`) that say something else."""
    rows = re.findall(r"^\| `(?:\w+/)?(\w+)/` \|.*\| ([^|]*) \|$", (root / PAGE).read_text(), re.MULTILINE)
    documented = {crate: set(re.findall(r"\w+", uses)) for crate, uses in rows}
    return [f"{PAGE} and scripts/crate_table.py differ about {crate}"
            for crate in sorted(MAY_USE) if documented.get(crate) != MAY_USE[crate]]


def cargo(root, *arguments):
    """Output of a cargo command that must succeed."""
    return subprocess.run(["cargo", *arguments], cwd=root, check=True, stdout=subprocess.PIPE, text=True).stdout


def short(name):
    """`nokv-engine` -> `engine`."""
    return name.removeprefix("nokv-")


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1] if len(sys.argv) > 1 else Path(__file__).parent.parent).resolve()))
