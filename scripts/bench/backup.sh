#!/usr/bin/env bash
# Measures backup, restore and the change feed on three local nodes; see --help. NOKV_BIN names a program to measure;
# without it a release is built.
set -euo pipefail
scripts=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
# shellcheck source=scripts/lib/build.sh
source "$scripts/lib/build.sh"

[[ " $* " == *" --help "* || " $* " == *" -h "* ]] || NOKV_BIN=$(build_nokv release)
export NOKV_BIN
exec python3 -B "$scripts/lib/bench_backup.py" "$@"
