# The RocksDB library of development builds, for the scripts that source this file after setup.sh. It is provided once
# for all checkouts. Optimised builds do not use it: conda-forge's build lacks the hardware checksums.
# shellcheck shell=bash

# Files that are compiled as one. Most of the time goes into the headers that they share.
ROCKSDB_GROUP=24

# The release that the crate bundles. Its bindings fit no other.
rocksdb_version() { sed -n '/^name = "librocksdb-sys"$/{n;s/^version = ".*+\(.*\)"$/\1/p}' "$(nokv_root)/Cargo.lock"; }

# Prints the folders of the crates that bundle RocksDB, LZ4 and Zstandard.
rocksdb_crates() {
  (cd "$(nokv_root)" && cargo metadata --locked --format-version 1 --filter-platform "$(rustc --print host-tuple)") |
    python3 -c 'import json, os, sys
folders = {it["name"]: os.path.dirname(it["manifest_path"]) for it in json.load(sys.stdin)["packages"]}
print(*(folders[name] for name in sys.argv[1:]), sep="\n")' librocksdb-sys lz4-sys zstd-sys
}

# Compiles the bundled source into $1/lib/librocksdb.a, with the definitions of the crate's build script.
rocksdb_compile() (
  local crates compiler flags=(-std=c++20 -O1 -fPIC -w -include cstdint -DNDEBUG -DLZ4 -DZSTD -DOS_LINUX)
  mapfile -t crates < <(rocksdb_crates)
  ((${#crates[@]} == 3)) || return 1
  read -ra compiler <<<"${CXX:-c++}"
  flags+=(-DHAVE_{ALIGNED_NEW,UINT128_EXTENSION} -DROCKSDB_{PLATFORM,LIB_IO}_POSIX)
  flags+=(-DROCKSDB_{SCHED_GETCPU,AUXV_GETAUXVAL,FALLOCATE,RANGESYNC}_PRESENT)
  flags+=(-I"${crates[0]}"{/rocksdb/include,/rocksdb,} -I"${crates[1]}/liblz4/lib" -I"${crates[2]}/zstd/lib")
  [[ $(uname -m) != x86_64 ]] || flags+=(-msse4.2 -mpclmul)
  rm -rf "$1" && mkdir -p "$1/lib" && cd "$1" || return 1
  { grep -v build_version "${crates[0]}/rocksdb_lib_sources.txt" && echo build_version.cc; } |
    sed -n 's/..*/#include "&"/p' | split --lines="$ROCKSDB_GROUP" --additional-suffix=.cc - group-
  printf '%s\n' group-*.cc | xargs -n 1 -P "${CARGO_BUILD_JOBS:-$(nproc)}" "${compiler[@]}" "${flags[@]}" -c >&2 &&
    ar crs lib/librocksdb.a group-*.o && rm group-*
)

# Puts the library into $1/lib, and then its origin into $1/origin, unless both are there.
rocksdb_provide() (
  local version library=librocksdb.a
  # After Ctrl+C, conda exits as it does after a failed download.
  trap 'exit 130' INT
  exec 8>"$1.lock" || return 1
  flock --nonblock 8 || { nokv_say "waiting for another script that provides RocksDB" && flock 8; } || return 1
  ! grep -qs conda-forge "$1/origin" || library=librocksdb.so
  [[ ! -s $1/origin || ! -e $1/lib/$library ]] || return 0
  version=$(rocksdb_version)
  # Cargo splits the flags that name a shared library's folder at spaces.
  if [[ $1 != *[[:space:],:]* ]] && nokv_conda_install "$1" "rocksdb==$version"; then
    echo "RocksDB $version from conda-forge" >"$1/origin"
  else
    nokv_say "compiling RocksDB $version; the prebuilt library needs micromamba, mamba or conda, access to" \
      "conda-forge, and no space, comma or colon in $NOKV_CACHE"
    rocksdb_compile "$1" && echo "RocksDB $version from the bundled source" >"$1/origin"
  fi
)

# Exports what makes cargo link that library, unless ROCKSDB_LIB_DIR names another. Sets ROCKSDB_ORIGIN.
# shellcheck disable=SC2034
rocksdb_link() {
  local folder flags target
  ROCKSDB_ORIGIN="RocksDB from ${ROCKSDB_LIB_DIR:-}"
  [[ -z ${ROCKSDB_LIB_DIR:-} ]] || return 0
  folder="$(realpath "$NOKV_CACHE")/rocksdb-$(rocksdb_version)"
  rocksdb_provide "$folder" || return 1
  ROCKSDB_ORIGIN=$(<"$folder/origin")
  export ROCKSDB_LIB_DIR="$folder/lib"
  [[ -e $ROCKSDB_LIB_DIR/librocksdb.so ]] || { export ROCKSDB_STATIC=1 && return; }
  target=$(rustc --print host-tuple | tr 'a-z-' 'A-Z_')
  for flags in RUSTFLAGS RUSTDOCFLAGS; do
    # The plain variable replaces the flags of .cargo/config.toml; that of the target adds to them.
    [[ -v $flags ]] || flags=CARGO_TARGET_${target}_$flags
    export "$flags=${!flags:-} -C link-arg=-Wl,-rpath,$ROCKSDB_LIB_DIR"
  done
}
