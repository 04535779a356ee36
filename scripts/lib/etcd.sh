# Fetching etcd, to measure beside ours, for the scripts that source this file. The caller sources nodes.sh first.
# shellcheck shell=bash

readonly ETCD_VERSION=3.7.5

# Sets ETCD_DIR, where `etcd` is: $ETCD_BIN_DIR, or a cache folder that is filled once.
etcd_fetch() {
  ETCD_DIR=${ETCD_BIN_DIR:-${NOKV_CACHE:-$HOME/.cache/nokv}/etcd/$ETCD_VERSION}
  [[ -x $ETCD_DIR/etcd || -n ${ETCD_BIN_DIR:-} ]] || etcd_build || return 1
  [[ -x $ETCD_DIR/etcd ]] || { nodes_say "etcd not found in $ETCD_DIR" && return 1; }
}

# Builds the server from its Go module, as its releases are built. `go install` refuses that module for its `replace`
# directives, so an empty module requires it.
etcd_build() {
  local module=go.etcd.io/etcd/server/v3 part=$ETCD_DIR.part
  command -v go >/dev/null || {
    nodes_say "cannot build etcd $ETCD_VERSION: install Go, or set ETCD_BIN_DIR to a directory that has etcd"
    return 1
  }
  nodes_say "building etcd $ETCD_VERSION from $module into $ETCD_DIR"
  rm -rf "$part" && mkdir -p "$part" && (
    cd "$part" && go mod init etcd-build && go get "$module@v$ETCD_VERSION" &&
      CGO_ENABLED=0 go build -trimpath -o etcd "$module"
  ) >&2 && rm -rf "$ETCD_DIR" && mv "$part" "$ETCD_DIR"
}
