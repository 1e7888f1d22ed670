#!/bin/sh
# Marks as stale what cargo would wrongly take for fresh in a build folder.
# usage: refresh-build.sh BUILD
set -eu
build=$1
cd "$(dirname "$0")/.."

# Records a value, and succeeds if it differs from the one of the last build.
# usage: has_changed NAME VALUE
has_changed() {
  stamp=$build/$1
  last=$(cat "$stamp" 2>/dev/null || echo "$2")
  echo "$2" >"$stamp"
  [ "$last" != "$2" ]
}

# Cargo doesn't know our edits of gRPC and RocksDB.
# usage: clean_if_edited PACKAGE FILE...
clean_if_edited() {
  package=$1
  shift
  has_changed "$package-edits" "$(cat "$@" | cksum)" || return 0
  echo "== the edits of $package have changed, so it is compiled again"
  for profile in dev release; do
    cargo clean --quiet --profile "$profile" --package "$package"
  done
}

native=crates/network/grpc/native
mkdir -p "$build/cxx"
cmp -s $native/c++ "$build/cxx/c++" || cp $native/c++ "$build/cxx/c++"
clean_if_edited grpcio-sys $native/*.cmake $native/flood_guard.* $native/patches/*
clean_if_edited librocksdb-sys $native/c++

# Cargo compares only the times of files. So it would take the crates of another clone for ours.
if has_changed last-clone "$PWD"; then
  find crates bins benches proto -type f -exec touch {} +
fi
