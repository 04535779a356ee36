#!/usr/bin/env bash
# Cargo's runner of a test executable where cargo-nextest is missing. It ends the executable and its process group
# after SECONDS without output. By then the executable has named each test that has been running for a minute.
# Usage: scripts/lib/end_hung_tests.sh SECONDS EXECUTABLE [ARGUMENT...]
set -u
exec 3< <(exec setsid "${@:2}")
executable=$! last_line=$SECONDS
trap 'kill -KILL -- "-$executable" 2>/dev/null' EXIT
trap 'exit 130' INT TERM HUP
while true; do
  IFS= read -r -t 1 -u 3 line && printf '%s\n' "$line" && last_line=$SECONDS && continue
  status=$?
  printf '%s' "$line"
  # Above 128, the read has timed out. A process that a test has leaked may keep the pipe open.
  ((status > 128)) || break
  kill -0 "$executable" 2>/dev/null || break
  ((SECONDS - last_line < $1)) || { echo "test: no test has ended for $1 seconds; ending $2" >&2 && exit 124; }
done
wait "$executable"
