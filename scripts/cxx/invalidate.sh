#!/bin/sh
# Deletes the compiled gRPC of a target directory if it was compiled with other edits than ours.
# usage: invalidate.sh TARGET
set -eu
here=$(dirname "$0")
stamp=$1/grpc-edits
edits=$(cat "$here"/*.cmake "$here"/guard.h "$here"/guard.cc | cksum)
[ "$(cat "$stamp" 2>/dev/null)" = "$edits" ] && exit 0

if ls "$1"/release/build/grpcio-sys-* >/dev/null 2>&1; then
  echo '== the edits of gRPC have changed, so it is compiled again (10 minutes on two cores)'
  cargo clean --quiet --release --target-dir "$1" --package grpcio-sys
fi
mkdir -p "$1"
echo "$edits" >"$stamp"
