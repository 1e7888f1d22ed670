#!/bin/sh
# Unpacks Debian's etcd and etcdctl into a folder, for tests. Installs and starts nothing.
# usage: etcd.sh FOLDER
set -eu
PATH=$PATH:$1/usr/bin
if command -v etcd >/dev/null 2>&1 && command -v etcdctl >/dev/null 2>&1; then exit 0; fi

echo '== etcd and etcdctl for tests'
mkdir -p "$1"
cd "$1"
packages='etcd-client etcd-server'
# shellcheck disable=SC2086
if ! apt-get download -qq $packages 2>/dev/null; then
  # The system's lists of packages may be missing or old, and only root can update them.
  mkdir -p lists/partial
  apt() { apt-get -qq -o Dir::State::Lists="$PWD/lists" -o Dir::Cache="$PWD/lists" "$@"; }
  apt update && apt download $packages || {
    echo 'failed to download etcd and etcdctl; install them by hand, then run make again' >&2
    exit 1
  }
fi
for package in *.deb; do dpkg-deb -x "$package" .; done
rm -rf -- *.deb lists
