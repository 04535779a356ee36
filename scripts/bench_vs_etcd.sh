#!/usr/bin/env bash
# Runs scripts/bench/vs_etcd.sh.
# A release had the script at this path, and released paths keep working.
exec "$(dirname "${BASH_SOURCE[0]}")/bench/vs_etcd.sh" "$@"
