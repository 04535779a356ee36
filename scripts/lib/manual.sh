# The manual as a package has it, for the scripts that source this file once ROOT is set.
# shellcheck shell=bash

# Installs the manual, and the files that it links to, below $1, which stands for /usr/share.
install_manual() {
  local doc=$1/doc/nokv
  mkdir -p "$doc" && cp -r --no-preserve=mode "$ROOT/docs" "$doc/manual"
  install -m 644 -t "$doc" "$ROOT/raft_config.example.json"
  install -D -m 644 -t "$1/nokv" "$ROOT"/nokv/deploy/{grafana/nokv.json,prometheus/nokv.rules.yml}
  gzip -9n <"$ROOT/CHANGELOG.md" >"$doc/changelog.gz"
  sed -i -E -e 's,\(\.\./nokv/deploy/(grafana|prometheus)/,(../../../nokv/,g' \
    -e 's,\(\.\./CHANGELOG\.md[^)]*,(../changelog.gz,g' "$doc"/manual/*.md
}
