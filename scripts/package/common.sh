# Shared by build.sh and test.sh, which set `here` to this folder.

say() { printf '\n== %s\n' "$1"; }
fail() { echo "$1" >&2; exit 1; }

# The programs need the C library of this machine, so the image and the tests use its release.
suite=$(. /etc/os-release && [ "$ID" = debian ] && echo "$VERSION_CODENAME") ||
  fail 'packages are built and tested on Debian only; try a Debian container or virtual machine'
checkout=$(cd "$here/../.." && pwd)
umask 022
work=$(mktemp -d)
# Without root, mmdebstrap works as another user.
chmod 755 "$work"
trap 'rm -rf --one-file-system "$work"' EXIT
trap 'exit 1' HUP INT TERM
tools=$work/tools/bin

# Creates an environment in $tools with pip and the given packages. It uses Debian's Python, so its
# pip downloads the wheels that a new Debian system needs.
make_tools() {
  /usr/bin/python3 -m venv "$work/tools"
  "$tools/pip" install --quiet pip "$@"
}

# Creates a minimal Debian system, with the proxy and the date checks of this machine's apt.
# usage: bootstrap FOLDER_OR_TAR [OPTION OF MMDEBSTRAP]...
bootstrap() {
  target=$1
  shift
  apt-config dump | sed -En '/^Acquire::(Check-|https?::)/p' >"$work/apt.conf"
  mmdebstrap --variant=apt --aptopt="$work/apt.conf" "$@" "$suite" "$target"
}
