# Fetching go-ycsb, a load generator with drivers for TiKV and etcd, for the scripts that source this file.
# shellcheck shell=bash

readonly YCSB_VERSION=1.0.3

# Prints the path of `go-ycsb`: $GO_YCSB_BIN, or one in a cache folder that is filled once. Fails if there is neither,
# and Go cannot build it.
ycsb_fetch() {
  local folder=${NOKV_CACHE:-$HOME/.cache/nokv}/go-ycsb/$YCSB_VERSION
  local program=${GO_YCSB_BIN:-$folder/go-ycsb}
  [[ -x $program || -n ${GO_YCSB_BIN:-} ]] || ycsb_build "$folder" >&2 || return 1
  [[ -f $program && -x $program ]] && realpath "$program"
}

# Builds the command from its Go module into the folder $1, without the drivers of other databases, which are most of
# its dependencies.
ycsb_build() {
  local module=github.com/pingcap/go-ycsb part=$1.part
  command -v go >/dev/null || return 1
  echo "building go-ycsb $YCSB_VERSION from $module into $1"
  rm -rf "$part" && mkdir -p "$part" && (
    cd "$part" && go mod init ycsb-build && go get "$module@v$YCSB_VERSION" &&
      install -m 644 "$(go list -m -f '{{.Dir}}' "$module")"/cmd/go-ycsb/*.go . &&
      sed -i -E '\|go-ycsb/db/|{/(tikv|etcd)"/!d}' main.go &&
      CGO_ENABLED=0 go build -mod=mod -trimpath -o go-ycsb .
  ) && rm -rf "$1" && mv "$part" "$1"
}
