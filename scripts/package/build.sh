#!/bin/sh
# Builds the files of a release: Debian packages, wheels, an image, the source and the site.
# Needs Debian and the tools of `system-deps.sh --package`. Downloads the contents of the image.
# usage: build.sh PROGRAMS SITE OUTPUT
#   PROGRAMS  folder with controld, workerd and gridctl
#   SITE      folder with the rendered docs
#   OUTPUT    folder for the results; it replaces those of earlier builds
set -eu
[ $# = 3 ] || { echo 'usage: build.sh PROGRAMS SITE OUTPUT' >&2; exit 2; }
here=$(cd "$(dirname "$0")" && pwd)
. "$here/common.sh"
programs=$(cd "$1" && pwd)
site=$(cd "$2" && pwd)
mkdir -p "$3"
output=$(cd "$3" && pwd)
version=$("$programs/gridctl" --version | cut -d ' ' -f 2)
architecture=$(dpkg --print-architecture)
mkdir "$work/results"

say 'Python package'
make_tools wheel auditwheel patchelf
# Builds in a copy, because setuptools writes beside the sources.
mkdir "$work/python"
cp -R "$checkout/ml-code/pyproject.toml" "$checkout/ml-code/README.md" "$checkout/ml-code/src" \
  "$checkout/LICENSE" "$work/python"
"$tools/pip" wheel --quiet --no-deps --wheel-dir "$work/wheels" "$work/python"
library=$work/wheels/raftgrid-$version-py3-none-any.whl
[ -f "$library" ] ||
  fail "the programs have version $version, but ml-code/pyproject.toml has another"

say 'Debian packages'
source=$work/debs/source
mkdir -p "$source"
cp -R "$here/debian" "$library" \
  "$programs/controld" "$programs/workerd" "$programs/gridctl" "$source"
cat >"$source/debian/changelog" <<END
raftgrid ($version) $suite; urgency=medium

  * CHANGELOG.md in the source lists the changes.

 -- $(sed -n 's/^Maintainer: //p' "$here/debian/control")  $(date -R)
END
(cd "$source" && dpkg-buildpackage --build=binary --no-sign >"$work/debs/log") || {
  cat "$work/debs/log" >&2
  exit 1
}
mv "$work"/debs/*.deb "$work/results"

say 'Wheel with the programs'
"$tools/wheel" unpack --dest "$work/wheel" "$library" >/dev/null
tree=$work/wheel/raftgrid-$version
# pip puts these files beside the interpreter. The Debian build has stripped them.
install -D -t "$tree/raftgrid-$version.data/scripts" "$source"/debian/raftgrid-*/usr/bin/*
sed -i -e 's/^Root-Is-Purelib: .*/Root-Is-Purelib: false/' \
  -e "s/^Tag: .*/Tag: py3-none-linux_$(uname -m)/" \
  "$tree/raftgrid-$version.dist-info/WHEEL"
"$tools/wheel" pack --dest-dir "$work/wheel" "$tree" >/dev/null
# Names the oldest glibc that runs the programs, so that pip refuses older systems.
PATH=$tools:$PATH auditwheel repair --wheel-dir "$work/results" "$work"/wheel/*.whl

say 'Container image'
mkdir "$work/install"
"$tools/pip" download --quiet --only-binary :all: --dest "$work/install" "$library"
cp "$work"/results/*.deb "$here/image-setup.sh" "$work/install"
bootstrap "$work/image.tar" \
  --include=ca-certificates,python3-venv,systemd-standalone-sysusers,tini \
  --dpkgopt='path-exclude=/usr/share/locale/*' \
  --customize-hook="copy-in $work/install /tmp" \
  --customize-hook='chroot "$1" env -i PATH=/usr/sbin:/usr/bin sh /tmp/install/image-setup.sh' \
  --customize-hook='rm "$1/etc/apt/apt.conf.d/99mmdebstrap" "$1/etc/hostname" "$1/etc/resolv.conf"'
image=$work/image:localhost/raftgrid:$version
umoci init --layout "$work/image"
umoci new --image "$image"
umoci raw add-layer --image "$image" "$work/image.tar"
# tini collects the orphans of tasks.
umoci config --image "$image" \
  --config.user 10001:10001 --config.workingdir /var/lib/raftgrid \
  --config.volume /var/lib/raftgrid \
  --config.env PATH=/opt/raftgrid/bin:/usr/local/bin:/usr/bin --config.env HOME=/var/lib/raftgrid \
  --config.entrypoint tini --config.entrypoint -- --config.cmd gridctl --config.cmd --help \
  --config.label "org.opencontainers.image.version=$version" \
  --config.label org.opencontainers.image.licenses=Apache-2.0
umoci gc --layout "$work/image"
tar -C "$work/image" -cf "$work/results/raftgrid_${version}_$architecture.oci.tar" \
  blobs index.json oci-layout

say 'Source and site'
git -C "$checkout" archive --prefix "raftgrid-$version/" \
  --output "$work/results/raftgrid-$version-source.tar.gz" HEAD
tar -C "$site" -czf "$work/results/raftgrid-$version-site.tar.gz" .
# Clients on macOS and Windows need no programs.
cp "$library" "$work/results"

(cd "$work/results" && sha256sum raftgrid* >SHA256SUMS)
rm -f "$output"/raftgrid-*.deb "$output"/raftgrid-*.whl "$output"/raftgrid-*.tar.gz \
  "$output"/raftgrid_*.oci.tar
mv "$work"/results/* "$output"
say "Packages in $output"
(cd "$output" && du -h raftgrid*)
