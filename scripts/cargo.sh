#!/usr/bin/env bash
# Runs cargo as the other scripts do: in their target folder and, in the dev profile, with their RocksDB library.
# Usage: scripts/cargo.sh COMMAND [ARGUMENT...]
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=scripts/setup.sh
source scripts/setup.sh
# shellcheck source=scripts/lib/rocksdb.sh
source scripts/lib/rocksdb.sh

# Cargo knows our crates by relative paths and modification times, and would take those of another checkout for ours.
if [[ $(cat "$CARGO_TARGET_DIR/checkout" 2>/dev/null) != "$(pwd -P)" ]]; then
  rm -rf "$CARGO_TARGET_DIR"/{,*/}*/build/nokv{,-*}/*/fingerprint
  pwd -P >"$CARGO_TARGET_DIR/checkout"
fi

command=""
for argument in "$@"; do
  [[ -n $command || $argument == [+-]* ]] || command=$argument
done
profile=dev previous="" flag=--profile
case $command in
  "" | clean | fmt | metadata | tree | update) exec cargo "$@" ;;
  nextest) flag=--cargo-profile ;;
  bench | install) profile=release ;;
esac
for argument in "$@"; do
  [[ $previous != "$flag" ]] || profile=$argument
  case $argument in
    --) break ;;
    --release | -r* | -[qv]*r*) profile=release ;;
    "$flag"=*) profile=${argument#*=} ;;
  esac
  previous=$argument
done

wrap_rustc() { export NOKV_RUSTC_WRAPPER=${NOKV_RUSTC_WRAPPER-${RUSTC_WRAPPER:-}} RUSTC_WRAPPER=$PWD/scripts/lib/$1; }

[[ $profile != measure ]] || wrap_rustc cached_lto.sh
if [[ $profile == dev || $profile == test ]]; then
  rocksdb_link
  wrap_rustc rustc.sh
  [[ $command != build ]] || echo "development build, with $ROCKSDB_ORIGIN; measure performance only with --release" >&2
else
  unset ROCKSDB_LIB_DIR ROCKSDB_INCLUDE_DIR ROCKSDB_STATIC
  [[ $command != build || $profile == simulate ]] ||
    echo "optimised build ($profile); the first one compiles RocksDB and takes much longer than a development build" >&2
fi
exec cargo "$@"
