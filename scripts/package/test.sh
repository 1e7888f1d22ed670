#!/bin/sh
# Checks the results of build.sh. Installs the Debian packages, the wheel and the image, each in a
# clean system, and trains a model there. Needs root, for chroot and namespaces.
# usage: test.sh PACKAGES
set -eu
[ $# = 1 ] || { echo 'usage: test.sh PACKAGES' >&2; exit 2; }
[ "$(id -u)" = 0 ] || exec sudo sh "$0" "$@"
here=$(cd "$(dirname "$0")" && pwd)
. "$here/common.sh"
packages=$(cd "$1" && pwd)

# Runs a step of test-inside.sh in the system $1. The namespaces end its processes and mounts with
# it. Only the step `install` has a network.
inside() {
  network=--net
  [ "$2" != install ] || network=
  timeout --foreground --signal=KILL 1800 unshare $network --mount --pid --kill-child sh -euc '
    [ -z "$2" ] || ip link set lo up
    mount -t proc proc "$1/proc"
    mount --rbind /dev "$1/dev"
    mkdir -p "$1/test"
    mount --bind -o ro "$3" "$1/test"
    root=$1
    shift 3
    exec chroot "$root" env -i PATH=/usr/sbin:/usr/bin sh /test/test-inside.sh "$@"
  ' inside "$1" "$network" "$work/test" "$2" "${3:-}"
}

say 'Checksums and lintian'
(cd "$packages" && sha256sum --check --quiet SHA256SUMS)
lintian --allow-root --fail-on error,warning --suppress-tags-from-file "$here/lintian-ignored" \
  "$packages"/*.deb

say 'A clean Debian system'
mkdir -p "$work/test/script"
cp "$packages"/*.deb "$packages"/*linux*.whl "$here/test-inside.sh" "$work/test"
# It needs only NumPy.
cp "$checkout/ml-code/examples/fedavg_uneven.py" "$work/test/script"
make_tools
"$tools/pip" download --quiet --only-binary :all: --dest "$work/test/wheels" \
  "$(echo "$packages"/*linux*.whl)[demo]"
rm "$work"/test/wheels/raftgrid-*.whl
bootstrap "$work/wheel" --include=python3-venv
cp -a "$work/wheel" "$work/debs"

say 'Debian packages'
inside "$work/debs" install
inside "$work/debs" debs

say 'Wheel'
inside "$work/wheel" wheel

say 'Container image'
mkdir "$work/image"
tar -C "$work/image" -xf "$packages"/*.oci.tar
umoci unpack --image "$work/image:$(umoci list --layout "$work/image")" "$work/bundle"
# Starts the test as a container engine would: with the image's user, variables and entry point.
start=$("$tools/python" - "$work/bundle/config.json" <<'END'
import json, shlex, sys
process = json.load(open(sys.argv[1]))["process"]
user, entry_point = process["user"], process["args"][:2]
print(shlex.join([
    "setpriv", f"--reuid={user['uid']}", f"--regid={user['gid']}", "--clear-groups",
    "env", "-C", process["cwd"], *process["env"], "TINI_SUBREAPER=1", *entry_point,
]))
END
)
inside "$work/bundle/rootfs" image "$start"

say 'all packages work'
