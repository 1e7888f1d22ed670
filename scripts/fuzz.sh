#!/bin/sh
# Compiles the fuzz targets with coverage, and runs each under libFuzzer
# (docs/internals/tests.md). A folder outside the clone keeps the inputs that reached new code,
# so each run continues the last one. It also has the logs, and the inputs that failed.
# usage: fuzz.sh SEED SECONDS TARGET...
set -eu
export SEED="$1"
seconds=$2
shift 2
here=$(cd "$(dirname "$0")" && pwd)
folder=${XDG_CACHE_HOME:-$HOME/.cache}/raftgrid/fuzz

# The wrapper applies only to our own crates. So gRPC and RocksDB aren't compiled again.
RUSTC_WORKSPACE_WRAPPER=$here/rustc-with-coverage.sh CARGO_INCREMENTAL=0 \
  cargo build --workspace --bin raftgrid-fuzz --features raftgrid-fuzz/libfuzzer \
  --config profile.dev.package.libfuzzer-sys.opt-level=3
mkdir -p "$folder"
cp "${CARGO_TARGET_DIR:-target}/debug/raftgrid-fuzz" "$folder/"

# Several targets sync files, which is only quick in memory.
if [ -w /dev/shm ]; then export TMPDIR=/dev/shm; fi
TMPDIR=$(mktemp -d)
export TMPDIR
trap 'rm -rf "$TMPDIR"' EXIT

# nproc would obey OMP_NUM_THREADS, which the campaigns set for trainers.
jobs=${FUZZ_JOBS:-$(OMP_NUM_THREADS='' nproc)}
cd "$folder"
# shellcheck disable=SC2016
printf '%s\n' "$@" | xargs -P "$jobs" -n 1 sh -c '
  mkdir -p "$1"
  if RAFTGRID_FUZZ_TARGET=$1 ./raftgrid-fuzz -max_total_time="$0" -max_len=2048 -seed="$SEED" \
    -len_control=0 -timeout=60 -artifact_prefix="$1-" "$1" >"$1.log" 2>&1; then
    echo "$1: $(grep DONE "$1.log")"
  else
    tail -n 40 "$1.log"
    echo "$1 failed; to repeat it: cd $PWD && RAFTGRID_FUZZ_TARGET=$1 ./raftgrid-fuzz FILE"
    exit 1
  fi' "$seconds"
