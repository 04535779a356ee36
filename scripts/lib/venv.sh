# A Python environment for tools that need packages from PyPI, for the scripts that source this file.
# shellcheck shell=bash

# Prints the path of a python that has these packages; the first time it makes the environment and fetches them.
# Each version of Python has its own environment. VENV_BASE names an interpreter other than python3.
venv_python() {
  local base=${VENV_BASE:-python3} tag
  tag=$("$base" -c 'import sys; print(sys.implementation.cache_tag)') || return 1
  local venv="${NOKV_CACHE:-$HOME/.cache/nokv}/venv-$tag"
  if [[ ! -x $venv/bin/python || ! -x $venv/bin/pip ]]; then
    printf 'making a Python environment in %s\n' "$venv" >&2
    if ! "$base" -m venv "$venv" >&2; then
      echo "$base failed to create a virtual environment (Debian: apt-get install python3-venv)" >&2
      return 1
    fi
  fi
  # Names what is missing, if anything; says nothing and asks nobody otherwise.
  if ! "$venv/bin/python" -c '
import importlib.metadata, sys
for name in sys.argv[1:]: importlib.metadata.version(name)' "$@" 2>/dev/null; then
    "$venv/bin/python" -m pip install --quiet --disable-pip-version-check "$@" >&2 || return 1
  fi
  printf '%s\n' "$venv/bin/python"
}
