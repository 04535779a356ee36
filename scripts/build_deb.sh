#!/usr/bin/env bash
# Builds the Debian package from the files in nokv/deploy, and prints its path. It depends on the C and C++ libraries of
# this machine, so build it on the oldest release that it is meant for.
set -euo pipefail

usage() {
  cat <<'END'
Usage: scripts/build_deb.sh [--out DIR] [--revision N]
  --out DIR      directory for the package (default: artifacts/debian)
  --revision N   Debian revision of the version (default: 1)
Needs dpkg-dev. Environment: NOKV_BIN=FILE packages that binary instead of running scripts/build_release.sh;
DEBFULLNAME and DEBEMAIL name the maintainer (default: the committer of the last commit).
END
}

ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
OUT=$ROOT/artifacts/debian REVISION=1
# shellcheck source=scripts/lib/scenario.sh
source "$ROOT/scripts/lib/scenario.sh"
scenario_arguments --out OUT --revision REVISION -- "$@"
[[ $REVISION =~ ^[1-9][0-9]*$ ]] || scenario_refuse "--revision must be a positive number"
command -v dpkg-shlibdeps >/dev/null || scenario_refuse "dpkg-shlibdeps is not installed: apt-get install dpkg-dev"
# shellcheck source=scripts/setup.sh
source "$ROOT/scripts/setup.sh"
# shellcheck source=scripts/lib/build.sh
source "$ROOT/scripts/lib/build.sh"
# shellcheck source=scripts/lib/manual.sh
source "$ROOT/scripts/lib/manual.sh"

use_system_compiler
NOKV=$(realpath "${NOKV_BIN:-$("$ROOT/scripts/build_release.sh")}")
if needs_shared_rocksdb "$NOKV"; then
  echo "build_deb: $NOKV needs a shared RocksDB library; package a release build, or unset NOKV_BIN" >&2 && exit 2
fi
[[ $NOKV != */debug/nokv ]] || echo "build_deb: warning: $NOKV is a development build; do not deploy this package" >&2
# The dynamic linker of this machine may prefer the libraries of another compiler.
LIBRARIES=/lib/$(dpkg-architecture --query DEB_HOST_MULTIARCH)
VERSION=$(LD_LIBRARY_PATH=$LIBRARIES "$NOKV" -V | cut -d' ' -f2)-$REVISION ||
  scenario_refuse "$NOKV does not run with the distribution's libraries; unset NOKV_BIN, or build with /usr/bin/c++"
MAINTAINER="${DEBFULLNAME:-$(git -C "$ROOT" log -1 --format=%cn)} <${DEBEMAIL:-$(git -C "$ROOT" log -1 --format=%ce)}>"
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$ROOT" log -1 --format=%ct)}
OUT=$(realpath -m "$OUT") DEPLOY=$ROOT/nokv/deploy WORK=$(mktemp -d)
trap 'rm -rf "$WORK"' EXIT
umask 022
mkdir -p "$OUT" "$WORK/debian/nokv/DEBIAN"
cd "$WORK/debian/nokv"

# put PATH: writes standard input to a file of the package.
put() { install -D -m 644 /dev/stdin "$1"; }

# The license files of everything that is linked into the program.
third_party_licenses() {
  local crate version
  (cd "$ROOT" && cargo fetch --locked --quiet && cargo tree --locked -p nokv -e normal --prefix none --format '{p}') |
    grep -v '^nokv' | cut -d' ' -f1,2 | sort -u | while read -r crate version; do
    find "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$crate-${version#v}" -maxdepth 2 -type f \
      \( -iname 'licen[cs]e*' -o -iname 'notice*' \) -printf "==== $crate $version: %P ====\n" -exec cat {} \;
  done
}

install -D "$NOKV" usr/bin/nokv
# Function names stay, for the backtrace of a crash.
strip --strip-debug --remove-section=.comment usr/bin/nokv
put etc/default/nokv <"$DEPLOY/debian/default"
install -D -m 644 -t usr/lib/systemd/system "$DEPLOY"/systemd/*.service
"$NOKV" completions bash | put usr/share/bash-completion/completions/nokv
"$NOKV" completions zsh | put usr/share/zsh/vendor-completions/_nokv
"$NOKV" completions fish | put usr/share/fish/vendor_completions.d/nokv.fish
"$NOKV" man usr/share/man/man1 >/dev/null
install_manual usr/share
put usr/share/doc/nokv/copyright <"$DEPLOY/debian/copyright"
put usr/share/lintian/overrides/nokv <"$DEPLOY/debian/lintian-overrides"
third_party_licenses | put usr/share/doc/nokv/third-party-licenses
printf 'nokv (%s) stable; urgency=medium\n\n  * See changelog.gz.\n\n -- %s  %s\n' \
  "$VERSION" "$MAINTAINER" "$(date -uR -d "@$SOURCE_DATE_EPOCH")" >../changelog
put usr/share/doc/nokv/changelog.Debian <../changelog
gzip -9n usr/share/man/man1/* usr/share/doc/nokv/{changelog.Debian,third-party-licenses}

install -t DEBIAN "$DEPLOY"/debian/{postinst,prerm,postrm}
echo /etc/default/nokv >DEBIAN/conffiles
find usr -type f -print0 | sort -z | xargs -0 md5sum >DEBIAN/md5sums
cd "$WORK"
cp "$DEPLOY/debian/control" debian/control
dpkg-shlibdeps "-l$LIBRARIES" "-l/usr$LIBRARIES" debian/nokv/usr/bin/nokv >&2
dpkg-gencontrol -Pdebian/nokv "-DMaintainer=$MAINTAINER" >&2
PACKAGE=$OUT/nokv_${VERSION}_$(dpkg --print-architecture).deb
dpkg-deb --root-owner-group -Zxz -z3 --build debian/nokv "$PACKAGE" >&2
echo "$PACKAGE"
