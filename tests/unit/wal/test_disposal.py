"""A purged segment shrinks in steps, unless someone else can still read it."""

import mmap
import os
import threading

import pytest

from kvorum.wal import disposal

CONTENT = os.urandom(5 * 4096)


@pytest.fixture
def segment(tmp_path, monkeypatch):
    monkeypatch.setattr(disposal, "STEP_BYTES", 4096)
    monkeypatch.setattr(disposal, "PAUSE_S", 0)
    path = tmp_path / "0.wal"
    path.write_bytes(CONTENT)
    return path


def dispose(path):
    disposal.dispose(path)
    assert not path.exists()
    for thread in threading.enumerate():
        if thread.name == "wal purge":
            thread.join()


def test_unshared_segment_shrinks_and_is_closed(segment):
    handle = os.open(segment, os.O_PATH)  # it does not count as open
    dispose(segment)
    assert os.fstat(handle).st_size == disposal.STEP_BYTES
    os.close(handle)
    with os.scandir("/proc/self/fd") as open_files:
        assert not [one for one in open_files if str(segment) in os.path.realpath(one)]


def test_hard_link_keeps_the_content(segment):
    copy = segment.with_name("copy")
    copy.hardlink_to(segment)
    dispose(segment)
    assert copy.read_bytes() == CONTENT


def test_reader_keeps_the_content(segment):
    with segment.open("rb") as reader:
        dispose(segment)
        assert reader.read() == CONTENT


def test_mapping_keeps_the_content(segment):
    with segment.open("rb") as reader:
        mapped = mmap.mmap(reader.fileno(), 0, prot=mmap.PROT_READ)
    with mapped:
        dispose(segment)
        assert mapped.size() == len(CONTENT)
