# The steps of scripts/check.sh, which sets -e. One sequence of steps may run in the background, to use an idle core.
# shellcheck shell=bash

STEPS=$(mktemp -d) step_file=$STEPS/current background_pid=""
: >"$step_file"

# step NAME COMMAND...: runs a step under a heading. A failing command anywhere in it ends the check.
step() {
  [[ -z $background_pid ]] || kill -0 "$background_pid" 2>/dev/null || await_background
  local began=$SECONDS
  echo "$1" >"$step_file"
  printf '\n== %s\n' "$1"
  "${@:2}"
  printf -- '-- %s: %s s\n' "$1" "$((SECONDS - began))"
}

# The name of the step that runs, or has failed.
current_step() { cat "$step_file"; }

# Starts a command that runs steps, in a process group of its own.
start_background() {
  : >"$STEPS/output"
  set -m
  (set +m && step_file=$STEPS/background && "$@") >>"$STEPS/output" 2>&1 </dev/null &
  background_pid=$!
  set +m
}

# Shows the output of those steps until they end, and fails if one of them has.
await_background() {
  [[ -n $background_pid ]] || return 0
  local status=0
  step_file=$STEPS/background
  tail --lines=+1 --follow --pid="$background_pid" --sleep-interval=0.1 "$STEPS/output" &
  wait "$background_pid" || status=$?
  wait $!
  background_pid=""
  ((status == 0)) || return "$status"
  step_file=$STEPS/current
}

# Stops what still runs in the background, and shows its output. To be called before anything else is printed: the
# terminal may be gone.
stop_background() {
  [[ -n $background_pid ]] || return 0
  kill -- "-$background_pid" 2>/dev/null || true
  [[ $step_file == */background ]] || cat "$STEPS/output"
}
