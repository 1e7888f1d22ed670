# Variables and functions for test.sh and campaigns.toml. The Makefile sets TARGET, which has the
# programs, and CARGO_BUILD_BUILD_DIR.

python=$PWD/.venv/bin/python
frameworks_python=$PWD/.venv-integrations/bin/python
processors=$(OMP_NUM_THREADS='' nproc)
plain_path=$PATH

# .venv has uv, for workers that use the machine's Python.
export PATH="$PATH:$CARGO_BUILD_BUILD_DIR/etcd/usr/bin:$PWD/.venv/bin"
export RAFTGRID_BIN="$TARGET/debug"
# Many trainers share this machine, so each gets one thread.
export OMP_NUM_THREADS=1

nextest() {
  cargo nextest run --workspace --tests --cargo-quiet "$@"
}

# usage: parallel_pytest PYTHON ARGUMENT...
parallel_pytest() {
  interpreter=$1
  shift
  "$interpreter" -m pytest -rfEs --numprocesses "$processors" --dist worksteal "$@"
}
