# The jobs of scripts/scenarios/upgrade.sh: a backup schedule, a log backup, a standby and a restore, all begun by the
# old release. store-5 is the standby, and store-6 a cluster into which the log is restored.
# shellcheck shell=bash disable=SC2154

readonly RESTORED_KEYS=20
HIDDEN_FILE=""

# A field of the JSON on standard input. jq 1.6 rounds timestamps.
number() { grep -o "\"$1\": *[0-9]\+" | grep -o '[0-9]*$'; }
address() { echo "${NODE_LISTENS[$1]%% *}"; }
primary() { "$OPERATOR" "$@" "${FIND[@]}"; }
on() { "$OPERATOR" "${@:2}" --addr "$(address "$1")"; }
# has_reached MOMENT FIELD COMMAND…
has_reached() { "${@:3}" --json | tee -a "$WORKDIR/answer" | number "$2" | { read -r found && ((found >= $1)); }; }

# Repeats a command until it succeeds, and leaves its output in the file `answer`.
eventually() {
  local deadline=$((SECONDS + 120))
  until "$@" >"$WORKDIR/answer" 2>&1; do
    ((SECONDS < deadline)) || fail "timed out: $*: $(<"$WORKDIR/answer")"
    sleep 0.5
  done
}

# start_alone NAME: starts a cluster of one node.
start_alone() {
  nodes_start "$1" "$OPERATOR" serve --addr "$(address "$1")" --workdir "$WORKDIR/$1" "${NODE_FLAGS[@]}"
  nodes_wait_ready "$1" 120
}

end_process() {
  [[ -n ${NODE_PID[$1]:-} ]] || return 0
  nodes_alive "${NODE_PID[$1]}" || fail "$1 has exited: see $WORKDIR/logs/$1.log"
  nodes_end_process "${NODE_PID[$1]}"
  nodes_forget "$1"
}

# jobs_use BINARY: for the standby, the replicator and the commands.
jobs_use() {
  OPERATOR=$1
  end_process replicator
  end_process store-5
  start_alone store-5
  eventually primary replication start --no-run --peer-addr "$(address store-5)"
  nodes_start replicator "$OPERATOR" replication run "${FIND[@]}" --peer-addr "$(address store-5)"
}

jobs_begin() {
  local key source="$WORKDIR/backups/source"
  jobs_use "$OLD"
  for ((key = 0; key < RESTORED_KEYS; key++)); do primary put "from/$key" "value-$key" >/dev/null; done
  eventually primary regions --json
  primary region split "$(jq '.[0].id' "$WORKDIR/answer")" from/5 >/dev/null
  primary backup create --location "file://$source"
  primary backup log start --flush-interval 2s
  primary backup schedule set --every 15s --full-every 1h --keep 2h
  jobs_check
  ((WITH_RESTORE)) || return 0
  # A new placement leader continues a restore, so only a damaged file keeps it unfinished. The checks before a restore
  # compare the size of each file, and read the first file.
  HIDDEN_FILE=$(find "$source" -path '*/data/*' -type f | sort | tail -n 1)
  mv "$HIDDEN_FILE" "$WORKDIR/hidden" && truncate --reference="$WORKDIR/hidden" "$HIDDEN_FILE"
  ! primary restore "file://$source" --prefix from/ --as copy/ 2>&1 || fail "the restore did not need its file"
  jobs_check
}

# Each job must pass the present, even while the restore is unfinished.
jobs_check() {
  if [[ -n $HIDDEN_FILE ]]; then
    primary restore --status | grep unfinished || fail "the restore is not unfinished"
    ! primary get copy/0 --timeout 1 >/dev/null 2>&1 || fail "the keys of the restore are open"
  fi
  mark_moment
  eventually has_reached "$MOMENT" last_backup primary backup schedule show
  await_log_and_standby
  echo "a scheduled backup, the log's checkpoint and the standby have passed $MOMENT"
}

mark_moment() { MOMENT=$(primary put from-moment "$SECONDS" --json | number commit_ts); }

await_log_and_standby() {
  eventually has_reached "$MOMENT" checkpoint primary backup log status
  eventually has_reached "$MOMENT" resolved_ts on store-5 replication status
}

# job_id KIND STATE
job_id() { primary job list --json | jq -e ".jobs[] | select(.kind == \"$1\" and .state == \"$2\") | .id"; }
has_owner() { primary job list --json | jq -e "any(.jobs[]; .kind == \"$1\" and .state == \"running\" and .owner)"; }

finish_restore() {
  eventually job_id restore failed
  primary job list
  { primary cluster status || true; } | grep '^problem.*restore' || fail "the status does not report the restore"
  mv "$WORKDIR/hidden" "$HIDDEN_FILE"
  HIDDEN_FILE=""
  primary job resume "$(job_id restore failed)"
  eventually job_id restore "done"
  diff <(primary scan from/ from0) <(primary scan copy/ copy0 | sed s/^copy/from/) || fail "the restored keys differ"
  (($(primary scan copy/ copy0 | wc -l) == RESTORED_KEYS)) || fail "restored keys are missing"
  echo "the $RESTORED_KEYS restored keys equal their originals"
}

has_no_problems() { primary cluster status | tee -a "$WORKDIR/answer" | grep 'no problems found'; }

jobs_verify() {
  local kind key scan=(scan --limit 100000)
  eventually on store-5 cluster upgrade finish
  [[ -z $HIDDEN_FILE ]] || finish_restore
  jobs_check
  # A restore to this commit needs the log.
  mark_moment
  await_log_and_standby
  primary "${scan[@]}" --at "$MOMENT" >"$WORKDIR/expected"
  on store-5 "${scan[@]}" --at "$MOMENT" | cmp - "$WORKDIR/expected" || fail "the standby differs"
  start_alone store-6
  eventually on store-6 cluster upgrade finish
  on store-6 restore --to "$MOMENT"
  on store-6 "${scan[@]}" | cmp - "$WORKDIR/expected" || fail "the restore to $MOMENT differs"
  end_process store-6
  echo "the standby and a restore of the log have the same $(wc -l <"$WORKDIR/expected") keys as the primary"
  for kind in backup-schedule log-backup replication; do eventually has_owner "$kind"; done
  eventually has_no_problems
  primary job list
  # The ledger accounts for all other keys.
  for key in $(primary scan copy/ from0 | cut -f1); do primary delete "$key" >/dev/null; done
}
