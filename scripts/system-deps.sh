#!/bin/sh
# Installs the Debian packages that the build needs and that are missing. Safe to repeat.
# usage: system-deps.sh [--tests | --bench-NAME | --package | --package-test | --platforms]...
set -eu

missing=
need() { missing="$missing $1"; }

command -v cmake >/dev/null 2>&1 || need cmake
command -v g++ >/dev/null 2>&1 || need g++
command -v patch >/dev/null 2>&1 || need patch
command -v clang >/dev/null 2>&1 || need clang
# bindgen loads libclang at build time.
find /usr/lib "${LIBCLANG_PATH:-/usr/lib}" \
  \( -name 'libclang.so*' -o -name 'libclang-[0-9]*.so*' \) 2>/dev/null |
  grep -q . || need libclang-dev
# Debian's python3 has no ensurepip without this package.
python3 -c 'import ensurepip, venv' >/dev/null 2>&1 || need python3-venv

need_packages() {
  for package; do
    status=$(dpkg-query -W -f '${db:Status-Status}' "$package" 2>/dev/null || true)
    [ "$status" = installed ] || need "$package"
  done
}
for purpose; do
  case $purpose in
  --tests)
    # Without these two, fault injection skips power cuts, bad disks and partitions by the kernel.
    command -v strace >/dev/null 2>&1 || need strace
    command -v ip >/dev/null 2>&1 || need iproute2
    command -v chromium >/dev/null 2>&1 || need chromium
    ;;
  --bench-bytes) need_packages iproute2 openssl rclone ;;
  --bench-recovery) need_packages iproute2 ;;
  --embedding) need_packages iproute2 libssl-dev pkg-config ;;
  --package) need_packages build-essential debhelper mmdebstrap python3-venv uidmap umoci ;;
  --package-test) need_packages iproute2 lintian mmdebstrap python3-venv umoci ;;
  --platforms)
    need_packages containerd containernetworking-plugins docker-registry iproute2 iptables munge \
      openssl podman runc qemu-system-x86 skopeo slurm-client slurmctld slurmd tinyproxy-bin
    ;;
  esac
done

if ! command -v cargo >/dev/null 2>&1; then
  echo 'cargo is missing; try: https://rustup.rs, then make again' >&2
  exit 1
fi
[ -n "$missing" ] || exit 0

echo "== installing missing Debian packages:$missing"
if ! command -v apt-get >/dev/null 2>&1; then
  echo "this is not Debian or Ubuntu: install the equivalents of$missing, then try again" >&2
  exit 1
fi
if [ "$(id -u)" = 0 ]; then
  as_root=
elif command -v sudo >/dev/null 2>&1 && sudo true; then
  as_root=sudo
else
  echo "no permission to install$missing; try as root: apt-get install -y$missing" >&2
  exit 1
fi
$as_root env DEBIAN_FRONTEND=noninteractive apt-get update -qq
# $missing is a list of words.
# shellcheck disable=SC2086
$as_root env DEBIAN_FRONTEND=noninteractive \
  apt-get install -y -qq --no-install-recommends $missing
