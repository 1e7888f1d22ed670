#!/bin/sh
# Builds etcd and a load with its client into FOLDER/bin. Needs Go.
# usage: build.sh FOLDER
set -eu
version=v3.6.17
mkdir -p "$1/bin"
cp -r "$(dirname "$0")/etcd" "$(dirname "$0")/load" "$1"
cd "$1"

[ -f go.mod ] || go mod init peers
go get "go.etcd.io/etcd/server/v3@$version" "go.etcd.io/etcd/client/v3@$version"
go build -mod=mod -o bin ./etcd ./load
