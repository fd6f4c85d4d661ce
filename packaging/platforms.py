"""The platforms that have packages, and their names in each packaging system."""

import sys
from typing import NamedTuple


class Platform(NamedTuple):
    system: str
    machine: str
    rust: str
    debian: str | None
    wheel: str
    node: str
    java: str


# The keys are the magic number and the architecture in the header of an ELF or Mach-O file.
PLATFORMS = {
    "7f454c46 3e00": Platform(
        "linux",
        "x86_64",
        "x86_64-unknown-linux-gnu",
        "amd64",
        "linux_x86_64",
        "linux-x64",
        "Linux-amd64",
    ),
    "7f454c46 b700": Platform(
        "linux",
        "aarch64",
        "aarch64-unknown-linux-gnu",
        "arm64",
        "linux_aarch64",
        "linux-arm64",
        "Linux-aarch64",
    ),
    "cffaedfe 0700": Platform(
        "macos",
        "x86_64",
        "x86_64-apple-darwin",
        None,
        "macosx_13_0_x86_64",
        "darwin-x64",
        "MacOSX-x86_64",
    ),
    "cffaedfe 0c00": Platform(
        "macos",
        "aarch64",
        "aarch64-apple-darwin",
        None,
        "macosx_13_0_arm64",
        "darwin-arm64",
        "MacOSX-aarch64",
    ),
}


def platform_of(binary):
    """Returns the platform on which a program runs, or exits with the reason."""
    try:
        with open(binary, "rb") as file:
            header = file.read(20)
    except OSError as error:
        sys.exit(f"cannot read {binary}: {error.strerror}")
    architecture = header[18:20] if header.startswith(b"\x7fELF") else header[4:6]
    return PLATFORMS.get(f"{header[:4].hex()} {architecture.hex()}") or sys.exit(
        f"{binary} is not a program for Linux or macOS on x86-64 or ARM64"
    )
