#!/usr/bin/env bash
# Cargo's RUSTC_WRAPPER in development builds: libraries are optimised, but not the code of tests, which runs once.
# Cargo's profiles cannot tell the two apart. NOKV_RUSTC_WRAPPER is the user's own wrapper, if any.
[[ " $* " != *" --test "* ]] || set -- "$@" -C opt-level=0
# The compiler's allocator is faster with huge pages.
export MALLOC_CONF=${MALLOC_CONF-thp:always,metadata_thp:always}
exec ${NOKV_RUSTC_WRAPPER:+"$NOKV_RUSTC_WRAPPER"} "$@"
