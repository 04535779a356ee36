#!/usr/bin/env bash
# Backs three nodes up to a real S3 server (SeaweedFS): while it works, is slow and fails, while the command and the
# coordinator are killed, and with one corrupted file. Then a log backup runs through the same faults, and is restored
# into a new node. All files are encrypted. Everything runs in a network namespace that has only loopback.
# Ends with 0 only if all held.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/scenarios/backup_s3.sh [--workdir DIR] [--release]
  --workdir DIR   working directory, new or empty (default: a new one under artifacts/backup_s3)
  --release       build with full optimisation (default: the test profile)
Needs `weed` on PATH. Environment: NOKV_BIN=FILE runs that binary instead of building one.
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
WORKDIR="" PROFILE=dev
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --workdir WORKDIR --release PROFILE=release -- "$@"
command -v weed >/dev/null ||
  scenario_refuse "weed not found: run 'micromamba create -p DIR -c conda-forge seaweedfs' and add DIR/bin to PATH"
if [[ -z ${BACKUP_S3_ISOLATED:-} ]]; then
  # shellcheck source=scripts/lib/build.sh
  source "$ROOT/scripts/lib/build.sh"
  unshare -rn true || scenario_refuse "cannot create a network namespace (unshare -rn)"
  NOKV_BIN=$(build_nokv "$PROFILE") BACKUP_S3_ISOLATED=1 exec unshare -rn "$0" "$@"
fi
ip link set lo up
scenario_workdir backup_s3
cd "$WORKDIR"
# shellcheck source=scripts/lib/panics.sh
source "$ROOT/scripts/lib/panics.sh"
panics_watch "$WORKDIR"
readonly KEY_ID=nokvtestkey SECRET=nokvtestsecret S3=http://127.0.0.1:8333 KEYS=24
readonly ALL=(--addr "127.0.0.1:20161,127.0.0.1:20162,127.0.0.1:20163" --timeout 60)
readonly NEW=(--addr 127.0.0.1:20164 --timeout 60)
declare -A PID
trap 'kill -9 "${PID[@]}" 2>/dev/null || true; wait 2>/dev/null' EXIT

fail() { echo "FAILED: $*" >&2 && exit 1; }
nokv() { "$NOKV_BIN" "$@" "${ALL[@]}"; }
s3() {
  curl -sf --noproxy '*' --aws-sigv4 aws:amz:us-east-1:s3 --user "$KEY_ID:$SECRET" \
    -H x-amz-content-sha256:UNSIGNED-PAYLOAD "$@"
}
json() { python3 -c 'import json, sys; it = json.load(sys.stdin); print(eval(sys.argv[1]))' "$1"; }
newest() { nokv backup list --json | json "it['backups'][-1]['$1']"; }
objects() { s3 "$S3/backups?list-type=2&prefix=main%2Fbackups%2F${1//\//%2F}" | grep -o '<Key>[^<]*' | cut -c6-; }
has_state() { [[ $(newest state) == "$1" ]]; }
has_file() { objects "$1" | grep -q .; }
log_status() { { nokv backup log status --json || true; } | json "$1"; }
# The exit code is 1 while the cluster has a problem.
cluster_status() { { nokv cluster status --json || true; } | json "$1"; }
has_log_problem() { [[ $(cluster_status "it['problems']") == *log[\ -]backup* ]]; }
has_log_error() { [[ $(log_status "'503' in (it['error'] or '')") == True ]]; }
is_logged() { [[ $(log_status "it['checkpoint'] >= $1") == True ]]; }
restore_to() { "$NOKV_BIN" restore --to "$1" "${NEW[@]}" >>restore.log 2>&1; }

eventually() {
  local deadline=$((SECONDS + 180))
  until "$@" >/dev/null 2>&1; do
    ((SECONDS < deadline)) || fail "timed out: $*"
    sleep 0.3
  done
}

start_node() {
  local join=()
  (($1 == 1 || $1 == 4)) || join=(--join 127.0.0.1:20161)
  env -u http_proxy -u HTTP_PROXY "$NOKV_BIN" serve --workdir "store-$1" --store-id "$1" --addr "127.0.0.1:2016$1" \
    "${join[@]}" --min-free-percent 0 --region-min-mib 0 --block-cache-mib 32 --backup-location s3://backups/main \
    --s3-credentials-file s3.env --backup-key-file backup.key >"store-$1.out" 2>>"store-$1.log" &
  PID[$1]=$!
  eventually grep -q ^ready: "store-$1.out"
}

# Checks that the newest backup is complete and intact, and has so many records.
expect_backup() {
  has_state complete || fail "the backup is $(newest state)"
  [[ $(newest records) == "$1" ]] || fail "the backup has $(newest records) records instead of $1"
  nokv backup verify "$(newest id)"
}

say "SeaweedFS, a proxy before it, and three nodes"
cat >s3.json <<END
{"identities": [{"name": "nokv", "credentials": [{"accessKey": "$KEY_ID", "secretKey": "$SECRET"}],
                 "actions": ["Admin", "Read", "Write", "List"]}]}
END
printf '%s\n' "AWS_ACCESS_KEY_ID=$KEY_ID" "AWS_SECRET_ACCESS_KEY=$SECRET" AWS_ENDPOINT_URL=http://127.0.0.1:8334 >s3.env
python3 -c 'import secrets; print(secrets.token_hex(32))' >backup.key
mkdir weed
weed server -dir=weed -ip=127.0.0.1 -master.telemetry=false -master.volumeSizeLimitMB=64 -volume.max=30 \
  -volume.minFreeSpace=0 -filer.localSocket=weed/filer.sock -s3 -s3.localSocket=weed/s3.sock -s3.config=s3.json \
  -s3.port.iceberg=0 >weed.log 2>&1 &
PID[weed]=$!
echo ok >mode
python3 "$ROOT/scripts/lib/faulty_proxy.py" 8334 8333 mode >faults.log 2>proxy.log &
PID[proxy]=$!
for store in 1 2 3; do start_node "$store"; done
for ((key = 0; key < KEYS; key++)); do nokv put "key$key" "$(head -c 30000 /dev/urandom | base64 -w0)" >/dev/null; done
nokv region split "$(nokv regions --json | json "it[0]['id']")" key{1..8} >/dev/null
eventually s3 -X PUT "$S3/backups"
eventually s3 -X PUT -d ready "$S3/backups/ready"

say "a full and an incremental backup"
nokv backup create --hold-for 1h
expect_backup "$KEYS"
nokv put key0 changed >/dev/null
nokv backup create --incremental
expect_backup 1

say "the server is slow, and the command is killed"
echo unfinished >mode
"$NOKV_BIN" backup create "${ALL[@]}" &
PID[command]=$!
eventually has_state unfinished
kill -9 "${PID[command]}" && unset 'PID[command]'
id=$(newest id)
echo slow >mode
eventually has_state complete
echo ok >mode
[[ $(newest id) == "$id" ]] || fail "the backup did not go on"
expect_backup "$KEYS"

say "the server is slow, and the coordinator is killed"
eventually nokv cluster status
leader=$(cluster_status "it['placement']['leader_store_id']")
echo unfinished >mode
nokv backup create &
PID[command]=$!
eventually has_state unfinished
id=$(newest id)
eventually has_file "$id/data/"
kill -9 "${PID[$leader]}"
echo slow >mode
wait "${PID[command]}" && unset 'PID[command]'
echo ok >mode
[[ $(newest id) == "$id" ]] || fail "the backup was not resumed"
expect_backup "$KEYS"
start_node "$leader"

say "three requests in ten fail"
echo flaky >mode
nokv backup create
echo ok >mode
echo "injected faults: $(wc -l <faults.log)"
expect_backup "$KEYS"

say "the server is down"
echo down >mode
! nokv backup create 2>&1 | tee down.log || fail "a backup succeeded without a server"
echo ok >mode
nokv backup list

say "a log backup while the server is slow, fails and is down, and placement's leader is killed"
nokv backup log start --flush-interval 1s
nokv backup create
moments=()
for fault in slow flaky down ok; do
  echo "$fault" >mode
  nokv put "log-$fault" "$RANDOM" >/dev/null
  if [[ $fault == down ]]; then
    eventually has_log_error
    eventually has_log_problem
    leader=$(cluster_status "it['placement']['leader_store_id']")
    kill -9 "${PID[$leader]}"
  fi
  eventually nokv delete "key${#moments[@]}"
  moment=$(nokv put tick "$fault" --json | json "it['commit_ts']")
  nokv scan --at "$moment" >"read-$moment.txt"
  moments+=("$moment")
  [[ $fault == down ]] || eventually is_logged "$moment"
done
nokv backup log stop
start_node "$leader"
nokv backup list
nokv backup verify | tee verify.log
! grep -q gap verify.log || fail "the log has a gap"

say "each moment is restored into a new node, while the server is slow or fails"
modes=(ok slow flaky flaky)
for at in "${!moments[@]}"; do
  start_node 4
  echo "${modes[at]}" >mode
  eventually restore_to "${moments[at]}"
  echo ok >mode
  "$NOKV_BIN" scan "${NEW[@]}" | cmp "read-${moments[at]}.txt" - || fail "the restore to ${moments[at]} differs"
  kill -9 "${PID[4]}"
  wait "${PID[4]}" 2>/dev/null || true
  unset 'PID[4]' && rm -r store-4 store-4.out
done

say "one file is corrupted"
file=$(objects "$(newest id)/data/" | sed -n 1p)
s3 -o damaged "$S3/backups/$file"
python3 -c 'import pathlib; file = pathlib.Path("damaged"); data = bytearray(file.read_bytes())
data[len(data) // 2] ^= 1; file.write_bytes(data)'
s3 -X PUT -H "Content-Type: application/octet-stream" --data-binary @damaged "$S3/backups/$file"
! nokv backup verify | tee verify.log || fail "verify accepted a corrupted file"
grep -qF "${file#main/}" verify.log || fail "verify did not name $file"

say "wrong credentials, and deletion"
sed "s/=$SECRET/=wrongsecret/" s3.env >wrong.env
! "$NOKV_BIN" backup list --offline --location s3://backups/main --s3-credentials-file wrong.env 2>&1 |
  tee wrong.log || fail "wrong credentials were accepted"
for id in $(nokv backup list --json | json "' '.join(str(b['id']) for b in reversed(it['backups']))"); do
  nokv backup delete "$id" --with-log
done
# The cluster goes on owning the location.
! s3 "$S3/backups?list-type=2&prefix=main%2F" | grep -o '<Key>[^<]*' | grep -v '>main/owners/' || fail "files are left"
! grep -e "$KEY_ID" -e "$SECRET" -e wrongsecret store-*.log store-*.out down.log wrong.log restore.log ||
  fail "credentials are shown"
panics_check
say "all held"
