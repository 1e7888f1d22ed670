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

mkdir -p "$build/cxx"
cmp -s scripts/cxx/c++ "$build/cxx/c++" || cp scripts/cxx/c++ "$build/cxx/c++"
clean_if_edited grpcio-sys scripts/cxx/*.cmake scripts/cxx/*.h scripts/cxx/*.cc
clean_if_edited librocksdb-sys scripts/cxx/c++

# Cargo compares only the times of files. So it would take the crates of another clone for ours.
if has_changed last-clone "$PWD"; then
  find crates bins benches proto -type f -exec touch {} +
fi
