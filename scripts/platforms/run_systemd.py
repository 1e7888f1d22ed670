"""Boots Debian in QEMU, with systemd and cgroups of version 2. Runs under-systemd.sh there."""

import subprocess
import tempfile

from box import CHECKOUT, HERE, arguments, shell
from steps import check

QEMU = (
    "qemu-system-x86_64 -accel tcg -cpu Nehalem -m 2048 -nodefaults -display none "
    "-serial stdio -no-reboot"
)
BOOT = "root=/dev/vda rw console=ttyS0 quiet panic=-1 systemd.run=/test.sh"
THEN = "systemd.run_success_action=poweroff-force systemd.run_failure_action=poweroff-force"


def main() -> None:
    dist = arguments().dist
    with tempfile.TemporaryDirectory(prefix="raftgrid-systemd-") as folder:
        shell(f"""
            here={CHECKOUT}/scripts/package; . $here/common.sh
            bootstrap $work/root \
                --include=python3-venv,systemd-sysv,libpam-systemd,polkitd,linux-image-cloud-amd64
            cp {dist}/*.deb $work/root/tmp
            chroot $work/root sh -c 'dpkg --install /tmp/*.deb'
            install {HERE}/under-systemd.sh $work/root/test.sh
            cp -L $work/root/vmlinuz $work/root/initrd.img {folder}
            mkfs.ext4 -q -d $work/root {folder}/disk 4G""")
        disk = (
            f"-kernel {folder}/vmlinuz -initrd {folder}/initrd.img "
            f"-drive file={folder}/disk,format=raw,if=virtio"
        )
        command = [*f"timeout -s KILL 1800 {QEMU} {disk}".split(), "-append", f"{BOOT} {THEN}"]
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
        )
    print(done.stdout[-4000:], done.stderr)
    check("all units work" in done.stdout, "the packaged units work under systemd")


if __name__ == "__main__":
    main()
