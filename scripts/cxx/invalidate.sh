#!/bin/sh
# Deletes the compiled gRPC or RocksDB of a target directory if it was compiled with other edits
# than ours.
# usage: invalidate.sh TARGET
set -eu
here=$(dirname "$0")
target=$1

# usage: invalidate PACKAGE FILE...
invalidate() {
  package=$1
  shift
  stamp=$target/$package-edits
  edits=$(cat "$@" | cksum)
  [ "$(cat "$stamp" 2>/dev/null)" != "$edits" ] || return 0
  if ls "$target/release/build/$package"-* >/dev/null 2>&1; then
    echo "== the edits of $package have changed, so it is compiled again (3 minutes on two cores)"
    cargo clean --quiet --release --target-dir "$target" --package "$package"
  fi
  mkdir -p "$target"
  echo "$edits" >"$stamp"
}

invalidate grpcio-sys "$here"/*.cmake "$here"/guard.h "$here"/guard.cc
invalidate librocksdb-sys "$here"/c++
