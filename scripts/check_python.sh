#!/usr/bin/env bash
# Runs ruff on the Python files, and mypy on those that are not tests. The files in lib/unchecked_python.txt are left
# out. Both tools are installed from PyPI into an environment of their own.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=scripts/lib/venv.sh
source scripts/lib/venv.sh

mapfile -t files < <(find scripts compat -name '*.py' -not -path '*/target/*' |
  grep -vxFf scripts/lib/unchecked_python.txt | sort)
mapfile -t sources < <(printf '%s\n' "${files[@]}" | grep -v '_test\.py$')
python=$(venv_python ruff==0.17.9 mypy==2.5.0)

"$python" -m ruff check --no-cache --target-version py315 --line-length 120 "${files[@]}"
# The older modules that these import have no annotations.
((${#sources[@]} == 0)) ||
  "$python" -m mypy --strict --allow-untyped-calls --follow-imports silent --cache-dir /dev/null "${sources[@]}"
