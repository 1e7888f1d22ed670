#!/bin/sh
# Creates a virtual environment with the package raftgrid, or adds extras to it.
# usage: venv.sh DIRECTORY EXTRAS
set -eu
venv=$1
here=$(cd "$(dirname "$0")/.." && pwd)

# Replace an environment that is incomplete or whose Python was removed.
if ! "$venv/bin/python" -c 'import pip' >/dev/null 2>&1; then
  rm -rf "$venv"
  python3 -m venv "$venv"
fi
"$venv/bin/python" -m pip install --quiet --disable-pip-version-check --editable "$here/ml-code[$2]"
