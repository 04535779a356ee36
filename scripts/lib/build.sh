# Building the programs that the scripts run, for the scripts that source this file.
# shellcheck shell=bash

# Cargo runs in another folder.
[[ -z ${CARGO_TARGET_DIR:-} ]] || CARGO_TARGET_DIR=$(realpath -m "$CARGO_TARGET_DIR")
[[ ${NOKV_CACHE:-/} == /* ]] || NOKV_CACHE=$PWD/$NOKV_CACHE

# Prints the path of the `nokv` binary, after building it unless NOKV_BIN names one. $1: the cargo profile. With
# $2 = alone, the simulator and the load programs are not built along.
build_nokv() {
  if [[ -n ${NOKV_BIN:-} ]]; then
    realpath "$NOKV_BIN"
    return
  fi
  if [[ ${2:-} == alone && $1 == dev ]]; then
    build_as_for_tests --bin nokv
  else
    build_programs "$1" --bin nokv
  fi && build_output "$1" nokv
}

# Prints the path of an example of one of our crates, after building it unless NOKV_BIN names a binary: then the one
# built along with that is meant. $1: profile, $2: example.
build_example() {
  if [[ -n ${NOKV_BIN:-} ]]; then
    realpath "$(dirname "$NOKV_BIN")/examples/$2"
    return
  fi
  build_programs "$1" --example "$2" && build_output "$1" "examples/$2"
}

# In the dev profile, all programs and examples are built, whatever was asked for. A release has only what the program
# itself asks for, and so nothing that is there for tests.
build_programs() {
  if [[ $1 == dev ]]; then
    build_with_cargo --workspace --all-features --bins --examples
  elif [[ $2 == --bin ]]; then
    # With --workspace, it would get the features that the simulator asks of shared dependencies.
    build_with_cargo --package "$3" "${@:2}" --profile "$1"
  else
    build_with_cargo --workspace "${@:2}" --profile "$1"
  fi
}

# Builds these targets. With an example among them, cargo resolves the features of every dependency as it does for the
# tests, so that all are compiled once for both.
build_as_for_tests() { build_with_cargo --workspace --all-features --example quickstart "$@"; }

# Runs `cargo build` with these arguments, in the environment that scripts/setup.sh provides.
build_with_cargo() { "${BASH_SOURCE[0]%/*}/../cargo.sh" build --locked "$@" >&2; }

# Makes later builds use the distribution's compiler, if PATH has another. That other compiler has its own C++ library,
# on which a package cannot depend.
use_system_compiler() {
  [[ -x /usr/bin/c++ && ! $(command -v c++) -ef /usr/bin/c++ ]] || return 0
  local cache=""
  ! command -v ccache >/dev/null || cache="ccache "
  export CC=$cache/usr/bin/cc CXX=$cache/usr/bin/c++
  export "CARGO_TARGET_$(uname -m | tr '[:lower:]' '[:upper:]')_UNKNOWN_LINUX_GNU_LINKER=/usr/bin/cc"
}

# True if the binary $1 runs only beside the RocksDB library of development builds.
needs_shared_rocksdb() { [[ $(ldd "$1" 2>/dev/null) == *librocksdb* ]]; }

# Where cargo puts a program. The profile `dev` has a folder of another name.
build_output() {
  local folder=$1
  [[ $folder != dev ]] || folder=debug
  # The environment of the build was set in a subshell.
  printf '%s/%s/%s\n' "${CARGO_TARGET_DIR:-${NOKV_CACHE:-$HOME/.cache/nokv}/target}" "$folder" "$2"
}
