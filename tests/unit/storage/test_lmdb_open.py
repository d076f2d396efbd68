"""The file format does not depend on the environment, and only damage is reported as damage."""

from __future__ import annotations

from pathlib import Path

import lmdb
import pytest

from kvorum.errors import ConfigError
from kvorum.storage import Backend
from kvorum.storage.buckets import AUTH_ROLES, KEY, MARKS
from kvorum.storage.environment import long_row
from kvorum.storage.files import open_database
from kvorum.storage.tables import LONG_KEYS_TABLE
from tests.support.programs import run_python
from tests.support.rows import revision_key

PRELUDE = """
import mmap, os, pathlib, resource, sys
from kvorum.storage import Backend
from kvorum.mvcc.revision import row_key as revision_key
from kvorum.storage.buckets import KEY
path = pathlib.Path(sys.argv[1])

def limit_address_space(free_mib):
    used = int(pathlib.Path("/proc/self/statm").read_text().split()[0]) * mmap.PAGESIZE
    resource.setrlimit(resource.RLIMIT_AS, (used + (free_mib << 20),) * 2)

def fill(backend, mib):
    for revision in range(1, mib + 1):
        backend.put(KEY, revision_key(revision, 0), bytes(1 << 20))
        backend.commit()
"""

needs_two_engines = pytest.mark.skipif(
    int(lmdb.__version__.partition(".")[0]) < 3, reason="needs py-lmdb 3"
)


def run(path: Path, program: str, **variables: str) -> str:
    """Run `program` in a process of its own. Returns its error, or nothing if it succeeds."""
    done = run_python(
        "-c", PRELUDE + program, str(path), env={"MALLOC_ARENA_MAX": "1", **variables}
    )
    assert done.returncode in {0, 1}, done.stderr
    return done.stderr.splitlines()[-1] if done.returncode else ""


@needs_two_engines
@pytest.mark.parametrize("fsync", [False, True])
def test_format_ignores_the_default_engine_of_py_lmdb(path: Path, fsync: bool) -> None:
    program = f"Backend.open(path, fsync={fsync}).close()"
    assert run(path, program, LMDB_DEFAULT_LIB_VERSION="1") == ""
    with open_database(path) as file:
        assert file.check() == []


@needs_two_engines
def test_lmdb_format_3_is_rejected_offline_and_converted_at_startup(path: Path) -> None:
    revisions = [(revision_key(n, 0), b"%d" % n * 500) for n in range(1, 500)]
    long_name = b"r" * 600
    tables = {
        KEY.name: revisions,
        MARKS.name: [(b"mark", b"1")],
        AUTH_ROLES.name: [(b"a", b"short"), (b"z", b"short")],
        LONG_KEYS_TABLE: [long_row(AUTH_ROLES, long_name, b"long")],
    }
    with (
        lmdb.open(str(path), subdir=False, max_dbs=4, lib_version=1) as environment,
        environment.begin(write=True) as txn,
    ):
        for name, rows in tables.items():
            txn.cursor(environment.open_db(name, txn=txn)).putmulti(rows)
    with pytest.raises(ConfigError, match="has LMDB data format 3"):
        open_database(path)
    with Backend.open(path) as backend:
        assert backend.range(KEY, b"", None) == revisions
        assert backend.get(MARKS, b"mark") == b"1"
        roles = backend.range(AUTH_ROLES, b"", None)
        assert roles == [(b"a", b"short"), (long_name, b"long"), (b"z", b"short")]
    with open_database(path) as file:
        assert sum(map(len, file.rows(KEY.name))) == len(revisions)


def test_address_space_limit_lets_the_map_start_small_and_grow(path: Path) -> None:
    program = "limit_address_space(200)\nwith Backend.open(path) as b: fill(b, 80)"
    assert run(path, program) == ""


def test_address_space_exhausted_names_the_limit_and_loses_nothing(path: Path) -> None:
    program = "limit_address_space(100)\nwith Backend.open(path) as b: fill(b, 100)"
    error = run(path, program)
    assert "CommitFailedError" in error
    assert "ulimit -v" in error
    error = run(path, "limit_address_space(20)\nBackend.open(path)")
    assert error.startswith("OSError")
    assert "ulimit -v" in error
    with Backend.open(path) as backend:
        assert backend.count(KEY) > 10


@pytest.mark.parametrize(
    "refusal",
    [
        pytest.param("os.mkdir(f'{path}-lock')", id="lock table cannot be opened"),
        pytest.param("resource.setrlimit(resource.RLIMIT_NOFILE, (5, 5))", id="no descriptors"),
        pytest.param("resource.setrlimit(resource.RLIMIT_FSIZE, (10, 10))", id="no disk space"),
    ],
)
def test_refusal_by_the_system_is_no_corruption(path: Path, refusal: str) -> None:
    Backend.open(path).close()
    path.with_name("db-lock").unlink()
    error = run(path, f"{refusal}\nBackend.open(path)")
    assert error.startswith("OSError")
    assert "does not mean that it is corrupt" in error
