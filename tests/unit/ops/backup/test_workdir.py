"""The work directory of a backup."""

import os
import sqlite3
import tempfile
from contextlib import closing
from pathlib import Path

from kvorum.ops.backup.workdir import work_directory


def test_work_directory_takes_all_temporary_files(tmp_path):
    parent, default = tmp_path / "it's", tempfile.gettempdir()
    parent.mkdir()
    with work_directory(parent) as directory, closing(sqlite3.connect("")) as index:
        assert tempfile.gettempdir() == str(directory)
        index.execute("PRAGMA cache_size = 1")
        index.execute("CREATE TABLE spilled AS SELECT zeroblob(1000000)")
        opened = map(os.path.realpath, Path("/proc/self/fd").iterdir())
        assert any(Path(path).match(f"{directory}/* (deleted)") for path in opened)
    assert tempfile.gettempdir() == default
