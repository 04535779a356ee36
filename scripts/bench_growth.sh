#!/usr/bin/env bash
# Runs scripts/bench/growth.sh.
# A release had the script at this path, and released paths keep working.
exec "$(dirname "${BASH_SOURCE[0]}")/bench/growth.sh" "$@"
