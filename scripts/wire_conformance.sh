#!/usr/bin/env bash
# Runs scripts/wire/conformance.sh.
# A release had the script at this path, and released paths keep working.
exec "$(dirname "${BASH_SOURCE[0]}")/wire/conformance.sh" "$@"
