#!/usr/bin/env bash
# Cargo's runner of a test executable where cargo-nextest is missing. It ends the executable and its child processes
# after SECONDS without output. By then the executable has named each test that has been running for a minute.
# Usage: scripts/lib/end_hung_tests.sh SECONDS EXECUTABLE [ARGUMENT...]
set -u
exec 3< <(exec "${@:2}")
executable=$! status=0
while ((status == 0)); do
  IFS= read -r -t "$1" -u 3 line || status=$?
  printf '%s\n' "$line"
done
if ((status > 128)); then
  echo "test: no test has ended for $1 seconds; ending $2" >&2
  # shellcheck disable=SC2046
  kill -KILL "$executable" $(cat /proc/"$executable"/task/*/children 2>/dev/null)
fi
wait "$executable"
