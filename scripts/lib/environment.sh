# Keeps the nodes and commands of a script away from the user's own cluster: its variables and the default address.
# shellcheck shell=bash

unset NOKV_{CA,CERT,KEY}_PATH "${!NOKV_SERVE_@}" "${!NOKV_GATEWAY_@}"
export NOKV_ADDR=
