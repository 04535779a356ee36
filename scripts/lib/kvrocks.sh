# Fetching Kvrocks, a Redis server over RocksDB, to measure beside our gateway, for the scripts that source this file.
# shellcheck shell=bash

readonly KVROCKS_VERSION=2.14.0

# Prints the path of `kvrocks`: $KVROCKS_BIN, or one in a cache folder that is filled once from conda-forge. Fails if
# there is neither, and no program that installs conda's packages.
kvrocks_fetch() {
  local prefix=${NOKV_CACHE:-$HOME/.cache/nokv}/kvrocks/$KVROCKS_VERSION installer
  local program=${KVROCKS_BIN:-$prefix/bin/kvrocks}
  if [[ ! -x $program && -z ${KVROCKS_BIN:-} ]]; then
    installer=$(command -v micromamba || command -v mamba || command -v conda) || return 1
    echo "installing Kvrocks $KVROCKS_VERSION from conda-forge into $prefix" >&2
    "$installer" create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge \
      "kvrocks=$KVROCKS_VERSION" >&2 || return 1
  fi
  [[ -x $program ]] && realpath "$program"
}
