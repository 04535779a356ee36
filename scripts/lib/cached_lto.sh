#!/usr/bin/env bash
# RUSTC_WRAPPER of the profile `measure`. It leaves link-time optimisation to the toolchain's lld, which caches the
# result for each module; rustc would optimise all crates again after every change.
set -euo pipefail
if [[ " $* " == *" lto=thin "* ]] && lld=$("$1" --print target-libdir)/../bin/gcc-ld && [[ -d $lld ]]; then
  set -- "$@" -Clinker-plugin-lto -Clink-arg=-fuse-ld=lld -Clink-arg=-B"$lld" \
    -Clink-arg=-Wl,--thinlto-jobs=all,--thinlto-cache-dir="$CARGO_TARGET_DIR/measure/lto"
fi
exec ${NOKV_RUSTC_WRAPPER:+"$NOKV_RUSTC_WRAPPER"} "$@"
