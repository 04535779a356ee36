#!/usr/bin/env bash
# Builds `nokv` as it is meant to be installed, and prints its path: compiled twice, the second time by what a short
# load on three nodes of this machine has shown of it (profile-guided optimisation).
set -euo pipefail

usage() {
  cat <<'END_OF_USAGE'
Usage: scripts/build_release.sh [--seconds N]
  --seconds N     duration of each profiled workload (default: 5)
Takes twice as long as `cargo build --release`, plus half a minute for the workloads. Run it on an idle machine.
END_OF_USAGE
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
LOAD_SECONDS=5
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --seconds LOAD_SECONDS -- "$@"
# shellcheck source=scripts/setup.sh
source "$ROOT/scripts/setup.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"
WORKDIR=$(mktemp -d -p "$CARGO_TARGET_DIR")
CONFIG="$WORKDIR/topology.json"
TRIPLE=$(rustc -vV | sed -n 's/^host: //p')
NOKV=$(build_output "$TRIPLE/release" nokv)
readonly ROOT LOAD_SECONDS WORKDIR CONFIG TRIPLE NOKV
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"

# What is observed: a target's kind, an operation, clients. Writes, reads and transactions, as programs send them.
readonly LOADS=(
  "nokv transfer 64" "nokv txn-put 64" "nokv get-at 64" "nokv raw-put 64" "nokv raw-get 64"
  "nokv-unary raw-put 64" "nokv-unary get-at 64" "nokv-unary raw-get 64" "nokv-unary raw-put 1"
)

# Prints the path of the tool that merges what processes have observed; it comes with the compiler, if asked for.
profile_tool() {
  local tool
  tool="$(rustc --print sysroot)/lib/rustlib/$TRIPLE/bin/llvm-profdata"
  if [[ ! -x $tool && ${NOKV_NO_INSTALL:-} != 1 ]] && command -v rustup >/dev/null; then
    rustup component add llvm-tools >&2 || true
  fi
  [[ -x $tool ]] || { nokv_say "llvm-profdata is missing: rustup component add llvm-tools" && return 1; }
  printf '%s\n' "$tool"
}

# Compiles everything with one more flag for rustc. For a named target, since it would else hold for build scripts, too.
compile() {
  local with=()
  if [[ -n ${RUSTFLAGS+set} ]]; then
    local -x RUSTFLAGS="$RUSTFLAGS $1"
  else
    with=(--config "target.'cfg(all())'.rustflags=['$1']")
  fi
  build_programs release --bin nokv --target "$TRIPLE" "${with[@]}"
}

observe() {
  local load kind operation clients
  python3 -B "$NODES_LIB/topology.py" free-ports "$ROOT/raft_config.example.json" >"$CONFIG"
  nodes_open
  nodes_start_all
  for load in "${LOADS[@]}"; do
    read -r kind operation clients <<<"$load"
    "$NOKV" bench run --target "$kind:$CONFIG" --workload "$operation" --clients "$clients" --keys 20000 \
      --value-bytes 256 --turns 1 --seconds "$LOAD_SECONDS" 9>&-
  done
  nodes_stop_all
}

finish() {
  local status=$?
  trap '' INT TERM HUP
  nodes_stop_all >&2
  rm -rf "$WORKDIR"
  exit "$status"
}

trap 'exit 130' INT TERM HUP
trap finish EXIT
TOOL=$(profile_tool)
compile "-Cprofile-generate=$WORKDIR/observed"
observe >&2
rm -f "$CARGO_TARGET_DIR"/observed-*.profdata  # of an earlier build
# Named by what is in it: cargo compiles anew only if a flag changes.
"$TOOL" merge -o "$WORKDIR/merged" "$WORKDIR/observed"
MERGED="$CARGO_TARGET_DIR/observed-$(sha256sum "$WORKDIR/merged" | cut -c1-16).profdata"
mv "$WORKDIR/merged" "$MERGED"
compile "-Cprofile-use=$MERGED"
printf '%s\n' "$NOKV"
