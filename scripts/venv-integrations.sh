#!/bin/sh
# Creates an environment with Flower, torchft, PyTorch and the libraries above it, for
# ml-code/tests/integrations.
# usage: venv-integrations.sh DIRECTORY
#
# PyTorch from PyPI brings gigabytes for GPUs. So it comes from conda-forge if micromamba is
# installed, and from PyPI only with RAFTGRID_TORCH=pip. Otherwise its tests are skipped.
set -eu
venv=$1
code=$(cd "$(dirname "$0")/../ml-code" && pwd)
tests=$code/tests/integrations

install() {
  "$venv/bin/python" -m pip install --quiet --disable-pip-version-check "$@"
}

rm -rf "$venv"
if [ "${RAFTGRID_TORCH:-}" = pip ]; then
  python3 -m venv "$venv"
elif command -v micromamba >/dev/null 2>&1; then
  # The last Python that torchft has a build for.
  micromamba create --yes --quiet --prefix "$venv" --channel conda-forge python=3.13 pip pytorch-cpu
else
  echo "tests that need PyTorch will be skipped: install micromamba, or set RAFTGRID_TORCH=pip" >&2
  python3 -m venv "$venv"
  install --editable "$code" --requirement "$tests/requirements.txt"
  exit
fi
install --editable "$code" \
  --requirement "$tests/requirements.txt" --requirement "$tests/requirements-torch.txt"
