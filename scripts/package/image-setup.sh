#!/bin/sh
# Runs inside the new container image. Installs the packages and wheels in /tmp/install.
set -eu

# The id is fixed, so that each release can read the volumes of the one before it.
useradd --uid 10001 --user-group --home-dir /var/lib/raftgrid --shell /usr/sbin/nologin raftgrid
install -d -o raftgrid -g raftgrid -m 700 /var/lib/raftgrid
DEBIAN_FRONTEND=noninteractive dpkg --install /tmp/install/*.deb
python3 -m venv /opt/raftgrid
/opt/raftgrid/bin/pip install --quiet --no-cache-dir --no-index /tmp/install/*.whl
rm -r /tmp/install
