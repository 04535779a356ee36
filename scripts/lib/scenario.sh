# What scripts that run a cluster of their own have in common: their arguments, the folder that they work in, headlines.
# Sourced once ROOT is set; `usage` must be there, and every variable that an option sets must have its default.
# shellcheck shell=bash

# shellcheck source=scripts/lib/environment.sh
source "${BASH_SOURCE[0]%/*}/environment.sh"

SCENARIO=$(basename "$0" .sh)
readonly SCENARIO

say() { printf '\n== %s\n' "$*"; }

# scenario_refuse REASON: ends the script as arguments do that cannot be followed.
scenario_refuse() { echo "$SCENARIO: $*" >&2 && exit 2; }

# scenario_arguments OPTION VARIABLE … -- ARGUMENT…: what follows an option becomes its variable's value; where
# VARIABLE=VALUE is said instead, the option stands alone and sets that.
scenario_arguments() {
  local -A sets=()
  while [[ $1 != -- ]]; do
    sets[$1]=$2 && shift 2
  done
  shift
  while (($# > 0)); do
    case ${sets[$1]-} in
      "")
        [[ $1 != -h && $1 != --help ]] || { usage && exit 0; }
        echo "$SCENARIO: unknown argument: $1" >&2 && usage >&2 && exit 2
        ;;
      *=*) printf -v "${sets[$1]%%=*}" %s "${sets[$1]#*=}" && shift ;;
      *)
        (($# > 1)) || scenario_refuse "$1 needs a value"
        printf -v "${sets[$1]}" %s "$2" && shift 2
        ;;
    esac
  done
}

# scenario_workdir FOLDER: makes WORKDIR, which must be new or empty; where none was named, one in artifacts/FOLDER.
scenario_workdir() {
  WORKDIR=$(realpath -m "${WORKDIR:-$ROOT/artifacts/$1/$(date +%Y%m%d-%H%M%S)}")
  [[ -z $(ls -A "$WORKDIR" 2>/dev/null) ]] || scenario_refuse "$WORKDIR is not empty"
  mkdir -p "$WORKDIR"
}
