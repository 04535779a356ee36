#!/usr/bin/env bash
# Runs what takes too long for every commit: each script in scripts/scenarios/, the test suites of other projects, more
# simulator seeds, and the check for security advisories. A failure does not stop the other checks.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# These belong to the user's own cluster.
unset NOKV_CERTS_DIR NOKV_TOKEN_FILE NOKV_USER
source scripts/lib/environment.sh

usage() {
  cat <<'END'
Usage: scripts/check_long.sh [--list] [NAME...]
  NAME    run only these checks (default: all, which takes hours)
  --list  print the names of the checks
Some scenarios need root. Each check's output is kept under artifacts/long.
Environment: NOKV_OLD_BIN=FILE is the previous release, for the upgrade scenario (default: built from the history).
             NOKV_SEED_OFFSET=N adds N to the fixed seeds. Offsets 20000 apart have no seed in common.
             With CI set, a skipped check fails.
END
}

# The commit of the release from which a rolling upgrade must work.
readonly PREVIOUS_RELEASE=f17ef914
ALL=(advisories seeds serializable gateways mutations recoveries damage wire redis-suite http-suite compat-tls)
ALL+=(lost-zone)
ALL+=(redis-differential restores embedded-isolation large-flush coprocessor hot-keys sites jobs operator)
ALL+=(feed-start safe-point)
ALL+=(rescans moves)
for script in scripts/scenarios/*.sh; do
  ALL+=("$(basename "$script" .sh)")
done
for argument in "$@"; do
  case $argument in
    --list) printf '%s\n' "${ALL[@]}" && exit 0 ;;
    -h | --help) usage && exit 0 ;;
  esac
  [[ " ${ALL[*]} " == *" $argument "* ]] || { echo "check_long: unknown check: $argument; see --list" >&2 && exit 2; }
done
(($# > 0)) || set -- "${ALL[@]}"
readonly OFFSET=${NOKV_SEED_OFFSET:-0}
[[ $OFFSET =~ ^(0|[1-9][0-9]{0,14})$ ]] || { echo "check_long: NOKV_SEED_OFFSET must be a number" >&2 && exit 2; }

# shellcheck source=scripts/lib/skip.sh
source scripts/lib/skip.sh
# shellcheck source=scripts/lib/build.sh
source scripts/lib/build.sh
# shellcheck source=scripts/lib/redis.sh
source scripts/lib/redis.sh
# shellcheck source=scripts/setup.sh
source scripts/setup.sh

# Prints why a check cannot run on this machine, if it cannot.
obstacle() {
  local programs=() program
  case $1 in
    advisories) programs=(cargo-deny) ;;
    redis-suite) programs=(tclsh redis-cli redis-benchmark) ;;
    redis-differential) has_redis_server || echo "redis-server 7.0 is not installed" ;;
    dashboard) programs=(node npm chromium) ;;
    backup_s3) programs=(weed ip) ;;
    doctor) programs=(jq cc) ;;
    history) programs=(go) ;;
    sharding | http-suite) programs=(jq) ;;
    gateway_memory | memory_limit) programs=(curl) ;;
    recover | restore | restore_point_in_time | standby) programs=(jq ip) ;;
    prometheus) ((EUID == 0)) && programs=(prometheus promtool faketime curl jq) || echo "needs root" ;;
    kubernetes) ((EUID == 0)) && programs=(ip openssl) || echo "needs root" ;;
    package)
      ((EUID == 0)) || { echo "needs root" && return; }
      programs=(debootstrap systemd-nspawn dpkg-shlibdeps lintian jq)
      ;;
    chaos | full_disk) ((EUID == 0)) || echo "needs root" ;;
  esac
  for program in "${programs[@]}"; do
    ! lacks "$program" || return 0
  done
}

# Prints the path of the previous release's binary. It is built once, in a target directory of its own.
previous_release() {
  local tree="$NOKV_CACHE/release-$PREVIOUS_RELEASE"
  [[ -z ${NOKV_OLD_BIN:-} ]] || { echo "$NOKV_OLD_BIN" && return; }
  if [[ ! -x $tree/target/debug/nokv ]]; then
    mkdir -p "$tree" && git archive "$PREVIOUS_RELEASE" | tar -x -C "$tree" &&
      CARGO_TARGET_DIR=$tree/target "$tree/scripts/cargo.sh" build --locked --package nokv --bin nokv >&2 || return 1
  fi
  echo "$tree/target/debug/nokv"
}

# Runs the simulator. Building it optimised takes less time than that saves in the long checks.
simulator() {
  local program=$SIMULATOR_GIVEN
  if [[ ! -x $program ]]; then
    build_with_cargo --package nokv-sim --features failpoints --profile simulate || return
    program=$(build_output simulate nokv-sim)
  fi
  "$program" "$@"
}
# seeds FIRST END: prints that range, moved by the offset.
seeds() { echo "$((OFFSET + $1))..$((OFFSET + $2))"; }
# simulate FIRST END OPTION...
simulate() { simulator --seeds "$(seeds "$1" "$2")" --jobs "$(nproc)" --keep-going "${@:3}"; }

run() {
  local old
  case $1 in
    advisories) cargo-deny --locked check advisories ;;
    seeds) simulate 360 10360 ;;
    serializable) simulate 0 10000 --scenarios serializable --seconds 3 ;;
    gateways) simulate 0 2000 --scenarios gateways ;;
    coprocessor) simulate 0 2000 --scenarios coprocessor ;;
    hot-keys) simulate 0 4000 --scenarios hot_keys --seconds 6 ;;
    moves) simulate 0 2000 --scenarios moves --seconds 1 ;;
    jobs) simulate 0 5000 --scenarios jobs --seconds 8 ;;
    sites) simulate 0 5000 --scenarios sites --seconds 3 ;;
    operator) simulate 0 5000 --scenario operator ;;
    mutations) simulator --mutations ;;
    recoveries) SEEDS=$(seeds 32 2000) scripts/test.sh --test sim --ignored recoveries:: ;;
    restores) SEEDS=$(seeds 12 200) scripts/test.sh --test sim --ignored restores:: ;;
    embedded-isolation) FIRST_SEED=$OFFSET scripts/test.sh --lib --ignored isolation_tests ;;
    safe-point) scripts/test.sh --test nokv --ignored --nocapture gc_growth:: ;;
    lost-zone) scripts/test.sh --test placement --ignored --nocapture simulation::growth ;;
    feed-start) scripts/test.sh --test nokv --ignored --nocapture feed_growth:: ;;
    large-flush) scripts/test.sh --test nokv --ignored gateway:: ;;
    rescans) scripts/test.sh --test nokv --ignored --nocapture rescans:: ;;
    damage) NOKV_DAMAGE=all scripts/test.sh --test embedded --test nokv damage:: ;;
    soak) env -u NOKV_BIN scripts/scenarios/soak.sh ;;
    wire) scripts/wire/conformance.sh ;;
    redis-suite) scripts/redis_suite.sh ;;
    redis-differential)
      python3 -B scripts/redis/differential.py "$NOKV_BIN" --seed $((OFFSET + 1)) --commands 1000000
      ;;
    http-suite) scripts/http_suite.sh ;;
    compat-tls) scripts/compat.sh --secure ;;
    upgrade) old=$(previous_release) && scripts/scenarios/upgrade.sh "$old" "$NOKV_BIN" ;;
    *) "scripts/scenarios/$1.sh" ;;
  esac
}

readonly SIMULATOR_GIVEN=${NOKV_BIN:+$(dirname "$NOKV_BIN")/nokv-sim}
NOKV_BIN=$(build_nokv dev)
export NOKV_BIN
logs="artifacts/long/$(date +%Y%m%d-%H%M%S)" failed=0
mkdir -p "$logs"
for name in "$@"; do
  began=$SECONDS reason=$(obstacle "$name") result=passed
  if [[ -n $reason ]]; then
    result=skipped
    skip "$name: $reason" || result=FAILED
  elif ! run "$name" >"$logs/$name.log" 2>&1; then
    tail -n 20 "$logs/$name.log" >&2
    result="FAILED (see $logs/$name.log)"
  fi
  [[ $result != FAILED* ]] || failed=1
  printf '%-20s %5s s  %s\n' "$name" "$((SECONDS - began))" "$result"
done
exit "$failed"
