"""A file system that soon fills up."""

import contextlib
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

NO_MOUNT = "this machine lets root mount nothing"
"""Start of the reason of a skip that CI accepts too (tests/conftest.py)."""


@contextlib.contextmanager
def small_disk(folder: Path, size_bytes: int) -> Iterator[Path]:
    """A file system of its own."""
    folder.mkdir(exist_ok=True)
    if os.geteuid() != 0:
        pytest.skip("a file system of its own needs root")
    command = ["mount", "-t", "tmpfs", "-o", f"size={size_bytes}", "kvorum-test", str(folder)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        pytest.skip(f"{NO_MOUNT}: {done.stderr.strip()}")
    try:
        yield folder
    finally:
        subprocess.run(["umount", "--lazy", str(folder)], check=True)
