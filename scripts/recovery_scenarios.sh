#!/usr/bin/env bash
# Runs scripts/scenarios/recovery.sh.
# A release had the script at this path, and released paths keep working.
exec "$(dirname "${BASH_SOURCE[0]}")/scenarios/recovery.sh" "$@"
