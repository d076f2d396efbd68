"""A path that cannot be reached is not reported as missing."""

import errno
import os

import pytest

from tests.support.ops_cli import kvorum


@pytest.mark.parametrize(
    "words",
    [
        "restore --store={} --data-dir={}-new",
        "restore --from-data-dir={} --data-dir={}-new",
        "backup --list --store={}",
        "pki issue client app --dir={}",
        "member add m2 --peer-url=http://127.0.0.1:1 --start-file={}/start",
    ],
)
def test_error_names_the_cause(words, tmp_path):
    """A link to itself stands for a forbidden directory, which root could enter."""
    path = tmp_path / "loop"
    path.symlink_to(path)
    done = kvorum(*words.replace("{}", str(path)).split())
    assert done.returncode == 1
    assert os.strerror(errno.ELOOP).lower() in done.stderr.lower()
