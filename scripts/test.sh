#!/bin/sh
# Runs a tier of the short tests (docs/internals/tests.md). The Makefile installs what they need.
# usage: test.sh quick | main | others | only NAME
set -eu
. scripts/test-environment.sh
reports=$TARGET/reports
failed=

# Runs a command. After a failure, the other steps still run.
# usage: step TITLE COMMAND...
step() {
  title=$1
  shift
  printf '\n== %s\n' "$title"
  began=$(date +%s)
  "$@" || failed="$failed$title; "
  echo "== $title: $(($(date +%s) - began)) s"
}

# usage: rust_tests REPORT PROFILE FLAG...
rust_tests() {
  report=$1
  profile=$2
  shift 2
  status=0
  # Many tests wait, so more of them run than there are processors.
  nextest --profile "$profile" --test-threads "${TEST_THREADS:-$((2 * processors))}" "$@" ||
    status=$?
  mv "target/nextest/$profile/junit.xml" "$reports/$report.xml"
  return "$status"
}

# The tests of `cargo test` get neither our Python packages nor etcd, as in a fresh clone.
plain_rust_tests() (
  export PATH="$plain_path" RAFTGRID_PYTHON=python3
  rust_tests "$@"
)

# usage: python_tests REPORT PYTHON ARGUMENT...
python_tests() {
  report=$1
  shift
  parallel_pytest "$@" --timeout 600 --junit-xml "$reports/$report.xml"
}

# usage: package_tests REPORT MARKERS
package_tests() {
  python_tests "$1" "$python" ml-code/tests --ignore ml-code/tests/integrations \
    -m "($2) and not campaign"
}

build_etcd_client() {
  PROTOC=python-grpc-tools-protoc cargo build ${CI:+--locked} --quiet --target-dir "$TARGET" \
    --manifest-path bins/controld/tests/etcd-client/Cargo.toml
}

quick() {
  step 'Rust, without processes' plain_rust_tests quick quick
  step 'Python, without processes' package_tests python 'not processes'
}

main() {
  step 'Rust' plain_rust_tests main main
  step 'Rust, with Python and etcd' rust_tests main-tools main --run-ignored only
  step 'Python' package_tests python 'main or not processes'
}

others() {
  set -- main --ignore-default-filter --filterset 'not default() and not test(campaign_)'
  step 'The Rust client of etcd' build_etcd_client
  step 'Other Rust tests' plain_rust_tests others "$@"
  step 'Other Rust tests, with Python and etcd' rust_tests others-tools "$@" --run-ignored only
  # The browser mostly waits, so it runs beside the next steps. Its tests share one cluster.
  python_tests dashboard "$frameworks_python" crates/server/http-api/tests --numprocesses 0 \
    >"$reports/dashboard.log" 2>&1 &
  dashboard=$!
  step 'Other Python tests' package_tests python-others 'processes and not main'
  step 'Frameworks' python_tests frameworks "$frameworks_python" ml-code/tests/integrations \
    ml-code/tests/tensors/test_modules.py -m 'not campaign'
  step 'The dashboard' wait "$dashboard"
  cat "$reports/dashboard.log"
  step 'Scripts' python_tests scripts "$python" scripts --quiet
  step 'The compiler wrapper' sh crates/network/grpc/native/test.sh
  step 'Examples in doc comments' cargo test --workspace --quiet --doc
  step 'Each benchmark once' cargo test --workspace --quiet --bench '*' -- --test
}

only() {
  step 'The Rust client of etcd' build_etcd_client
  step "Rust tests that match $1" rust_tests only default --run-ignored all "$1"
}

# The list of the slowest tests of `make ci` includes those of its `make test`.
[ "$1" = others ] || rm -rf "$reports"
mkdir -p "$reports"
"$@"
echo
"$python" scripts/slowest.py "$reports"/*.xml
if [ -n "$failed" ]; then
  printf '\n== FAILED: %s\n' "${failed%; }" >&2
  exit 1
fi
printf '\n== all these tests passed\n'
[ "$1" != main ] || cat <<'END'

Left out:
  make ci          the lints, more tests on real processes, the commands of the guides, the
                   dashboard in a browser, PyTorch, Flower and torchft, and tests that need root
  make campaigns   long runs with random faults, fuzzing, frameworks on clusters, the packages
END
