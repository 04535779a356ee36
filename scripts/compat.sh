#!/usr/bin/env bash
# Shows that programs written for TiKV run on NoKV: starts three nodes, and runs against them each program of compat/
# whose toolchain is here. Each uses a published client as it comes from its registry, and checks every answer.
# On its own nodes, the script also runs the Python, Go and Java examples of the manual.
# Runs on ports and in a directory of its own, and stops what it started.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/compat.sh [--addr HOST:PORT] [--only NAME] [--secure] [--workdir DIR] [--release] [--build-only]
  --addr HOST:PORT  use this node's cluster instead of starting one; keys under compat/ are written and deleted
  --only NAME       run only this program: rust, go, go-older, python or java
  --secure          require TLS on the nodes (Rust and Go clients only)
  --workdir DIR     working directory, new or empty (default: a new one under artifacts/compat)
  --release         build nokv with full optimisation (default: the test profile)
  --build-only      compile the Rust and Go programs into the build caches, and run nothing
Environment: NOKV_BIN=FILE runs that binary instead of building one.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
ADDRESS="" ONLY="" SECURE=0 WORKDIR="" PROFILE=dev BUILD_ONLY=0
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --addr ADDRESS --only ONLY --secure SECURE=1 --workdir WORKDIR --release PROFILE=release \
  --build-only BUILD_ONLY=1 -- "$@"
[[ -z $ONLY || " rust go go-older python java " == *" $ONLY "* ]] || scenario_refuse "unknown program $ONLY"
scenario_workdir compat
# Three nodes that run themselves; nodes.sh reads these.
# shellcheck disable=SC2034
CONFIG="" NODE_COUNT=3 NODE_FLAGS=()
readonly ROOT WORKDIR PROFILE ONLY SECURE
# shellcheck source=scripts/lib/nodes.sh
source "$ROOT/scripts/lib/nodes.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"
# shellcheck source=scripts/lib/certs.sh
source "$ROOT/scripts/lib/certs.sh"
# shellcheck source=scripts/lib/venv.sh
source "$ROOT/scripts/lib/venv.sh"
# shellcheck source=scripts/lib/skip.sh
source "$ROOT/scripts/lib/skip.sh"
# Far beyond what a program takes: seconds.
readonly PROGRAM_SECONDS=240
# With this status a program cannot be built because its registry does not have the client.
readonly NOT_TO_BE_HAD=75
# PyPI has TiKV's client for no other version of Python.
readonly CLIENT_PYTHON=python3.11

# Each program has its build_…, which sets PROGRAM to the words that run it, and its version_…
# If the manual has an example in that language, build_… also sets EXAMPLE to a file name and the words that run it.

build_rust() {
  # Its dependencies are not ours, and so do not share our folders.
  local target="${CARGO_TARGET_DIR:-${NOKV_CACHE:-$HOME/.cache/nokv}/target}/compat"
  target=$(realpath -m "$target")
  (cd "$ROOT/compat/rust" && cargo build --quiet --locked --target-dir "$target") || return 1
  PROGRAM=("$target/debug/nokv-compat")
}

version_rust() { sed -n '/^name = "tikv-client"$/{n;s/^version = "\(.*\)"$/\1/p}' "$ROOT/compat/rust/Cargo.lock"; }

# GOGC makes the compiler collect its garbage less often.
build_go() {
  PROGRAM=("$WORKDIR/programs/go")
  EXAMPLE=(example.go go -C "$ROOT/compat/go" run)
  (cd "$ROOT/compat/go" && GOGC=400 go build -o "${PROGRAM[0]}" .)
}

version_go() { sed -n 's/.*tikv\/client-go\/v2 \(v[^ ]*\).*/\1/p' "$ROOT/compat/go/${1:-go}.mod"; }

build_go_older() {
  PROGRAM=("$WORKDIR/programs/go-older")
  (cd "$ROOT/compat/go" && GOGC=400 go build -modfile=older.mod -tags older -o "${PROGRAM[0]}" .)
}

version_go_older() { version_go older; }

build_python() {
  local python
  python=$(VENV_BASE=$CLIENT_PYTHON venv_python "tikv-client==$(version_python)") || return 1
  PROGRAM=("$python" -B "$ROOT/compat/python/compat.py")
  EXAMPLE=(example.py "$python")
}

version_python() { sed -n 's/^tikv-client==//p' "$ROOT/compat/python/requirements.txt"; }

# Compiled into a folder of its own, beside the client, which Maven fetches.
build_java() {
  local classes="$WORKDIR/programs/java" path="$WORKDIR/programs/java.path"
  mvn --quiet --batch-mode --file "$ROOT/compat/java/pom.xml" dependency:build-classpath \
    "-Dmdep.outputFile=$path" || return "$NOT_TO_BE_HAD"
  javac --release 25 -cp "$(<"$path")" -d "$classes" "$ROOT/compat/java/Compat.java" || return 1
  PROGRAM=(java -cp "$(<"$path"):$classes" Compat)
  EXAMPLE=(Example.java java -cp "$(<"$path")")
}

version_java() { sed -n '/tikv-client-java/{n;s/.*<version>\(.*\)<.*/\1/p}' "$ROOT/compat/java/pom.xml"; }

is_chosen() { [[ -z $ONLY || $ONLY == "$1" ]]; }

# program NAME CLIENT TOOL: builds and runs a program, and notes how it went for the table.
program() {
  local name=$1 said="$WORKDIR/results/$1" status=0 result=passed reason PROGRAM=() EXAMPLE=()
  local build="build_${name//-/_}"
  is_chosen "$name" || return 0
  : >"$said"
  if reason=$(lacks "$3"); then
    result="skipped: $reason"
    skip "$2: $reason" || FAILED=1
  else
    "$build" >"$said.build" 2>&1 || status=$?
  fi
  if ((status == NOT_TO_BE_HAD)); then
    result="skipped: its packages could not be downloaded (see $said.build)"
    skip "$2: its packages could not be downloaded" || FAILED=1
  elif ((status != 0)); then
    tail -n 20 "$said.build" >&2
    result="FAILED to build" FAILED=1
  elif [[ $result == passed ]]; then
    say "$2 $("version_${name//-/_}")"
    timeout "$PROGRAM_SECONDS" "${PROGRAM[@]}" --addr "$ADDRESS" 2>"$said.log" 9>&- | tee "$said" || status=$?
    ((status == 0)) || { result="FAILED (status $status; more in $said.log)" FAILED=1; }
  fi
  printf '%s\t%s\t%s\t%s\n' "$2" "$("version_${name//-/_}")" "$(count '^ok ' "$said") of $(count . "$said")" "$result" \
    >>"$WORKDIR/table"
  [[ $result != passed || ${#EXAMPLE[@]} == 0 ]] || example "$name" "${EXAMPLE[@]}"
}

# example LANGUAGE FILE COMMAND…: saves the first block in LANGUAGE of the manual's page as FILE, and runs COMMAND on
# that file. The example must print "red". It uses no TLS and no keys under compat/, so it runs only on this
# script's own nodes, without --secure.
example() {
  local language=$1 file="$WORKDIR/programs/$2" said="$WORKDIR/results/$1.example" result=passed
  shift 2
  ((${#NODE_PID[@]} > 0 && SECURE == 0)) || return 0
  awk -v fence='```'"$language" 'inside && /^```/ { exit } inside; $0 == fence { inside = 1 }' \
    "$ROOT/docs/tikv-clients.md" | sed "s/127\.0\.0\.1:20160/${ADDRESS%%,*}/" >"$file"
  if ! timeout "$PROGRAM_SECONDS" "$@" "$file" >"$said" 2>&1 9>&- || ! grep -qx red "$said"; then
    result="FAILED (more in $said)" FAILED=1
  fi
  printf '%s\t-\t-\t%s\n' "example in the manual ($language)" "$result" >>"$WORKDIR/table"
}

count() { grep -c -- "$1" "$2" 2>/dev/null || true; }

finish() {
  local status=$?
  trap '' INT TERM HUP
  ((${#NODE_PID[@]} == 0)) || nodes_stop_all
  ((status == 0)) || FAILED=1
  if [[ -s $WORKDIR/table ]]; then
    say "in $SECONDS s"
    { printf 'CLIENT\tVERSION\tSTEPS\tRESULT\n' && cat "$WORKDIR/table"; } | { column -t -s $'\t' || cat; }
  fi
  rm -rf "$WORKDIR"/programs
  if ((FAILED == 0)); then rm -rf "$WORKDIR"/store-*; else echo "logs: $WORKDIR"; fi
  exit "$FAILED"
}

FAILED=0
mkdir -p "$WORKDIR/results" "$WORKDIR/programs"
if ((BUILD_ONLY == 1)); then
  if is_chosen rust; then build_rust; fi
  if [[ $ONLY != rust ]] && ! lacks go >/dev/null; then
    if is_chosen go; then build_go; fi
    if is_chosen go-older; then build_go_older; fi
  fi
  rm -r "$WORKDIR"/{results,programs} && rmdir "$WORKDIR"
  exit
fi
trap 'exit 130' INT TERM HUP
trap finish EXIT
if [[ -z $ADDRESS ]]; then
  NOKV=$(build_nokv "$PROFILE")
  ((SECURE == 0)) || certs_make "$NOKV" "$WORKDIR" compat
  nodes_open
  nodes_start_all
  ADDRESS=${FIND[1]}
fi
program rust "tikv-client (Rust)" cargo
program go "client-go (Go)" go
program go-older "client-go (Go), older" go
((SECURE == 0)) || exit 0
program python "tikv-client (Python)" "$CLIENT_PYTHON"
program java "tikv-client-java" mvn
