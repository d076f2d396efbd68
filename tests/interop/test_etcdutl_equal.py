"""Our etcdutl does what stock etcdutl 3.5 does, run by run, on the same files."""

import json
import re
import shlex
import shutil
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.interop.etcdctl_runner import without_usage
from tests.interop.etcdutl_table import RUNS, Run
from tests.support.calls import Calls
from tests.support.programs import run_program
from tests.support.stock import BinDir, require_stock_35, start_stock_etcd

OURS = {name: (sys.executable, "-m", f"kvorum.cli.{name}") for name in ("etcdutl", "etcdctl")}
HASH_BYTES = 32


@dataclass(frozen=True, slots=True)
class Outcome:
    """What one run did. The texts are normalised."""

    returncode: int
    stdout: str
    stderr: list[str]


@pytest.fixture(scope="module")
def stock() -> BinDir:
    return require_stock_35()


@pytest.fixture(scope="module")
def files(stock: BinDir, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """A folder with the files that `etcdutl_table` tells of."""
    folder = tmp_path_factory.mktemp("files")
    with start_stock_etcd(stock) as member:
        with Calls(member.client_url.removeprefix("http://")) as calls:
            for number in range(30):
                calls.put(b"key-%d" % (number % 20), b"v" * 50 * number)
        member.etcdctl("del", "key-3")
        member.etcdctl("lease", "grant", "1000")
        member.etcdctl("snapshot", "save", str(folder / "s.db"))
    snapshot = (folder / "s.db").read_bytes()
    (folder / "bare.db").write_bytes(snapshot[:-HASH_BYTES])
    (folder / "flipped.db").write_bytes(snapshot[:-1] + bytes([snapshot[-1] ^ 1]))
    (folder / "cut.db").write_bytes(snapshot[:100])
    (folder / "empty").write_bytes(b"")
    (folder / "folder").mkdir()
    (folder / "old" / "member").mkdir(parents=True)
    yield folder
    shutil.rmtree(folder)


def execute(command: tuple[str, ...], run: Run, files: Path, folder: Path) -> Outcome:
    shutil.copytree(files, folder)
    done = run_program(*command, *shlex.split(run.line), cwd=folder, input="", env=dict(run.env))
    stdout, stderr = done.stdout, done.stderr
    if run.usage:
        stdout, stderr = map(bytes.decode, without_usage(stdout.encode(), stderr.encode()))
    stdout = re.sub(r"(version: )[\d.]+", r"\1<version>", stdout)
    lines = [plain(line) for line in stderr.splitlines() if "\tresolved URL Host\t" not in line]
    return Outcome(done.returncode, stdout, lines)


def plain(line: str) -> str:
    """A line of standard error without what must differ: time, place in the source, Go's stack."""
    parts = line.split("\t")
    if not re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(Z|[+-]\d\d:\d\d)", parts[0]):
        return line
    parts[0] = "<time>"
    assert re.fullmatch(r"\w+/[\w.]+:\d+", parts[2]), line
    parts[2] = "<place>"
    if len(parts) > 4:
        fields = json.loads(parts[4])
        fields.pop("stack", None)
        fields.pop("initial-memory-map-size", None)  # of bbolt
        parts[4] = json.dumps(fields, ensure_ascii=False)
        # The order of fields and the blanks between them are stock's, too.
        assert parts[4].removesuffix("}") in line or "stack" in line, line
    return "\t".join(parts)


def is_as(theirs: str, ours: str) -> bool:
    """Whether a line is stock's. After the text of an error ours may say what to do."""
    return ours == theirs or (theirs.startswith("Error: ") and ours.startswith(theirs))


@pytest.mark.parametrize("run", RUNS, ids=lambda run: f"{run.program} {run.line}")
def test_etcdutl_matches_stock(run: Run, stock: BinDir, files: Path, tmp_path: Path) -> None:
    theirs = execute((str(stock / run.program),), run, files, tmp_path / "stock")
    ours = execute(OURS[run.program], run, files, tmp_path / "ours")
    assert (ours.returncode, ours.stdout) == (theirs.returncode, theirs.stdout), ours.stderr
    if run.worded:
        assert ours.stderr[0].startswith("Error: ")
        return
    said = [ours.stderr[0], ours.stderr[-1]] if run.more_log else ours.stderr
    assert len(said) == len(theirs.stderr), (theirs.stderr, ours.stderr)
    for one, other in zip(theirs.stderr, said, strict=True):
        assert is_as(one, other), f"\n  stock {one}\n  ours  {other}"
    for path in run.made:
        assert (tmp_path / "stock" / path).exists(), path
        assert (tmp_path / "ours" / path).exists(), path


def test_status_rejects_the_wrong_hash_that_stock_overlooks(
    stock: BinDir, files: Path, tmp_path: Path
) -> None:
    run = Run("snapshot status flipped.db")
    assert execute((str(stock / run.program),), run, files, tmp_path / "stock").returncode == 0
    ours = execute(OURS[run.program], run, files, tmp_path / "ours")
    assert ours.returncode == 1
    assert ours.stderr[0].startswith("Error: expected sha256")


def test_failed_restore_leaves_no_files(files: Path, tmp_path: Path) -> None:
    run = Run("snapshot restore flipped.db --data-dir r --wal-dir w")
    outcome = execute(OURS["etcdutl"], run, files, tmp_path / "ours")
    assert outcome.returncode == 1
    assert {one.name for one in (tmp_path / "ours").iterdir()} == {
        one.name for one in files.iterdir()
    }
