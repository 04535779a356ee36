# Steps that cannot run on this machine, for the scripts that source this file.
# shellcheck shell=bash

# skip REASON: reports a skipped step, and adds it to the file that NOKV_SKIPPED names. In CI it fails instead, so that
# a green pipeline means that every step ran.
skip() {
  if [[ -n ${CI:-} ]]; then
    echo "no step may be skipped in CI: $1" >&2
    return 1
  fi
  echo "skipped: $1" >&2
  [[ -z ${NOKV_SKIPPED:-} ]] || echo "$1" >>"$NOKV_SKIPPED"
}
