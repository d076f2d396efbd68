"""What a disk may hold after a power cut, shown on small programs that write to a watched disk."""

from pathlib import Path
from random import Random
from shutil import rmtree
from textwrap import dedent

import pytest

from tests.robustness.power_loss.checking import differences
from tests.robustness.power_loss.images import Disk
from tests.robustness.power_loss.operations import read_operations
from tests.robustness.power_loss.watched_disk import WatchedDisk
from tests.support.programs import run_python

CUTS = 100
BEGIN = """
import errno, os
file = os.open("file", os.O_RDWR | os.O_CREAT)
folder = os.open(".", os.O_RDONLY)
os.fsync(folder)
"""


@pytest.fixture
def disk(tmp_path: Path) -> WatchedDisk:
    return WatchedDisk.made_in(tmp_path)


def run(disk: WatchedDisk, program: str) -> None:
    run_python("-c", BEGIN + dedent(program), check=True, cwd=disk.folder, env=disk.environment())


def images(disk: WatchedDisk) -> list[dict[str, bytes]]:
    """Many of what is possible, each as contents by names."""
    state = Disk()
    for operation in read_operations(disk.log):
        state.take(operation)
    assert list(differences(state.root, disk.folder)) == []
    found = []
    for seed in range(CUTS):
        target = disk.base / "image"
        state.write_image(target, Random(seed))
        found.append({path.name: path.read_bytes() for path in target.iterdir()})
        rmtree(target)
    return found


def test_sectors_get_to_the_disk_one_by_one_until_they_are_flushed(disk: WatchedDisk) -> None:
    run(
        disk,
        """
        os.pwrite(file, b"a" * 1024, 0)
        os.fdatasync(file)
        os.pwrite(file, b"b" * 1024, 0)
        """,
    )
    found = {image["file"] for image in images(disk)}
    assert found == {
        first * 512 + second * 512 for first in (b"a", b"b") for second in (b"a", b"b")
    }


def test_what_was_not_flushed_is_not_flushed_by_the_next_flush_either(disk: WatchedDisk) -> None:
    """The kernel takes it for written after it has told the error once."""
    disk.begin("flush-fails-once", "/file")
    run(
        disk,
        """
        os.pwrite(file, b"a" * 512, 0)
        try:
            os.fdatasync(file)
        except OSError as error:
            assert error.errno == errno.EIO
        os.pwrite(file, b"b" * 512, 512)
        os.fdatasync(file)
        """,
    )
    assert {image["file"] for image in images(disk)} == {
        first * 512 + b"b" * 512 for first in (b"\0", b"a")
    }
    run(disk, 'os.pwrite(file, b"a" * 512, 0); os.fdatasync(file)')
    assert {image["file"] for image in images(disk)} == {b"a" * 512 + b"b" * 512}


def test_names_are_there_when_their_folder_was_flushed(disk: WatchedDisk) -> None:
    run(disk, 'os.write(file, b"a"); os.fsync(file); os.rename("file", "renamed")')
    assert {tuple(image.items()) for image in images(disk)} == {
        (("file", b"a"),),
        (("renamed", b"a"),),
    }
    run(disk, 'os.unlink("file"); os.fsync(folder)')
    assert {tuple(image.items()) for image in images(disk)} == {(("renamed", b"a"),)}


def test_a_full_disk_takes_a_part(disk: WatchedDisk) -> None:
    disk.begin("full", "/file")
    run(
        disk,
        """
        assert os.pwrite(file, b"a" * 10_000, 100) == 4096 - 100
        try:
            os.pwrite(file, b"a" * 10_000, 4096)
        except OSError as error:
            assert error.errno == errno.ENOSPC
        else:
            raise AssertionError("it was written")
        """,
    )
