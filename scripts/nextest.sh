#!/bin/sh
# Installs cargo-nextest into FOLDER/bin, unless it is on the PATH.
# usage: nextest.sh FOLDER
set -eu
version=0.9.132
if command -v cargo-nextest >/dev/null 2>&1; then exit 0; fi

echo '== cargo-nextest, the runner of Rust tests'
if command -v micromamba >/dev/null 2>&1 &&
  micromamba create --yes --quiet --prefix "$1" --channel conda-forge "cargo-nextest=$version"; then
  exit 0
fi
# An optimized build would take longer than it ever saves.
env -u CARGO_TARGET_DIR -u CARGO_BUILD_BUILD_DIR -u CXX CARGO_PROFILE_DEV_DEBUG=0 \
  cargo install --locked --debug --root "$1" --version "$version" cargo-nextest
