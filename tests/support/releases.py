"""The released commits. Their code comes from the git history, so no data file is checked in."""

import contextlib
import subprocess
import tempfile
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from tests.support.programs import run_python

ROOT = Path(__file__).parents[2]
CHECKOUTS = ROOT / "build" / "releases"
"""Shared by all workers and runs, because compiling a release to bytecode takes seconds."""
DEADLINE_S = 120.0


@dataclass(frozen=True)
class Release:
    """A version of Kvorum, and what it can write."""

    commit: str
    has_auth: bool = True
    has_backup_store: bool = True
    has_saved_index: bool = True
    has_journal: bool = True
    has_lmdb: bool = True
    folder: Path = ROOT

    def extract(self) -> Release:
        """Return this release with its files. Skips the test without the history."""
        folder = CHECKOUTS / self.commit[:7]
        if not folder.exists():
            _check_out(self.commit, folder)
        release = replace(self, folder=folder)
        # Or today's code would be compared with itself.
        assert release.python("-c", "import kvorum; print(kvorum.__file__)").startswith(str(folder))
        return release

    @property
    def variables(self) -> dict[str, str]:
        """The environment variables that make Python import this release."""
        return {} if self.folder == ROOT else {"PYTHONPATH": str(self.folder / "src")}

    def flag(self, name: str, value: object) -> str:
        """Return a flag of `kvorum` as this release spells it."""
        if self.commit in (release.commit for release in RELEASES[:2]):
            name = {"dir": "folder", "incremental-interval": "changes-period"}.get(name, name)
        return f"--{name}={value}"

    def python(self, *arguments: str | Path, cwd: Path | None = None) -> str:
        """Run Python with this release on its path, and return the output."""
        done = run_python(*arguments, cwd=cwd, env=self.variables)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def run(self, program: str, *arguments: str | Path) -> str:
        """Run `etcdctl`, `etcdutl` or `kvorum`, and return the output."""
        return self.python("-m", f"kvorum.cli.{program}", *arguments)


def _check_out(commit: str, folder: Path) -> None:
    try:
        archive = subprocess.check_output(["git", "-C", ROOT, "archive", commit])
    except OSError, subprocess.CalledProcessError:
        pytest.skip(f"needs a git clone whose history has the release {commit[:7]}")
    CHECKOUTS.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=CHECKOUTS) as partial:
        subprocess.run(["tar", "-x", "-C", partial], input=archive, check=True)
        with contextlib.suppress(OSError):  # another worker was first
            Path(partial).rename(folder)


TODAY = Release("HEAD", has_lmdb=False)
RELEASES = (
    Release(
        "db80e843db56714a53d421c5cb903d4a7c82f2fc",
        has_auth=False,
        has_backup_store=False,
        has_saved_index=False,
        has_journal=False,
    ),
    Release("eaea29ac893312b386e715a33b38009b00ee44d4", has_journal=False),
    Release("6b488abe18c4253c6f9f9ab11a703b34f3773cc1", has_journal=False),
    Release("a2564b02155845fde2ad4f0bbdc0afb37630e097"),
    Release("9cd7f6e810a98ddf065e1d11b3bf56680b95717f"),
    Release("07b020c474ca8b8e3a10bd5f1bc06b78e4ab5415"),
    Release("c0ddd795e5080eb8c60a79ed6927683e4c48c88d"),
    Release("ba92fce72323e572d8d3f356145d5f0514d37125"),
    Release("30d9ed00b77e5700bfa02a29f49632038a7a3912"),
    Release("44c3000072339c259f6d9a9baa3468a8a4ef00ee", has_lmdb=False),
    Release("ebe8ab20290572fcb58175f2b37133a4d600e32f", has_lmdb=False),
)
LAST_RELEASE = RELEASES[-1]
LAST_WITH_LMDB = RELEASES[8]
FIRST_WITH_CHART = RELEASES[4]
BEFORE_LAYOUT_2 = RELEASES[:5]
WITH_LOGOUTS = RELEASES[5:]
"""These store the invalidations of JWTs."""
