#!/bin/sh
# Runs etcd's own end-to-end tests (tests/common) against controld. Needs Go.
# usage: run.sh CONTROLD FOLDER [PATTERN]
set -eu
version=v3.6.17
tests=${3:-'^Test(KV|Lease|Txn|Watch|Compact)'}
mkdir -p "$2"
ln -sf "$(realpath "$1")" "$2/controld"
cp "$(dirname "$0")/etcd" "$2"
cd "$2"

[ -f go.mod ] || go mod init etcd-e2e
go get "go.etcd.io/etcd/tests/v3@$version" "go.etcd.io/etcd/etcdctl/v3@$version"
go build -mod=mod -o etcdctl go.etcd.io/etcd/etcdctl/v3
go test -mod=mod -tags e2e -c -o common.test go.etcd.io/etcd/tests/v3/common
# The client port has no TLS.
./common.test -bin-dir "$PWD" -test.v -test.run "$tests" -test.skip '/^Client(Auto)?TLS$'
