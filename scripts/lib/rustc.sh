#!/usr/bin/env bash
# Cargo's RUSTC_WRAPPER in development builds: libraries are optimised, but not the code of tests, which runs once.
# Cargo's profiles cannot tell the two apart. NOKV_RUSTC_WRAPPER is the user's own wrapper, if any.
[[ " $* " != *" --test "* ]] || set -- "$@" -C opt-level=0
exec ${NOKV_RUSTC_WRAPPER:+"$NOKV_RUSTC_WRAPPER"} "$@"
