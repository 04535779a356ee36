# The release of Redis that the gateway follows, for the scripts that source this file.
# shellcheck shell=bash

has_redis_server() { [[ $(redis-server --version 2>/dev/null) == *" v=7.0."* ]]; }

# Prints the folder with Redis's source, which is fetched once from Debian and stays outside the repository.
redis_source() {
  local version=7.0.15 sha256=4b1dc4ee6d622a09fff9c6777191209750fb5e5a725ef78ea012d6eef4c22982
  local cache="${NOKV_CACHE:-$HOME/.cache/nokv}/redis"
  if [[ ! -d $cache/redis-$version ]]; then
    mkdir -p "$cache" &&
      curl -fsSL --output "$cache/part" "http://deb.debian.org/debian/pool/main/r/redis/redis_$version.orig.tar.gz" &&
      sha256sum --check --quiet <<<"$sha256  $cache/part" >&2 &&
      tar -xzf "$cache/part" -C "$cache" && rm "$cache/part" || return 1
  fi
  echo "$cache/redis-$version"
}

# Puts redis-server 7.0 into the folder $1, without installing a service. In Debian's redis-tools, redis-check-rdb is
# the server under another name; the package redis-server adds only that name and the service. Where the distribution
# has another release, the server is compiled.
install_redis_server() {
  local program source
  mkdir -p "$1"
  program=$(command -v redis-check-rdb) && ln -sf "$program" "$1/redis-server"
  [[ $("$1/redis-server" --version 2>/dev/null) != *" v=7.0."* ]] || return 0
  rm -f "$1/redis-server"
  source=$(redis_source) &&
    make -C "$source/src" -j "$(nproc)" MALLOC=libc OPTIMIZATION=-O0 redis-server >/dev/null &&
    cp "$source/src/redis-server" "$1/redis-server"
}
