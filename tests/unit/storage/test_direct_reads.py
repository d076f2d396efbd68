import errno
import os
from contextlib import closing

import pytest

from kvorum.storage.damage import DamageError
from kvorum.storage.direct_reads import BLOCK_BYTES, DirectFile

DATA = bytes(range(251)) * 100


@pytest.fixture
def file(tmp_path):
    (path := tmp_path / "db").write_bytes(DATA)
    with path.open("rb") as opened, closing(DirectFile(path, opened.fileno())) as direct:
        os.fsync(opened.fileno())
        yield direct


@pytest.mark.parametrize(("offset", "size"), [(0, BLOCK_BYTES), (1024, 5000), (24_576, 9000)])
def test_read_needs_no_alignment_and_ends_with_the_file(file, offset, size):
    wanted = DATA[offset : offset + size]
    assert file.read(offset, size) == file.cached(offset, len(wanted)) == wanted


def test_bytes_that_were_not_read_are_not_loaded_for_a_comparison(file):
    file.read(0, BLOCK_BYTES)
    assert file.cached(BLOCK_BYTES - 1, 2) is None


@pytest.mark.parametrize("number", [errno.EINVAL, errno.EIO])
def test_refused_direct_read_is_damage_only_for_an_io_error(file, monkeypatch, number):
    errors, preadv = [OSError(number, "")], os.preadv

    def fail_once(*arguments):
        if errors:
            raise errors.pop()
        return preadv(*arguments)

    monkeypatch.setattr(os, "preadv", fail_once)
    if number == errno.EIO:
        with pytest.raises(DamageError, match="at offset 5: cannot be read"):
            file.read(5, 10)
    else:
        assert file.read(5, 10) == DATA[5:15]
