"""Disk faults: an ext4 file system on a loop device that loses power, hangs, fills up or fails, and
functions that damage files.
"""

import contextlib
import errno
import fcntl
import glob
import os
import re
import struct
import subprocess
import time
from pathlib import Path

MIB = 1 << 20
PAGE = 4096
SECTOR = 512

# Constants of the Linux ioctl interface, from fs/ext4/ext4.h and linux/fs.h.
_EXT4_IOC_SHUTDOWN = 0x8004587D
_NO_LOG_FLUSH = 2
_EXT4_IOC_MOVE_EXT = 0xC028660F
_FIFREEZE = 0xC0045877
_FITHAW = 0xC0045878

# Without these options, ext4 commits its journal every 5 s and writes a file when it is renamed.
# Both hide a missing fsync.
_MOUNT_OPTIONS = "loop,noatime,commit=600,noauto_da_alloc"
# A script that removes a disk: `$1` is its mount point, `$2` the directory of the image, and `$3`
# the image. It waits until its standard input is closed, which also happens if the Python process
# is killed.
_CLEANUP = (
    'read -r _; fsfreeze -u "$1"; umount -l "$1"; umount -l "$2"; rm -f "$3"; rmdir "$1" "$2"'
)


class DiskError(AssertionError):
    """A disk could not be created, mounted or unmounted."""


class Disk:
    """An ext4 file system that is mounted at `path`. Requires root and loop devices. Use it in a
    `with` statement, or call close().

    With `can_fail`, the image is on its own tmpfs, which fail_writes() requires. Any number of
    processes may create disks in parallel.
    """

    def __init__(self, path, size_mib=256, can_fail=False):
        if os.geteuid() != 0:
            raise DiskError("disk faults require root, to mount a file system")
        if not os.path.exists("/dev/loop-control"):
            raise DiskError(
                "disk faults require loop devices, but /dev/loop-control does not exist"
            )

        self.path = Path(path).resolve()
        self.can_fail = can_fail
        self._image_dir = self.path.with_name(f"{self.path.name}.image")
        self._image = self._image_dir / "ext4"
        self.path.mkdir(parents=True, exist_ok=True)
        self._image_dir.mkdir(exist_ok=True)

        self._cleanup = subprocess.Popen(
            ["sh", "-c", _CLEANUP, "sh", self.path, self._image_dir, self._image],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            # Survives a signal to the process group of the tests, such as Ctrl-C.
            start_new_session=True,
        )

        try:
            if can_fail:
                _run(
                    "mount", "-t", "tmpfs", "-o", f"size={size_mib + 1}m", "tmpfs", self._image_dir
                )
            with open(self._image, "wb") as image:
                image.truncate(size_mib * MIB)
            # No blocks are reserved for root (`-m 0`). The image stays sparse, because neither the
            # journal is zeroed nor the device discarded.
            _run(
                "mkfs.ext4",
                "-q",
                "-F",
                "-b",
                PAGE,
                "-T",
                "small",
                "-m",
                0,
                "-E",
                "nodiscard,lazy_journal_init=1",
                self._image,
            )

            self._mount()
            # A broker refuses to start with an unknown directory in its log directory.
            (self.path / "lost+found").rmdir()
            _run("sync", "--file-system", self.path)
        except BaseException:
            self.close()
            raise

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        """Unmounts and deletes the file system. The kernel releases the loop device when the last
        open file is closed.
        """
        self._cleanup.stdin.close()
        self._cleanup.wait()

    def power_cut(self, *processes):
        """Kills the processes (`subprocess.Popen`), discards all data that was not synced, and
        mounts the file system again.
        """
        # Kill first, so that a process never sees the errors of a file system that is shut down.
        for process in processes:
            process.kill()
        self.shut_down()
        for process in processes:
            process.wait()
        self.remount()

    def shut_down(self):
        """Stops all writes to the device without flushing the journal. Every operation fails with
        EIO until remount().
        """
        # A frozen file system would keep its writers blocked, and they could not exit.
        self.thaw()
        self._ioctl(_EXT4_IOC_SHUTDOWN, _NO_LOG_FLUSH)

    def remount(self):
        """Unmounts and mounts the file system, which replays its journal. No file may be open."""
        # A lazy unmount succeeds even if a child process of another thread has inherited a
        # descriptor and not closed it yet.
        _run("umount", "--lazy", self.path)

        # Mount namespaces that any process has created in the meantime have a copy of the mount.
        # Removing the directory unmounts them.
        self.path.rmdir()
        self.path.mkdir()

        # The old file system is only gone when the kernel has released its loop device.
        deadline = time.monotonic() + 30
        while self._has_loop_device():
            if time.monotonic() > deadline:
                raise DiskError(f"{self.path} is still in use 30 s after it was unmounted")
            time.sleep(0.005)

        self._mount()

    def freeze(self):
        """Syncs the file system, and blocks all writes until thaw(). A process that is blocked in a
        write cannot be killed.
        """
        self._ioctl(_FIFREEZE)

    def thaw(self):
        """Ends freeze(). Does nothing if the file system is not frozen."""
        try:
            self._ioctl(_FITHAW)
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise

    def fill(self):
        """Allocates all free space, so that writes fail with ENOSPC until unfill()."""
        _fill(self.path / "filler")

    def unfill(self):
        (self.path / "filler").unlink(missing_ok=True)

    def fail_writes(self):
        """Makes the device reject writes to blocks that were never written, so that fsync fails
        with EIO or ENOSPC.

        ext4 may then abort its journal. To recover, stop the processes, and call repair() and
        remount().
        """
        if not self.can_fail:
            raise DiskError(f"{self.path}: fail_writes() requires can_fail=True")
        # The image is sparse, so such a write needs a new page of the tmpfs, which is now full.
        _fill(self._image_dir / "filler")

    def repair(self):
        """Ends fail_writes()."""
        (self._image_dir / "filler").unlink(missing_ok=True)

    def make_unreadable(self, path, position):
        """Makes reads of one page of a file fail with EIO: moves it to the last block of the
        device, and then shrinks the device.
        """
        # The filler is a file that takes all free blocks, including the last one of the device.
        # Sync the target file first: with delayed allocation, it could otherwise get blocks after
        # those of the filler, and all of it would become unreadable.
        _run("sync", path)
        self.fill()
        filler = self.path / "filler"

        # Find the filler's block that is last on the device: `logical` is its number in the file,
        # and `physical` on the device. filefrag prints an extent as "N: first..last: first..last:",
        # in this order.
        extents = re.findall(
            r"\d+: +\d+\.\. *(\d+): +\d+\.\. *(\d+):", _run("filefrag", "-v", filler)
        )
        logical, physical = max(
            ((int(logical), int(physical)) for logical, physical in extents),
            key=lambda ends: ends[1],
        )

        # The move needs free blocks, so release those of the filler before that block.
        _run("fallocate", "--punch-hole", "--length", logical * PAGE, filler)
        with open(path, "r+b") as file, open(filler, "r+b") as donor:
            # `struct move_extent`: reserved, donor file, block of the file, block of the donor,
            # number of blocks, and a result field. The ioctl swaps the two blocks and keeps the
            # content.
            move_extent = struct.pack("IIQQQQ", 0, donor.fileno(), position // PAGE, logical, 1, 0)
            fcntl.ioctl(file, _EXT4_IOC_MOVE_EXT, move_extent)
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

        self.unfill()
        _run("sync", "--file-system", self.path)
        # Cut the device off just before the block.
        os.truncate(self._image, physical * PAGE)
        device = _run("findmnt", "--noheadings", "--output", "SOURCE", self.path).strip()
        _run("losetup", "--set-capacity", device)

    def _mount(self):
        _run("mount", "-t", "ext4", "-o", _MOUNT_OPTIONS, self._image, self.path)

    def _has_loop_device(self):
        for backing_file in glob.glob("/sys/block/loop*/loop/backing_file"):
            # Other processes release their devices at any time.
            with contextlib.suppress(OSError):
                if Path(backing_file).read_text().strip() == str(self._image):
                    return True
        return False

    def _ioctl(self, request, argument=0):
        if not os.path.ismount(self.path):
            # The request would affect the file system of the machine.
            raise DiskError(f"{self.path} is not mounted")

        descriptor = os.open(self.path, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, request, struct.pack("I", argument))
        finally:
            os.close(descriptor)


def _run(*command):
    command = [str(part) for part in command]
    try:
        done = subprocess.run(
            command,
            capture_output=True,
            text=True,
            env={**os.environ, "PATH": f"{os.environ['PATH']}:/usr/sbin:/sbin"},
            check=False,
        )
    except FileNotFoundError:
        raise DiskError(f"disk faults require the program {command[0]}") from None

    if done.returncode != 0:
        raise DiskError(f"{' '.join(command)} failed: {done.stderr.strip()}")
    return done.stdout


def _fill(path):
    """Grows the file until its file system has no free page."""
    with open(path, "ab") as filler:
        step = 64 * MIB
        while step >= PAGE:
            try:
                os.posix_fallocate(filler.fileno(), os.fstat(filler.fileno()).st_size, step)
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
                step //= 2


# A mutator takes the content of a file, which is not empty, and a `random.Random`. It returns the
# damaged content.


def flip_bit(data, chance):
    at = chance.randrange(len(data))
    mask = 1 << chance.randrange(8)
    return _overwrite(data, at, bytes([data[at] ^ mask]))


def zero_page(data, chance):
    return _overwrite(data, chance.randrange(0, len(data), PAGE), bytes(PAGE))


def stale_chunk(data, chance):
    """Overwrites a chunk with bytes from another position of the file, as a lost or misdirected
    write does.
    """
    size = min(chance.choice([SECTOR, PAGE]), max(1, len(data) // 4))
    source = chance.randrange(0, len(data), size)
    target = chance.randrange(0, len(data), size)
    return _overwrite(data, target, data[source : source + size])


def truncate(data, chance):
    return data[: chance.randrange(len(data))]


def torn_write(data, chance):
    """Replaces up to a page at the end with zeros or random bytes, as if the file size had been
    written but not the data.
    """
    size = chance.randint(1, min(len(data), PAGE))
    return data[:-size] + chance.choice([bytes(size), chance.randbytes(size)])


MUTATORS = (flip_bit, zero_page, stale_chunk, truncate, torn_write)


def damage(path, mutator, chance):
    """Applies a mutator to a file. Returns the range from the first to the last changed or removed
    byte, or None if the file is empty or the mutator cannot change it.
    """
    # A running broker may replace the file, so it is opened only once.
    with open(path, "r+b") as file:
        before = file.read()
        # A mutator may change nothing, for example by zeroing zeros, so it gets 20 attempts.
        attempts = (mutator(before, chance) for _ in range(20 if before else 0))
        after = next((attempt for attempt in attempts if attempt != before), None)
        if after is None:
            return None

        file.seek(0)
        file.write(after)
        file.truncate()

    if len(after) < len(before):
        return range(len(after), len(before))

    # The XOR of both contents is zero in every unchanged byte.
    changed_bits = int.from_bytes(before, "big") ^ int.from_bytes(after, "big")
    difference = changed_bits.to_bytes(len(before), "big")
    start = len(difference) - len(difference.lstrip(b"\0"))
    end = len(difference.rstrip(b"\0"))
    return range(start, end)


def _overwrite(data, at, chunk):
    """Overwrites bytes at a position. Any part of `chunk` beyond the end is dropped."""
    return (data[:at] + chunk + data[at + len(chunk) :])[: len(data)]
