#!/bin/sh
# Packs each crate that may be published, and builds it from its package.
# usage: package-crates.sh [FLAG OF CARGO PACKAGE...]
set -eu
cd "$(dirname "$0")/.."
private=$(cargo metadata --no-deps --format-version 1 | python3 -c '
import json, sys
packages = json.load(sys.stdin)["packages"]
print(*("--exclude=" + it["name"] for it in packages if it["publish"] == []))')
# shellcheck disable=SC2086
cargo package --workspace $private "$@"
