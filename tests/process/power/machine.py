"""A machine whose power can be cut: a loop-mounted image as its disk, and a PID namespace for each boot. Needs root.

When a boot's first process exits, the kernel kills all others at once. The file system is then shut down without a
flush of its data or its journal, as in xfstests' `godown`, and mounted again. Each boot has its own boot id, process
ids and shared memory.

    python -m tests.process.power.machine xfs --nodes 3 --seed 1 first-start load snapshot

This cuts the power at each of the named moments (see boot.py), and boots once more for the last check.
"""

import argparse
import fcntl
import os
import struct
import subprocess
import sys
import tempfile
import uuid
from pathlib import Path

IMAGE_BYTES = 8 << 30  # The file is sparse.
LOOP_MAJOR = 7
FS_IOC_SHUTDOWN = 0x8004587D
SHUTDOWN_WITHOUT_FLUSH = 2
BOOT_TIMEOUT_S = 400
INIT = 'mount --bind "$0" /proc/sys/kernel/random/boot_id && mount -t tmpfs tmpfs /dev/shm && "$@"; exit $?'
"""The first process of a boot. It remains a shell, which reaps the orphans."""


class NotOurImage(Exception):
    """The directory is not the mount point of the test's own image."""


def require_own_image(descriptor, mount_point, image):
    """Raise NotOurImage unless the open directory is a mount point on a loop device whose backing file is `image`."""
    device = os.fstat(descriptor).st_dev
    backing_file = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file")
    is_loop_mount = os.path.ismount(mount_point) and os.major(device) == LOOP_MAJOR
    if not is_loop_mount or backing_file.read_text().strip() != str(image):
        raise NotOurImage(f"refusing to shut down {mount_point}, which is not the image {image}")


class Machine:
    """Keeps its image in `folder`, beside the ledger of acknowledged writes, which no cut affects."""

    def __init__(self, folder, file_system):
        self.folder = folder
        self.image = folder / "image"
        self.disk = folder / "disk"
        self.disk.mkdir()
        (folder / "ledger").mkdir()
        with self.image.open("wb") as image:
            image.truncate(IMAGE_BYTES)
        subprocess.run([f"mkfs.{file_system}", "-q", self.image], check=True)

    def run_until_cut(self, *arguments):
        """Mount the disk, run boot.py with `arguments`, cut the power when it exits, and return its exit code."""
        boot_id = self.folder / "boot_id"
        boot_id.write_text(f"{uuid.uuid4()}\n")
        namespaces = ["unshare", "--pid", "--ipc", "--kill-child", "--mount-proc", "bash", "-c", INIT, boot_id]
        boot = [sys.executable, "-m", "tests.process.power.boot", self.disk / "cluster", self.folder / "ledger"]
        subprocess.run(["mount", "-o", "loop", self.image, self.disk], check=True)
        try:
            exit_code = subprocess.run([*namespaces, *boot, *arguments], timeout=BOOT_TIMEOUT_S).returncode
            if exit_code == 0:  # After a failure, the logs are worth keeping.
                self._drop_unsynced_data()
            return exit_code
        finally:
            subprocess.run(["umount", self.disk], check=True)

    def _drop_unsynced_data(self):
        descriptor = os.open(self.disk, os.O_RDONLY | os.O_DIRECTORY)
        try:
            require_own_image(descriptor, self.disk, self.image)
            fcntl.ioctl(descriptor, FS_IOC_SHUTDOWN, struct.pack("I", SHUTDOWN_WITHOUT_FLUSH))
        finally:
            os.close(descriptor)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("file_system", choices=["ext4", "xfs"])
    parser.add_argument("moments", nargs="+")
    parser.add_argument("--nodes", default="3")
    parser.add_argument("--seed", default="1")
    parser.add_argument("--keep", type=Path, help="move the image to this path after a failure")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.isolated:  # With its own mounts, even a killed run leaves no file system mounted.
        os.execvp("unshare", ["unshare", "--mount", "--net", *sys.orig_argv, "--isolated"])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    with tempfile.TemporaryDirectory(prefix="tenfold-power-") as folder:
        machine = Machine(Path(folder).resolve(), options.file_system)
        for number, moment in enumerate([*options.moments, "check"]):
            if machine.run_until_cut(options.nodes, moment, f"{options.seed}/{number}") != 0:
                if options.keep:
                    subprocess.run(["mv", machine.image, options.keep], check=True)
                sys.exit(f"boot {number + 1} ({moment}) failed")


if __name__ == "__main__":
    main()
