#!/usr/bin/env bash
# Runs cargo as the other scripts do: in their target folder and, in the dev profile, with their RocksDB library.
# Usage: scripts/cargo.sh COMMAND [ARGUMENT...]
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=scripts/setup.sh
source scripts/setup.sh
# shellcheck source=scripts/lib/rocksdb.sh
source scripts/lib/rocksdb.sh

profile=dev previous="" flag=--profile
[[ ${1:-} != nextest ]] || flag=--cargo-profile
[[ ${1:-} != bench && ${1:-} != install ]] || profile=release
for argument in "$@"; do
  [[ $previous != "$flag" ]] || profile=$argument
  case $argument in
    --) break ;;
    --release | -r) profile=release ;;
    "$flag"=*) profile=${argument#*=} ;;
  esac
  previous=$argument
done

if [[ $profile == dev || $profile == test ]]; then
  rocksdb_link
  export NOKV_RUSTC_WRAPPER=${NOKV_RUSTC_WRAPPER-${RUSTC_WRAPPER:-}} RUSTC_WRAPPER=$PWD/scripts/lib/rustc.sh
  [[ ${1:-} != build ]] || echo "development build, with $ROCKSDB_ORIGIN; measure performance only with --release" >&2
elif [[ ${1:-} == build ]]; then
  echo "optimised build ($profile); the first one compiles RocksDB and takes much longer than a development build" >&2
fi
exec cargo "$@"
