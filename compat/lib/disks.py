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
from typing import NamedTuple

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
# A mutator may change nothing, for example by zeroing zeros, so it gets several attempts.
_MUTATION_ATTEMPTS = 20


class _Block(NamedTuple):
    """A block of a file, by its number in the file and on the device."""

    logical: int
    physical: int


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
            self._create_image(size_mib)
            self._mount()
            # A broker refuses to start with an unknown directory in its log directory.
            (self.path / "lost+found").rmdir()
            _run("sync", "--file-system", self.path)
        except BaseException:
            self.close()
            raise

    def _create_image(self, size_mib):
        if self.can_fail:
            _run("mount", "-t", "tmpfs", "-o", f"size={size_mib + 1}m", "tmpfs", self._image_dir)
        with open(self._image, "wb") as image:
            image.truncate(size_mib * MIB)

        layout = ("-b", PAGE, "-T", "small")
        no_reserved_blocks = ("-m", 0)
        # The image stays sparse if neither the device is discarded nor the journal zeroed.
        keep_sparse = ("-E", "nodiscard,lazy_journal_init=1")
        _run("mkfs.ext4", "-q", "-F", *layout, *no_reserved_blocks, *keep_sparse, self._image)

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

        last_block = _last_block_on_device(filler)

        # The move needs free blocks, so release those of the filler before that block.
        _run("fallocate", "--punch-hole", "--length", last_block.logical * PAGE, filler)
        _swap_blocks(path, position // PAGE, filler, last_block.logical)
        self.unfill()
        _run("sync", "--file-system", self.path)

        # Cut the device off just before the block.
        os.truncate(self._image, last_block.physical * PAGE)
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


def _last_block_on_device(path):
    """Returns the block of the file that has the highest number on the device."""
    # filefrag prints an extent as "N: first..last: first..last:", with the logical range first.
    extent_ends = re.findall(
        r"\d+: +\d+\.\. *(\d+): +\d+\.\. *(\d+):", _run("filefrag", "-v", path)
    )
    blocks = [_Block(int(logical), int(physical)) for logical, physical in extent_ends]
    return max(blocks, key=lambda block: block.physical)


def _swap_blocks(path, block, donor_path, donor_block):
    """Moves the content of a block of a file to the place of the donor's block on the device, and
    drops the file from the page cache.
    """
    with open(path, "r+b") as file, open(donor_path, "r+b") as donor:
        # `struct move_extent`: reserved, donor file, block of the file, block of the donor, number
        # of blocks, and a result field.
        move_extent = struct.pack("IIQQQQ", 0, donor.fileno(), block, donor_block, 1, 0)
        fcntl.ioctl(file, _EXT4_IOC_MOVE_EXT, move_extent)

        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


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


def flip_bit(data, rng):
    at = rng.randrange(len(data))
    mask = 1 << rng.randrange(8)
    return _overwrite(data, at, bytes([data[at] ^ mask]))


def zero_page(data, rng):
    return _overwrite(data, rng.randrange(0, len(data), PAGE), bytes(PAGE))


def stale_chunk(data, rng):
    """Overwrites a chunk with bytes from another position of the file, as a lost or misdirected
    write does.
    """
    size = min(rng.choice([SECTOR, PAGE]), max(1, len(data) // 4))
    source = rng.randrange(0, len(data), size)
    target = rng.randrange(0, len(data), size)
    return _overwrite(data, target, data[source : source + size])


def truncate(data, rng):
    return data[: rng.randrange(len(data))]


def torn_write(data, rng):
    """Replaces up to a page at the end with zeros or random bytes, as if the file size had been
    written but not the data.
    """
    size = rng.randint(1, min(len(data), PAGE))
    return data[:-size] + rng.choice([bytes(size), rng.randbytes(size)])


MUTATORS = (flip_bit, zero_page, stale_chunk, truncate, torn_write)


def damage(path, mutator, rng):
    """Applies a mutator to a file. Returns the range from the first to the last changed or removed
    byte, or None if the file is empty or the mutator cannot change it.
    """
    # A running broker may replace the file, so it is opened only once.
    with open(path, "r+b") as file:
        before = file.read()
        after = _mutate(before, mutator, rng)
        if after is None:
            return None

        file.seek(0)
        file.write(after)
        file.truncate()

    return _changed_range(before, after)


def _mutate(data, mutator, rng):
    """Returns content that differs from `data`, or None if the mutator does not produce any."""
    if not data:
        return None

    for _ in range(_MUTATION_ATTEMPTS):
        mutated = mutator(data, rng)
        if mutated != data:
            return mutated
    return None


def _changed_range(before, after):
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
