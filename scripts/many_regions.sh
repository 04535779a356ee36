#!/usr/bin/env bash
# Runs scripts/scenarios/many_regions.sh.
# A release had the script at this path, and released paths keep working.
exec "$(dirname "${BASH_SOURCE[0]}")/scenarios/many_regions.sh" "$@"
