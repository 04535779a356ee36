# The tools that check the dashboard, for the scripts that source this file.
# shellcheck shell=bash

# npm_install FOLDER: installs the packages of FOLDER/package.json, unless they are installed already.
npm_install() {
  [[ $1/node_modules/.package-lock.json -nt $1/package.json ]] ||
    (cd "$1" && npm install --no-package-lock --no-audit --no-fund --ignore-scripts --loglevel error >&2)
}
