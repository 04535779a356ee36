#!/usr/bin/env bash
# Builds the simulator as the tests do, and runs it with these arguments (see --help).
set -euo pipefail
# shellcheck source=scripts/lib/build.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib/build.sh"

build_as_for_tests --bin nokv-sim
exec "$(build_output dev nokv-sim)" "$@"
