#!/bin/sh
# Runs rustc with the instrumentation that libFuzzer needs. fuzz.sh gives it to cargo.
case " $* " in
# A build script runs without libFuzzer, but it may use one of our instrumented crates.
*" build_script_build "*) exec "$@" -C link-arg="$(dirname "$0")/no-coverage.c" ;;
esac
exec "$@" -C opt-level=1 -C passes=sancov-module -C llvm-args=-sanitizer-coverage-level=4 \
  -C llvm-args=-sanitizer-coverage-inline-8bit-counters -C llvm-args=-sanitizer-coverage-pc-table \
  -C llvm-args=-sanitizer-coverage-trace-compares
