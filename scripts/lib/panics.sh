# Finds panics in the logs of servers, for the scripts that source this file. A server that panics may be restarted by
# the script, or lose only one task, and every other check may still pass.
# shellcheck shell=bash

PANICS_FOLDER=""
declare -A PANICS_BEGIN=() # file -> its size in bytes when the watch began

# Watches the files *.log in a folder. What they hold already is of an earlier run.
panics_watch() {
  local file
  PANICS_FOLDER=$1
  for file in "$PANICS_FOLDER"/*.log; do
    [[ ! -f $file ]] || PANICS_BEGIN[$file]=$(stat --format=%s "$file")
  done
}

# Prints the panics since panics_watch, and fails if there are any.
panics_check() {
  local file found status=0
  [[ -n $PANICS_FOLDER ]] || return 0
  for file in "$PANICS_FOLDER"/*.log; do
    [[ -f $file ]] || continue
    found=$(tail --bytes="+$((${PANICS_BEGIN[$file]:-0} + 1))" "$file" | grep --text -A 2 ' panicked at ') || continue
    printf 'FAIL a server panicked (%s):\n%s\n' "$file" "$(head -n 20 <<<"$found")" >&2
    status=1
  done
  return "$status"
}
