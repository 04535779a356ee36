#!/usr/bin/env bash
# Installs the Helm chart into a real Kubernetes control plane, and takes the cluster through restarts, lost disks and
# reused addresses under a writer. No kubelet runs: scripts/deploy starts the pods, and the Compose file's services.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/kubernetes.sh [--only PART] [--workdir DIR]
  --only PART     compose, plain (the chart without TLS) or tls (default: all three)
  --workdir DIR   working directory, new or empty (default: a new one under artifacts/kubernetes)
Needs root, ip, openssl, and micromamba, mamba or conda, which installs Kubernetes, Helm and Compose from conda-forge.
Environment: NOKV_BIN=FILE runs that binary instead of building one.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
WORKDIR="" ONLY=""
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --only ONLY --workdir WORKDIR -- "$@"
[[ $ONLY =~ ^(compose|plain|tls)?$ ]] || scenario_refuse "--only must be compose, plain or tls"
((EUID == 0)) || scenario_refuse "needs root"
# shellcheck source=scripts/setup.sh
source "$ROOT/scripts/setup.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"
# shellcheck source=scripts/lib/panics.sh
source "$ROOT/scripts/lib/panics.sh"

readonly TOOLS=$NOKV_CACHE/tools/kubernetes
readonly PACKAGES=(kubernetes-{server,client}"=1.34.3" "kubernetes-helm=4.2.0" "docker-compose=5.5.1" etcd)
if [[ $(cat "$TOOLS/packages" 2>/dev/null) != "${PACKAGES[*]}" ]]; then
  nokv_conda_install "$TOOLS" "${PACKAGES[@]}" || scenario_refuse "failed to install ${PACKAGES[*]} from conda-forge"
  echo "${PACKAGES[*]}" >"$TOOLS/packages"
fi
NOKV_BIN=$(build_nokv dev alone)
scenario_workdir kubernetes
panics_watch "$WORKDIR"
cd "$WORKDIR"
read -ra parts <<<"${ONLY:-compose plain tls}"
# No packet leaves these namespaces, and every process and mount ends with them.
PATH=$TOOLS/bin:$PATH unshare --net --mount --pid --mount-proc --kill-child \
  python3 -Bu "$ROOT/scripts/deploy/scenario.py" "$NOKV_BIN" "${parts[@]}" &
trap 'kill -KILL $!' EXIT
status=0
wait $! || status=$?
trap - EXIT
panics_check
((status == 0)) || exit "$status"
say "all held"
